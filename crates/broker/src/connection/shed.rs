//! Drops the oldest waiting messages of a connection that has caused a shortage of memory.

use mqtt_codec::QoS;
use mqtt_session::Delivery;

use super::ending::hand_over;
use super::{Connection, Stream};
use crate::routing::mailbox::{Event, Waiting};

impl<S: Stream> Connection<S> {
    /// Drops what waits beyond these bytes. Messages of shared subscriptions go to other members.
    pub(super) fn shed(&mut self, kept: Waiting) {
        let (mailbox, metrics) = (&self.attachment.mailbox, &self.node.metrics);
        mailbox.note_session(self.session.queued().1, false);
        let (waiting, _) = mailbox.waiting();
        let mut excess = [0, 1].map(|kind| waiting[kind].saturating_sub(kept[kind]));
        let mut shared: Vec<Delivery> = Vec::new();
        // The session's messages are older than those of the mailbox.
        let taken = self.session.retain_queued(|delivery| {
            let stays = excess[1] == 0;
            excess[1] = excess[1].saturating_sub(delivery.publication.size() as u64);
            shared.extend((!stays && delivery.share.is_some()).then(|| delivery.clone()));
            stays
        });
        metrics.dropped(QoS::AtLeastOnce, taken - shared.len());
        let events = mailbox.take_oldest(excess);
        let mut shared = self.in_cluster_view(shared);
        for event in events {
            match event {
                Event::DeliverOne(delivery) if delivery.qos > QoS::AtMostOnce => shared.push(*delivery),
                Event::DeliverOne(_) => self.node.metrics.dropped(QoS::AtMostOnce, 1),
                Event::Deliver { batch, grant } => {
                    let each = batch.messages.iter().map(|message| message.qos.min(grant.qos));
                    // A durable session gets messages above QoS 0 from its replicated queue.
                    let lost = each.filter(|qos| *qos == QoS::AtMostOnce || !self.session.is_durable());
                    lost.for_each(|qos| self.node.metrics.dropped(qos, 1));
                }
                _ => {}
            }
        }
        hand_over(&self.node, shared);
    }
}
