//! UNSUBSCRIBE: filters are removed from the session's shard, then from the router.

use bytestring::ByteString;
use hash_maps::HashSet;
use mqtt_codec::{ReasonCode, Unsubscribe};
use mqtt_topic::SubscriptionFilter;

use super::{Step, SubscribeHandler, stored_filters};
use crate::connection::{End, FILTERS_PER_BATCH};
use crate::limits::decision::Fault;
use crate::routing::share::Leaving;

impl SubscribeHandler<'_> {
    /// Handles all filters of an UNSUBSCRIBE: `filters_per_packet_max` does not apply, since
    /// UNSUBACK has no code for it.
    pub(crate) fn unsubscribe(&mut self, mut packet: Unsubscribe) -> Result<(), End> {
        for name in &mut packet.filters {
            // A session of an older version may have `$queue/FILTER` as an ordinary filter.
            if let Some(shared) = mqtt_topic::queue_as_share(name)
                && !self
                    .subscriptions
                    .by_name
                    .contains_key(&*self.client.access.in_cluster_view(name))
            {
                *name = shared;
            }
        }
        if let Some(tenant) = &self.client.access.tenant {
            let bounds = self.client.node.topic_bounds();
            for name in &mut packet.filters {
                // A filter that is too long for the tenant's space cannot be subscribed to.
                let entered = SubscriptionFilter::parse(name.clone())
                    .ok()
                    .and_then(|filter| tenant.enter_filter(&filter, bounds).ok());
                *name = entered.map_or_else(|| name.clone(), |entered| entered.to_string().into());
            }
        }
        if !self.client.session.is_durable() {
            return self.finish_unsubscribe(packet, Ok(()));
        }
        for name in &packet.filters {
            self.subscriptions.unsettle(name);
        }
        let filters = self.known_of(&packet).map(ToString::to_string).collect();
        let hand_over = self.shares_handed_over(&packet);
        let sent_before = self.client.session.next_sequence();
        // Stop fetching: the shard hands over what was not sent yet.
        self.delivering.pause_queue();
        let stored = stored_filters::unsubscribe(self.client.handle.clone(), filters, hand_over, sent_before);
        self.wait_for(async move { Step::Unsubscribe(packet, stored.await) });
        Ok(())
    }

    /// The filters among those of an UNSUBSCRIBE that the client is subscribed to.
    fn known_of<'a>(&'a self, packet: &'a Unsubscribe) -> impl Iterator<Item = &'a ByteString> {
        let known = &self.subscriptions.by_name;
        packet.filters.iter().filter(|name| known.contains_key(*name))
    }

    /// The shared subscriptions that a client leaves to other members.
    fn shares_handed_over(&self, packet: &Unsubscribe) -> HashSet<String> {
        let names = self.known_of(packet).filter(|name| {
            let entered = &self.subscriptions.by_name[*name];
            entered.filter.share().is_some() && self.client.handle.has_other_member(name, false)
        });
        names.map(ToString::to_string).collect()
    }

    /// Answers an UNSUBSCRIBE. An error in `stored` is the number of filters that were removed
    /// before the shard failed. That usually ends the connection.
    pub(super) fn finish_unsubscribe(
        &mut self,
        packet: Unsubscribe,
        stored: Result<(), usize>,
    ) -> Result<(), End> {
        self.publishing.flush(&self.client.handle);
        self.delivering.resume_queue();
        let Err(removed) = stored else {
            self.forget_next(packet, Vec::new());
            return Ok(());
        };
        if !self.operation.reports_faults(self.client, self.client.is_v5()) {
            return Err(End::UNCONFIRMED);
        }
        let removed: HashSet<ByteString> = self.known_of(&packet).take(removed).cloned().collect();
        let judge = |name: &ByteString| {
            if removed.contains(name) {
                self.forget(name)
            } else {
                Fault::Unconfirmed.code()
            }
        };
        let codes = packet.filters.iter().map(judge).collect();
        self.answer_unsubscribe(packet.packet_id, codes);
        Ok(())
    }

    /// Removes filters of an UNSUBSCRIBE from the router, yielding after each batch.
    pub(super) fn forget_next(&mut self, packet: Unsubscribe, mut codes: Vec<ReasonCode>) {
        let next = packet.filters.iter().skip(codes.len()).take(FILTERS_PER_BATCH);
        let forgotten: Vec<ReasonCode> = next.map(|name| self.forget(name)).collect();
        codes.extend(forgotten);
        if codes.len() < packet.filters.len() {
            return self.yield_turn(Step::Forgotten(packet, codes));
        }
        self.answer_unsubscribe(packet.packet_id, codes);
    }

    pub(super) fn forget(&mut self, name: &ByteString) -> ReasonCode {
        let Some(entered) = self.subscriptions.by_name.remove(name) else {
            return ReasonCode::NoSubscriptionExisted;
        };
        self.delivering.drop_cursor(name);
        if let Some(borrowing) = &mut self.subscriptions.borrowing {
            borrowing.retire(name);
        }
        entered.withdraw(&self.client.handle, name, Leaving::Unsubscribed);
        self.subscriptions.count(self.client);
        ReasonCode::Success
    }
}

#[cfg(test)]
mod tests {
    use mqtt_codec::{PacketId, ProtocolVersion, QoS};

    use super::*;
    use crate::connection::testing::{ask_for_fault_codes, connect, enter};
    use crate::testing::node;

    fn unsubscribe(filters: &[&'static str]) -> Unsubscribe {
        Unsubscribe {
            packet_id: PacketId::new(1).unwrap(),
            filters: filters.iter().map(|filter| (*filter).into()).collect(),
            user_properties: Vec::new(),
        }
    }

    #[tokio::test]
    async fn an_unsubscribe_that_was_not_stored_is_not_said_to_be_done() {
        let (_files, node) = node().await;
        ask_for_fault_codes(&node, "back-*");
        for (id, version, is_ended) in [
            ("device", ProtocolVersion::V3_1_1, true),
            ("device", ProtocolVersion::V5, true),
            ("back-end", ProtocolVersion::V3_1_1, true),
            ("back-end", ProtocolVersion::V5, false),
        ] {
            let (mut connection, _client) = connect(&node, id, version, false).await;
            assert!(connection.client.session.is_durable());
            let before = connection.client.out.len();
            let finished = connection
                .subscribe_handler()
                .finish_unsubscribe(unsubscribe(&["t"]), Err(0));
            assert_eq!(matches!(finished, Err(End::Fault(_))), is_ended, "{version:?}");
            assert_eq!(connection.client.out.len() > before, !is_ended, "{version:?}");
        }
    }

    #[tokio::test]
    async fn of_an_unsubscribe_that_was_stored_in_part_that_part_is_done() {
        let (_files, node) = node().await;
        ask_for_fault_codes(&node, "c");
        let (mut connection, _client) = connect(&node, "c", ProtocolVersion::V5, false).await;
        for name in ["a", "b"] {
            enter(&mut connection, name, QoS::AtLeastOnce);
        }
        let finished = connection
            .subscribe_handler()
            .finish_unsubscribe(unsubscribe(&["never", "a", "b"]), Err(1));
        assert!(finished.is_ok());
        let left = connection.attachment.subscriptions.names().collect::<Vec<_>>();
        assert_eq!(left, ["b"]);
        let codes = [
            ReasonCode::UnspecifiedError,
            ReasonCode::Success,
            ReasonCode::UnspecifiedError,
        ];
        let answer = connection.client.out.copy_behind(0);
        assert!(answer.ends_with(&codes.map(|code| code as u8)));
    }
}
