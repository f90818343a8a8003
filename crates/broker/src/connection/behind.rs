//! Hands on the messages that wait for a slow member of a group without a backlog. The publisher's
//! node cannot know which members have room.

use config::SharedStrategy;
use foldhash::HashSet;
use mqtt_codec::QoS;
use mqtt_session::Delivery;

use super::ending::hand_over;
use super::{Connection, Stream};
use crate::routing::mailbox::Event;

/// Time until waiting messages are first looked at. It doubles up to the limit, so that members who
/// are all slow do not pass their messages back and forth.
const FIRST_CHECK_MS: u64 = 200;
const LAST_CHECK_MS: u64 = 30_000;
/// A member is behind if it would need longer than this for its waiting messages.
const WAIT_MAX_MS: u64 = 1000;

/// A period in which messages wait.
#[derive(Clone, Copy)]
pub(super) struct Period {
    pub(super) ends_at: u64,
    length_ms: u64,
    /// The session's next sequence number at its start.
    sequence: u64,
}

impl<S: Stream> Connection<S> {
    pub(super) fn check_behind(&mut self) {
        let strategy = self.node.dispatcher.share_policy.strategy;
        let may_move = matches!(strategy, SharedStrategy::RoundRobin | SharedStrategy::Random);
        if self.attachment.borrowing.is_none() || self.session.is_durable() || !may_move {
            return;
        }
        let (mailbox, sequence) = (&self.attachment.mailbox, self.session.next_sequence());
        if self.session.may_send(QoS::AtLeastOnce) && self.out.len() < self.out_max() {
            if self.behind.take().is_some() {
                mailbox.set_behind(false);
            }
            return;
        }
        let starting = |length_ms| Period {
            ends_at: self.steady + length_ms,
            length_ms,
            sequence,
        };
        let period = *self.behind.get_or_insert(starting(FIRST_CHECK_MS));
        if self.steady < period.ends_at {
            return;
        }
        let waiting = (self.session.queued().0 + mailbox.len()) as u64;
        let is_behind = waiting * period.length_ms > (sequence - period.sequence) * WAIT_MAX_MS;
        let length_ms = if is_behind {
            LAST_CHECK_MS.min(2 * period.length_ms)
        } else {
            period.length_ms
        };
        self.behind = Some(starting(length_ms));
        if is_behind {
            mailbox.set_behind(true);
            self.hand_on();
        }
    }

    fn hand_on(&mut self) {
        let (router, this_node) = (&self.node.dispatcher.router, self.node.cluster.node_id());
        let groups = self
            .attachment
            .subscriptions
            .keys()
            .filter_map(|name| router.group(name));
        let groups: HashSet<_> = groups
            .filter(|group| group.has_room(this_node))
            .map(|group| group.name.clone())
            .collect();
        let goes = |delivery: &Delivery| delivery.share.as_ref().is_some_and(|name| groups.contains(name));
        let mut queued = Vec::new();
        self.session.retain_queued(|delivery| {
            queued.extend(goes(delivery).then(|| delivery.clone()));
            !goes(delivery)
        });
        let mut messages = self.in_cluster_view(queued);
        for event in self.attachment.mailbox.take_shared(goes) {
            if let Event::DeliverOne(delivery) = event {
                messages.push(*delivery);
            }
        }
        hand_over(&self.node, messages);
    }
}
