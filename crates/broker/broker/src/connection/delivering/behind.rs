//! Moves messages from a slow member of a shared subscription to members that have room.
//!
//! If a group has no replicated backlog, the publisher's node picks a member without knowing its
//! load. So the member checks itself: with 100 messages waiting and 2 sent in the last 200 ms, it
//! would need 10 s, and is *behind*. Only unsent messages of clean sessions move, and only if the
//! strategy does not tie a message to one member.

use config::SharedStrategy;
use hash_maps::HashSet;
use mqtt_codec::QoS;
use mqtt_session::Delivery;

use super::{Delivering, hand_over};
use crate::connection::Client;
use crate::connection::subscribing::Subscriptions;
use crate::routing::mailbox::Event;

/// Time until waiting messages are first looked at. It doubles up to the limit, so that members who
/// are all slow do not pass their messages back and forth.
const FIRST_CHECK_MS: u64 = 200;
const LAST_CHECK_MS: u64 = 30_000;
/// A member is behind if it would need longer than this for its waiting messages.
const WAIT_MAX_MS: u64 = 1000;

/// A period over which the client's rate of deliveries is measured, while messages wait for it.
#[derive(Clone, Copy)]
pub(super) struct Period {
    pub(super) ends_at: u64,
    length_ms: u64,
    /// The session's next sequence number at its start.
    sequence: u64,
}

impl Delivering {
    pub(super) fn check_behind(&mut self, client: &mut Client, subscriptions: &Subscriptions) {
        let strategy = client.node.dispatcher.share_policy.strategy;
        let may_move = matches!(strategy, SharedStrategy::RoundRobin | SharedStrategy::Random);
        if subscriptions.borrowing().is_none() || client.session.is_durable() || !may_move {
            return;
        }
        let mailbox = &client.handle.mailbox;
        let sequence = client.session.next_sequence();
        if client.session.may_send(QoS::AtLeastOnce) && client.out.len() < client.out_max() {
            if self.work.behind.take().is_some() {
                mailbox.set_behind(false);
            }
            return;
        }
        let starting = |length_ms| Period {
            ends_at: client.steady + length_ms,
            length_ms,
            sequence,
        };
        let period = self
            .work
            .behind
            .get_or_insert_with(|| Box::new(starting(FIRST_CHECK_MS)));
        if client.steady < period.ends_at {
            return;
        }
        let waiting = (client.session.queued().0 + mailbox.len()) as u64;
        let is_behind = waiting * period.length_ms > (sequence - period.sequence) * WAIT_MAX_MS;
        let length_ms = if is_behind {
            LAST_CHECK_MS.min(2 * period.length_ms)
        } else {
            period.length_ms
        };
        **period = starting(length_ms);
        if is_behind {
            mailbox.set_behind(true);
            hand_on(client, subscriptions);
        }
    }
}

/// Passes waiting messages to the groups in which another member has room.
fn hand_on(client: &mut Client, subscriptions: &Subscriptions) {
    let router = &client.node.dispatcher.router;
    let this_node = client.node.cluster.node_id();
    let groups: HashSet<_> = subscriptions
        .names()
        .filter_map(|name| router.group(name))
        .filter(|group| group.has_room(this_node))
        .map(|group| group.name.clone())
        .collect();
    let goes = |delivery: &Delivery| delivery.share.as_ref().is_some_and(|name| groups.contains(name));
    let mut queued = Vec::new();
    client.session.retain_queued(|delivery| {
        let stays = !goes(delivery);
        if !stays {
            queued.push(delivery.clone());
        }
        stays
    });
    let mut messages = client.in_cluster_view(queued);
    for event in client.handle.mailbox.take_shared(goes) {
        if let Event::DeliverOne(delivery) = event {
            messages.push(*delivery);
        }
    }
    hand_over(&client.node, messages);
}
