//! Packet traces of a connection: every packet that is read or about to be written.

use std::sync::Arc;

use cluster::proto::TracedEvent;
use mqtt_codec::{DecodeLimits, Decoder, PACKET_SIZE_MAX, Packet, ProtocolVersion};
use mqtt_topic::TopicName;

use crate::observe::trace::{Tracer, event};

use super::Client;
use crate::connection::End;

pub(super) struct Traced {
    tracers: Vec<Arc<Tracer>>,
    decoder: Decoder,
    /// Bytes of the output that were traced already.
    seen: usize,
}

impl Traced {
    fn new(version: ProtocolVersion, tracers: Vec<Arc<Tracer>>, seen: usize) -> Self {
        // No limits apply to packets that this node has encoded.
        let limits = DecodeLimits {
            packet_size_max: PACKET_SIZE_MAX,
            user_properties_max: u16::MAX,
        };
        Self {
            tracers,
            decoder: Decoder::client(version, limits),
            seen,
        }
    }

    /// Adds a packet to the traces that want it.
    fn record(
        &self,
        client: &str,
        at_ms: u64,
        name: &str,
        packet: &Packet,
        bytes: usize,
        topic: Option<&TopicName>,
    ) {
        for tracer in self.tracers.iter().filter(|tracer| tracer.wants(packet, topic)) {
            let mut traced = event::of_packet(name, packet, bytes, topic);
            if tracer.with_payloads {
                traced.payload = event::payload_of(packet);
            }
            tracer.record_event(client, at_ms, traced);
        }
    }
}

impl Client {
    /// Looks up the traces that want this connection's packets, if their list has changed. A new
    /// trace skips the first `seen` bytes of the output.
    #[inline]
    pub(crate) fn follow_traces(&mut self, seen: usize) {
        if self.traces_version != self.node.audit.traces.version() {
            self.refresh_traces(seen);
        }
    }

    #[inline]
    pub(crate) fn is_traced(&self) -> bool {
        self.traced.is_some()
    }

    #[cold]
    fn refresh_traces(&mut self, seen: usize) {
        self.traces_version = self.node.audit.traces.version();
        let tracers = self.node.audit.traces.of(self.id());
        match &mut self.traced {
            _ if tracers.is_empty() => self.traced = None,
            Some(traced) => traced.tracers = tracers,
            None => self.traced = Some(Box::new(Traced::new(self.session.version(), tracers, seen))),
        }
    }

    /// Traces a packet that was read, before it is handled.
    #[cold]
    pub(crate) fn trace_received(&self, packet: &Packet, bytes: usize) {
        let Some(traced) = &self.traced else { return };
        let topic = match packet {
            Packet::Publish(publish) => self.session.topic_received(publish),
            _ => None,
        };
        traced.record(self.id(), self.now(), event::RECEIVED, packet, bytes, topic);
    }

    /// Traces new output. Has to be called before it is written.
    #[cold]
    pub(crate) fn trace_sent(&mut self) {
        let now = self.now();
        let Some(traced) = &mut self.traced else { return };
        if self.out.len() <= traced.seen {
            return;
        }
        let mut fresh = self.out.copy_behind(traced.seen);
        traced.seen = self.out.len();
        loop {
            let waiting = fresh.len();
            // The output always has whole, valid packets.
            let Ok(Some(packet)) = traced.decoder.decode(&mut fresh) else {
                return;
            };
            let topic = match &packet {
                Packet::Publish(publish) => self.session.topic_sent(publish),
                _ => None,
            };
            let bytes = waiting - fresh.len();
            traced.record(self.handle.client(), now, event::SENT, &packet, bytes, topic);
        }
    }

    #[inline]
    pub(crate) fn trace_written(&mut self) {
        if let Some(traced) = &mut self.traced {
            traced.seen = self.out.len();
        }
    }

    pub(crate) fn trace_end(&self, end: &End) {
        let closed = || TracedEvent {
            reason: Some(match end {
                End::Protocol(error) => format!("{}: {}", end.metric(), error.detail),
                _ => end.metric().to_owned(),
            }),
            ..event::named("closed")
        };
        let now = self.node.clock.now_ms();
        self.node.audit.traces.record_event(self.id(), now, closed);
    }
}
