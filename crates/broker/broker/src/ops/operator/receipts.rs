//! Waits for the receipts of messages from the API. All requests of a node share one subscription
//! to the receipts, which ends when nobody has waited for a while.
//!
//! A receipt is a JSON event that reports a message's delivery or drop for one persistent session.
//! A request registers a `Waiter` before it publishes, so that no receipt comes too early. If the
//! shards then name three matching sessions, it waits for three outcomes or its deadline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{Keepers, Subscription};
use futures_util::future::join_all;
use hash_maps::HashMap;
use mqtt_topic::{SubscriptionFilter, TopicName, TopicSpace};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, timeout_at};

use super::{Operator, WaitingPlace, Watch, WatchError, Watched};
use crate::routing::lookup::look_up;

/// Time without a waiting request after which the subscription ends.
const LINGER: Duration = Duration::from_secs(60);
/// Size of the receipts that may wait to be counted.
const BYTES_MAX: usize = 16 << 20;
/// The maximum number of receivers that are listed by name for one message.
const LISTED_MAX: usize = 100;

/// The state of a message for one receiver.
#[derive(Clone, Debug, Deserialize)]
pub struct ReceiverState {
    /// `delivered`, `dropped` or `waiting`.
    pub event: String,
    /// The reason for a drop.
    pub reason: Option<String>,
}

/// The states of a message for all persistent sessions that subscribe to its topic.
#[derive(Clone, Debug, Default)]
pub struct ReceiptTally {
    /// Receivers that have acknowledged it.
    pub delivered: u64,
    /// Receivers for which it was dropped.
    pub dropped: u64,
    /// Receivers without an outcome so far.
    pub waiting: u64,
    /// Some of the receivers, by client id. All of them if there are at most 100.
    pub receivers: BTreeMap<String, ReceiverState>,
}

/// The fields of a receipt that are counted.
#[derive(Deserialize)]
struct ReceiptFields {
    id: String,
    receiver: String,
    tenant: Option<String>,
    #[serde(flatten)]
    state: ReceiverState,
}

/// The counting side of a `Waiter`.
#[derive(Clone)]
struct TallySender {
    /// The only receiver that counts.
    receiver: Option<String>,
    /// The beginning of the client ids that count: those of the caller's tenant.
    prefix: String,
    tally: watch::Sender<ReceiptTally>,
}

#[derive(Default)]
pub(super) struct Waiters {
    by_id: Mutex<HashMap<String, TallySender>>,
    /// The time of the last request. It is set exactly while the subscription exists.
    used_at: tokio::sync::Mutex<Option<Instant>>,
}

impl Waiters {
    fn count(&self, receipt: &Watched) {
        let Ok(ReceiptFields {
            id,
            receiver,
            tenant,
            state,
        }) = serde_json::from_slice(&receipt.payload)
        else {
            return;
        };
        // A message that no subscription matches has a receipt, but no receiver.
        if receiver.is_empty() {
            return;
        }
        let Some(sender) = self.by_id.lock().get(&id).cloned() else {
            return;
        };
        let prefix = tenant.map(|tenant| tenant + "/").unwrap_or_default();
        let receiver = prefix + &receiver;
        if sender.receiver.is_some_and(|named| named != receiver) || !receiver.starts_with(&sender.prefix) {
            return;
        }
        sender.tally.send_modify(|tally| {
            match state.event.as_str() {
                "delivered" => tally.delivered += 1,
                "dropped" => tally.dropped += 1,
                _ => return,
            }
            if tally.receivers.len() < LISTED_MAX {
                tally.receivers.insert(receiver, state);
            }
        });
    }

    async fn listen(self: Arc<Self>, mut plain: Watch, mut of_tenants: Watch) {
        let mut checks = tokio::time::interval(LINGER);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let receipt = tokio::select! {
                receipt = plain.next() => receipt,
                receipt = of_tenants.next() => receipt,
                _ = checks.tick() => {
                    let is_idle = |at: &mut Instant| at.elapsed() >= LINGER && self.by_id.lock().is_empty();
                    if self.used_at.lock().await.take_if(is_idle).is_some() {
                        return;
                    }
                    continue;
                }
            };
            let Some(receipt) = receipt else { return };
            self.count(&receipt);
        }
    }
}

/// Collects the receipts of one message until it is dropped.
pub(super) struct Waiter {
    waiters: Arc<Waiters>,
    pub(super) id: String,
    topic: TopicName,
    /// The only receiver that counts.
    receiver: Option<String>,
    prefix: String,
    /// Whether the session of `receiver` queues the message, once its shard has answered.
    is_subscribed: Option<bool>,
    tally: watch::Receiver<ReceiptTally>,
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.waiters.by_id.lock().remove(&self.id);
    }
}

impl Operator {
    /// Makes all nodes send their receipts here.
    pub(super) async fn subscribe_to_receipts(&self) -> Result<(), WatchError> {
        let mut used_at = self.receipts.used_at.lock().await;
        if used_at.is_none() {
            let plain = self.subscribe_to("$SYS/receipts/#", BYTES_MAX).await?;
            let of_tenants = self.subscribe_to("$tenant/+/$SYS/receipts/#", BYTES_MAX).await?;
            tokio::spawn(Arc::clone(&self.receipts).listen(plain, of_tenants));
        }
        *used_at = Some(Instant::now());
        Ok(())
    }

    /// Begins to collect the receipts of a message that is about to be published.
    pub(super) fn waiter(
        &self,
        id: String,
        topic: TopicName,
        receiver: Option<String>,
        tenant: Option<TopicSpace>,
    ) -> Waiter {
        let prefix = tenant.map(|space| space.to_global_text("")).unwrap_or_default();
        let (sender, tally) = watch::channel(ReceiptTally::default());
        let sender = TallySender {
            receiver: receiver.clone(),
            prefix: prefix.clone(),
            tally: sender,
        };
        self.receipts.by_id.lock().insert(id.clone(), sender);
        Waiter {
            waiters: Arc::clone(&self.receipts),
            id,
            topic,
            receiver,
            prefix,
            is_subscribed: None,
            tally,
        }
    }

    /// Finds out whether a named receiver subscribes. This precedes the publish, since a session
    /// may end right after its acknowledgement.
    pub(super) async fn look_up_receiver(&self, waiter: &mut Waiter) {
        let Some(receiver) = &waiter.receiver else { return };
        let Ok(session) = self.node.cluster.ops().session(receiver, 0).await else {
            return;
        };
        let subscriptions = session.map(|session| session.subscriptions).unwrap_or_default();
        waiter.is_subscribed = Some(subscriptions.iter().any(|one| has_receipts(one, &waiter.topic)));
    }

    /// Returns the number and the first client ids of the awaited sessions in each shard, or `None`
    /// if a shard does not answer.
    async fn awaited_sessions(&self, waiter: &Waiter) -> Option<Vec<Keepers>> {
        if let Some(receiver) = &waiter.receiver {
            if !waiter.is_subscribed? {
                return Some(Vec::new());
            }
            return Some(vec![Keepers {
                count: 1,
                first: vec![receiver.clone()],
            }]);
        }
        let topic = &waiter.topic;
        let route = look_up(&self.node.dispatcher, vec![topic.clone()])
            .await
            .get(topic)?;
        let ops = self.node.cluster.ops();
        let shards = route
            .shards
            .iter()
            .map(|shard| ops.keepers(*shard, topic.as_str(), &waiter.prefix, LISTED_MAX));
        join_all(shards).await.into_iter().collect()
    }

    /// Waits until a published message has an outcome for every receiver, or until the deadline.
    /// Returns `None` if its receivers are not known, because a shard does not answer.
    pub(super) async fn await_receipts(
        &self,
        mut waiter: Waiter,
        deadline: Instant,
        place: &WaitingPlace,
    ) -> Option<ReceiptTally> {
        let keepers = self.awaited_sessions(&waiter).await?;
        let expected: u64 = keepers.iter().map(|keepers| keepers.count).sum();
        // Receivers without an outcome count as waiting if the wait ends in any other way.
        let complete = waiter
            .tally
            .wait_for(|tally| tally.delivered + tally.dropped >= expected);
        let complete = place.ended.run_until_cancelled(complete);
        drop(timeout_at(deadline, self.node.stopping.run_until_cancelled(complete)).await);
        let mut tally = waiter.tally.borrow().clone();
        tally.waiting = expected.saturating_sub(tally.delivered + tally.dropped);
        for client in keepers.into_iter().flat_map(|keepers| keepers.first) {
            if tally.receivers.len() < LISTED_MAX {
                tally.receivers.entry(client).or_insert(ReceiverState {
                    event: "waiting".to_owned(),
                    reason: None,
                });
            }
        }
        Some(tally)
    }
}

/// Whether a stored subscription causes receipts for a tracked topic.
fn has_receipts(subscription: &Subscription, topic: &TopicName) -> bool {
    match SubscriptionFilter::parse(subscription.filter.as_str().into()) {
        Ok(SubscriptionFilter::Plain(filter)) => subscription.qos > 0 && filter.matches(topic),
        _ => false,
    }
}
