//! Handles SUBSCRIBEs that have arrived together like one packet, so that they share their commits.
//! Many clients send one packet for each filter, without waiting.

use config::DenyAction;
use mqtt_codec::{Packet, PacketType};
use mqtt_session::{Action, SubscribeRequest};

use crate::connection::{Connection, FILTERS_PER_BATCH, Stream};

impl<S: Stream> Connection<S> {
    #[inline(never)]
    pub(in crate::connection) fn subscribe_with_next(&mut self, mut request: SubscribeRequest) {
        // A denied filter that ends the connection must not undo earlier packets.
        if self.client.node.config.auth.deny_action != DenyAction::Disconnect {
            while self.add_next_subscribe(&mut request) {}
        }
        for subscription in request.entries.iter().flatten() {
            self.client.session.note_filter(&subscription.name);
        }
        self.subscribe_handler().subscribe(request);
    }

    /// Adds the next packet to `request`. Returns false if it stays in the input instead.
    fn add_next_subscribe(&mut self, request: &mut SubscribeRequest) -> bool {
        let Some((packet, size)) = self.socket.peek_subscribe() else {
            return false;
        };
        let client = &mut self.client;
        let filters_max = FILTERS_PER_BATCH.min(client.node.live().limits.filters_per_packet_max as usize);
        if request.entries.len() + packet.filters.len() > filters_max {
            return false;
        }
        let packet = Packet::Subscribe(packet);
        // The session only checks a SUBSCRIBE, so it may see this one again.
        let Ok(Some(Action::Subscribe(next))) =
            client
                .session
                .handle(packet.clone(), client.steady, &mut client.out)
        else {
            return false;
        };
        if !request.append(next) {
            return false;
        }
        self.socket.skip(size);
        client.tally.received_packets.add(PacketType::Subscribe);
        if client.is_traced() {
            client.trace_received(&packet, size);
        }
        true
    }
}
