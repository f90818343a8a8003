//! Subscriber of a connection: checks and times each message.

use std::sync::Arc;

use crate::flow::Flow;
use crate::oracle::{Arrival, GroupTrackers, Tracker};
use crate::payload::Head;
use crate::stats::Stats;

/// State of a subscriber.
#[derive(Debug)]
pub(crate) struct Subscriber {
    first_source: u32,
    /// Trackers of the publishers that it subscribes to, in order.
    pub(crate) trackers: Vec<Tracker>,
    /// Replaces `trackers` in a member of a shared subscription.
    group: Option<GroupTrackers>,
    flows: Vec<Arc<Flow>>,
    latencies_ns: Vec<u64>,
    /// Messages that are not from this run.
    pub(crate) unexpected: u64,
}

impl Subscriber {
    /// Subscribes to `count` publishers starting with index `first_source`. `flows` are their
    /// windows, or empty if the publishers do not wait for receivers.
    pub(crate) fn new(first_source: u32, count: usize, flows: Vec<Arc<Flow>>) -> Self {
        Self {
            first_source,
            trackers: (0..count).map(|_| Tracker::default()).collect(),
            group: None,
            flows,
            latencies_ns: Vec::new(),
            unexpected: 0,
        }
    }

    /// Creates a member of a shared subscription to all publishers.
    pub(crate) fn member(group: GroupTrackers, flows: Vec<Arc<Flow>>) -> Self {
        Self {
            group: Some(group),
            ..Self::new(0, 0, flows)
        }
    }

    /// Checks and times the payload of a message.
    pub(crate) fn receive(&mut self, payload: &[u8], now_ns: u64) {
        let head = Head::read(payload);
        let index = head
            .and_then(|head| head.source.checked_sub(self.first_source))
            .map(|index| index as usize);
        let (Some(head), Some(index)) = (head, index) else {
            self.unexpected += 1;
            return;
        };
        let record = |tracker: &mut Tracker| tracker.arrived(head.sequence);
        let arrival = match &self.group {
            Some(group) => group.lock().get_mut(index).map(record),
            None => self.trackers.get_mut(index).map(record),
        };
        self.unexpected += u64::from(arrival.is_none());
        if arrival == Some(Arrival::New) {
            self.latencies_ns.push(now_ns.saturating_sub(head.sent_ns));
            if let Some(flow) = self.flows.get(index) {
                flow.finish_part(head.sequence);
            }
        }
    }

    /// Adds the latencies of the last batch to the statistics.
    pub(crate) fn report(&mut self, stats: &Stats) {
        if !self.latencies_ns.is_empty() {
            stats.add_delivered(&self.latencies_ns);
            self.latencies_ns.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscriber(flow: &Arc<Flow>) -> Subscriber {
        Subscriber::new(7, 1, vec![flow.clone()])
    }

    fn payload(source: u32, sequence: u64) -> Vec<u8> {
        let head = Head {
            source,
            sequence,
            sent_ns: 5,
        };
        head.to_bytes().to_vec()
    }

    #[test]
    fn only_first_arrivals_are_timed_and_free_the_window() {
        let flow = Arc::new(Flow::new(2, 1));
        let (first, second) = (flow.begin(), flow.begin());
        let mut subscriber = subscriber(&flow);
        subscriber.receive(&payload(7, first), 25);
        subscriber.receive(&payload(7, first), 30);
        assert_eq!(subscriber.latencies_ns, [20]);
        assert!(!flow.is_idle());
        subscriber.receive(&payload(7, second), 30);
        assert!(flow.is_idle());
        assert_eq!(subscriber.trackers[0].duplicates(), 1);
    }

    #[test]
    fn members_of_a_group_count_losses_and_duplicates_together() {
        let group = GroupTrackers::new(1);
        for sequences in [[0, 2], [1, 2]] {
            let mut member = Subscriber::member(group.clone(), Vec::new());
            for sequence in sequences {
                member.receive(&payload(0, sequence), 25);
            }
        }
        let trackers = group.lock();
        assert_eq!((trackers[0].lost(4), trackers[0].duplicates()), (1, 1));
    }

    #[test]
    fn message_of_another_run_is_unexpected() {
        let flow = Arc::new(Flow::new(1, 1));
        let mut subscriber = subscriber(&flow);
        subscriber.receive(&payload(6, 0), 25);
        subscriber.receive(&payload(8, 0), 25);
        assert_eq!(subscriber.unexpected, 2);
        assert!(subscriber.latencies_ns.is_empty());
    }
}
