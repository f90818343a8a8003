//! QoS 2 exchanges that were under way when Mosquitto stopped.

use std::collections::{BTreeMap, BTreeSet};

use api::SavedSubscription;
use mqtt_topic::{FilterTree, SubscriptionFilter};

use super::is_past;
use crate::findings::{Findings, SourceLine};
use crate::mosquitto_db::{Client, Database, Message, QueueEntry, Stage};

/// The subscriptions of each filter, with their client ids.
type Subscribers<'a> = FilterTree<Vec<(&'a str, SavedSubscription)>>;

/// Lists the clients with unfinished exchanges: in a note if these are allowed, else in an error.
pub(super) fn report(database: &Database<'_>, is_allowed: bool, place: &SourceLine, findings: &mut Findings) {
    let is_under_way = |delivery: &QueueEntry| delivery.qos == 2 && delivery.stage != Stage::Queued;
    let clients: Vec<String> = database
        .clients
        .iter()
        .filter(|(_, client)| !client.unreleased.is_empty() || client.queue.iter().any(is_under_way))
        .map(|(id, _)| format!("`{id}`"))
        .collect();
    if clients.is_empty() {
        return;
    }
    let found = format!(
        "clients with unfinished QoS 2 exchanges ({}): {}",
        clients.len(),
        clients.join(", ")
    );
    let effect = "Deliveries to them continue. A message from them arrives twice if they had not \
                  received its PUBREC";
    if is_allowed {
        findings.note(place, "", format!("{found}. {effect}"));
    } else {
        let remedy = "Let them finish in Mosquitto, or import them with `--unfinished-qos2`";
        findings.error(place, "", format!("{found}. {remedy}. {effect}"));
    }
}

/// Routes the messages that wait for the PUBREL of their publisher. Mosquitto has acknowledged them,
/// but they are in no queue yet, and a publisher that has the PUBREC never sends them again.
pub(super) fn route(database: &mut Database<'_>, now_s: u64) {
    let Database {
        messages,
        clients,
        retained,
        ..
    } = database;
    let unreleased: BTreeSet<u64> = clients
        .values_mut()
        .flat_map(|client| std::mem::take(&mut client.unreleased))
        .filter(|id| !is_past(messages[id].expires_at_s, now_s))
        .collect();
    if unreleased.is_empty() {
        return;
    }
    let subscribers = subscribers(clients);
    let mut by_topic: BTreeMap<&str, u64> = retained.iter().map(|id| (messages[id].topic, *id)).collect();
    for id in unreleased {
        let message = &messages[&id];
        for (client_id, delivery) in deliveries(&subscribers, id, message) {
            if let Some(client) = clients.get_mut(client_id) {
                client.queue.push(delivery);
            }
        }
        if message.retain && message.payload.is_empty() {
            by_topic.remove(message.topic);
        } else if message.retain {
            by_topic.insert(message.topic, id);
        }
    }
    *retained = by_topic.into_values().collect();
}

fn subscribers<'a>(clients: &BTreeMap<&'a str, Client<'a>>) -> Subscribers<'a> {
    let mut tree = Subscribers::new();
    for (&id, client) in clients {
        for subscription in &client.subscriptions {
            if let Ok(parsed) = SubscriptionFilter::parse(subscription.filter.as_str().into()) {
                tree.get_or_insert_with(parsed.filter(), Vec::new)
                    .push((id, subscription.clone()));
            }
        }
    }
    tree
}

/// One delivery for each client with a matching subscription. It has no packet id yet.
fn deliveries<'a>(
    subscribers: &Subscribers<'a>,
    id: u64,
    message: &Message<'_>,
) -> BTreeMap<&'a str, QueueEntry> {
    let mut deliveries: BTreeMap<&'a str, QueueEntry> = BTreeMap::new();
    subscribers.for_each_match(message.topic, |matching| {
        for (client_id, subscription) in matching {
            if subscription.no_local && *client_id == message.publisher {
                continue;
            }
            let delivery = deliveries.entry(*client_id).or_default();
            delivery.message = id;
            delivery.qos = delivery.qos.max(subscription.qos.min(message.qos));
            delivery.retain |= message.retain && subscription.retain_as_published;
            if subscription.subscription_id != 0 {
                delivery.subscription_ids.push(subscription.subscription_id);
            }
        }
    });
    deliveries
}
