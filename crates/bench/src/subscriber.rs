//! Subscriber of a connection: acknowledges, checks and times each message.

use std::sync::Arc;

use mqtt_codec::{Acknowledgement, Packet, PacketId, Publish, QoS, ReasonCode};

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
    unreleased: PacketIdSet,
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
            unreleased: PacketIdSet::default(),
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

    /// Checks a message and returns the acknowledgement to send.
    pub(crate) fn receive(&mut self, publish: &Publish, now_ns: u64) -> anyhow::Result<Option<Packet>> {
        let Some(packet_id) = publish.packet_id else {
            self.check(publish.publication.payload_slice(), now_ns);
            return Ok(None);
        };
        let ack = Acknowledgement::new(packet_id, ReasonCode::Success);
        if publish.qos == QoS::AtLeastOnce {
            self.check(publish.publication.payload_slice(), now_ns);
            return Ok(Some(Packet::PubAck(ack)));
        }
        // A repeated PUBLISH before PUBREL belongs to the same delivery. [MQTT-4.3.3-10]
        if self.unreleased.insert(packet_id) {
            self.check(publish.publication.payload_slice(), now_ns);
        }
        Ok(Some(Packet::PubRec(ack)))
    }

    fn check(&mut self, payload: &[u8], now_ns: u64) {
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

    /// Frees a packet id after PUBREL.
    pub(crate) fn release(&mut self, packet_id: PacketId) {
        self.unreleased.remove(packet_id);
    }

    /// Adds the latencies of the last batch to the statistics.
    pub(crate) fn report(&mut self, stats: &Stats) {
        if !self.latencies_ns.is_empty() {
            stats.add_delivered(&self.latencies_ns);
            self.latencies_ns.clear();
        }
    }
}

/// Packet ids of QoS 2 messages between PUBLISH and PUBREL.
#[derive(Debug, Default)]
struct PacketIdSet {
    words: Vec<u64>,
}

impl PacketIdSet {
    /// Returns false if the id was already in the set.
    fn insert(&mut self, id: PacketId) -> bool {
        if self.words.is_empty() {
            self.words = vec![0; 1024];
        }
        let (word, bit) = (usize::from(id.get() / 64), 1_u64 << (id.get() % 64));
        let is_new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        is_new
    }

    fn remove(&mut self, id: PacketId) {
        if let Some(word) = self.words.get_mut(usize::from(id.get() / 64)) {
            *word &= !(1_u64 << (id.get() % 64));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytestring::ByteString;
    use mqtt_codec::Publication;
    use mqtt_topic::TopicName;

    use super::*;
    use crate::publisher::packet_id;

    fn subscriber(flow: &Arc<Flow>) -> Subscriber {
        Subscriber::new(7, 1, vec![flow.clone()])
    }

    fn publish(source: u32, sequence: u64, qos: QoS) -> Publish {
        let topic = TopicName::parse(ByteString::from("t")).unwrap();
        let payload = Head {
            source,
            sequence,
            sent_ns: 5,
        }
        .to_bytes()
        .to_vec();
        Publish {
            dup: false,
            qos,
            retain: false,
            packet_id: (qos != QoS::AtMostOnce).then(|| packet_id(sequence)),
            topic_alias: None,
            subscription_ids: Default::default(),
            publication: Publication::new(topic, payload.into()),
        }
    }

    #[test]
    fn only_first_arrivals_are_timed_and_free_the_window() {
        let flow = Arc::new(Flow::new(2, 1));
        let (first, second) = (flow.begin(), flow.begin());
        let mut subscriber = subscriber(&flow);
        subscriber
            .receive(&publish(7, first, QoS::AtMostOnce), 25)
            .unwrap();
        subscriber
            .receive(&publish(7, first, QoS::AtMostOnce), 30)
            .unwrap();
        assert_eq!(subscriber.latencies_ns, [20]);
        assert!(!flow.is_idle());
        subscriber
            .receive(&publish(7, second, QoS::AtMostOnce), 30)
            .unwrap();
        assert!(flow.is_idle());
        assert_eq!(subscriber.trackers[0].duplicates(), 1);
    }

    #[test]
    fn repeated_qos_2_publish_before_pubrel_counts_once() {
        let flow = Arc::new(Flow::new(2, 1));
        let sequence = flow.begin();
        let mut subscriber = subscriber(&flow);
        for _ in 0..2 {
            let reply = subscriber
                .receive(&publish(7, sequence, QoS::ExactlyOnce), 25)
                .unwrap();
            assert!(matches!(reply, Some(Packet::PubRec(_))));
        }
        assert_eq!(subscriber.trackers[0].duplicates(), 0);
        subscriber.unreleased.remove(packet_id(sequence));
        subscriber
            .receive(&publish(7, sequence, QoS::ExactlyOnce), 25)
            .unwrap();
        assert_eq!(subscriber.trackers[0].duplicates(), 1);
    }

    #[test]
    fn members_of_a_group_count_losses_and_duplicates_together() {
        let group = GroupTrackers::new(1);
        for sequences in [[0, 2], [1, 2]] {
            let mut member = Subscriber::member(group.clone(), Vec::new());
            for sequence in sequences {
                member
                    .receive(&publish(0, sequence, QoS::AtLeastOnce), 25)
                    .unwrap();
            }
        }
        let trackers = group.lock();
        assert_eq!((trackers[0].lost(4), trackers[0].duplicates()), (1, 1));
    }

    #[test]
    fn message_of_another_run_is_unexpected() {
        let flow = Arc::new(Flow::new(1, 1));
        let mut subscriber = subscriber(&flow);
        subscriber.receive(&publish(6, 0, QoS::AtMostOnce), 25).unwrap();
        subscriber.receive(&publish(8, 0, QoS::AtMostOnce), 25).unwrap();
        assert_eq!(subscriber.unexpected, 2);
        assert!(subscriber.latencies_ns.is_empty());
    }
}
