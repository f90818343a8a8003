//! Packet traces of a connection: every packet that is read or about to be written.

use std::sync::Arc;

use mqtt_codec::{DecodeLimits, Decoder, PACKET_SIZE_MAX, Packet, ProtocolVersion};

use crate::observe::trace::{Event, TracedPacket, Tracer};

use super::Client;
use crate::connection::End;

/// State of a connection that is traced.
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
            topic_levels_max: u16::MAX,
            user_properties_max: u16::MAX,
        };
        Self {
            tracers,
            decoder: Decoder::client(version, limits),
            seen,
        }
    }
}

impl Client {
    /// Looks up the traces that want this connection's packets, if their list has changed. `seen`:
    /// bytes of the output that are older than the trace.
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
        for tracer in traced.tracers.iter().filter(|tracer| tracer.wants(packet, topic)) {
            let packet = TracedPacket::of(packet, bytes, topic);
            tracer.record_event(self.id(), self.now(), Event::Received(packet));
        }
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
            for tracer in traced
                .tracers
                .iter()
                .filter(|tracer| tracer.wants(&packet, topic))
            {
                let packet = TracedPacket::of(&packet, waiting - fresh.len(), topic);
                tracer.record_event(self.handle.client(), now, Event::Sent(packet));
            }
        }
    }

    /// Records that output was written.
    #[inline]
    pub(crate) fn trace_written(&mut self) {
        if let Some(traced) = &mut self.traced {
            traced.seen = self.out.len();
        }
    }

    pub(crate) fn trace_end(&self, end: &End) {
        let detail = match end {
            End::Protocol(error) => Some(error.detail),
            _ => None,
        };
        let now = self.node.clock.now_ms();
        self.node
            .audit
            .traces
            .record_event(self.id(), now, || Event::Closed {
                reason: end.metric(),
                detail,
            });
    }
}
