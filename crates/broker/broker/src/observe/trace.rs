//! Live traces for operators: the packets of one client, or all packets about a topic filter.
//! Credentials are never included, and payloads only on request.
//!
//! Each trace has a bounded queue of events, or lines. A slow reader never delays a connection:
//! lines are dropped, and the next one says how many are missing.

pub(crate) mod event;
mod polled;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use bytestring::ByteString;
use cluster::proto::TracedEvent;
use metrics::Counter;
use mqtt_codec::Packet;
use mqtt_topic::{SubscriptionFilter, TopicFilter, TopicName};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::observe::refusals::Refused;
pub(crate) use polled::POLLED_EVENTS_MAX;
use polled::Polled;

/// Maximum number of lines waiting for the reader of a trace. Further ones are dropped and counted.
const LINES_MAX: usize = 1024;

/// Subject of a trace.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Subject {
    /// All packets of a client.
    #[display("Client({_0:?})")]
    Client(String),
    /// PUBLISH packets whose topic matches the filter, SUBSCRIBE and UNSUBSCRIBE packets whose
    /// filter is a part of it or includes it, and denied actions of either kind, for all clients.
    #[display("Topic({:?})", _0.as_str())]
    Topic(TopicFilter),
}

/// All running traces of this node.
pub(crate) struct Traces {
    /// Increases with each change of `list`.
    version: AtomicU32,
    list: Mutex<Vec<Arc<Tracer>>>,
    lost: Counter,
    /// The traces that other nodes poll from this one, by id.
    polled: Mutex<BTreeMap<u64, Polled>>,
}

/// A running trace.
pub(crate) struct Tracer {
    pub(crate) subject: Subject,
    pub(crate) with_payloads: bool,
    lines: mpsc::Sender<TracedEvent>,
    /// Lines dropped since the last one that was sent.
    lost: AtomicU64,
    sent_total: AtomicU64,
    lost_total: AtomicU64,
    counter: Counter,
}

impl Traces {
    pub(crate) fn new(lost: Counter) -> Self {
        Self {
            version: AtomicU32::new(0),
            list: Mutex::default(),
            polled: Mutex::default(),
            lost,
        }
    }

    /// Changes whenever a trace starts or ends. 0 until the first one starts.
    #[inline]
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Relaxed)
    }

    pub(crate) fn begin(
        &self,
        subject: Subject,
        with_payloads: bool,
    ) -> (Arc<Tracer>, mpsc::Receiver<TracedEvent>) {
        let (lines, receiver) = mpsc::channel(LINES_MAX);
        let tracer = Arc::new(Tracer {
            subject,
            with_payloads,
            lines,
            lost: AtomicU64::new(0),
            sent_total: AtomicU64::new(0),
            lost_total: AtomicU64::new(0),
            counter: self.lost.clone(),
        });
        self.list.lock().push(Arc::clone(&tracer));
        self.version.fetch_add(1, Relaxed);
        (tracer, receiver)
    }

    pub(crate) fn end(&self, tracer: &Arc<Tracer>) {
        self.list.lock().retain(|known| !Arc::ptr_eq(known, tracer));
        self.version.fetch_add(1, Relaxed);
    }

    /// The traces that may include packets of a client: those of the client, and all traces of
    /// topics.
    pub(crate) fn of(&self, client: &str) -> Vec<Arc<Tracer>> {
        let list = self.list.lock();
        let wanted = list.iter().filter(|tracer| match &tracer.subject {
            Subject::Client(wanted) => wanted == client,
            Subject::Topic(_) => true,
        });
        wanted.cloned().collect()
    }

    /// Adds an event to the traces of a client, if there are any.
    pub(crate) fn record_event(&self, client: &str, at_ms: u64, event: impl Fn() -> TracedEvent) {
        if self.version() == 0 {
            return;
        }
        let list = self.list.lock();
        let traced =
            |tracer: &&Arc<Tracer>| matches!(&tracer.subject, Subject::Client(wanted) if wanted == client);
        for tracer in list.iter().filter(traced) {
            tracer.record_event(client, at_ms, event());
        }
    }

    /// Adds a refusal to the traces of its client or its topic.
    pub(crate) fn refused(&self, refused: &Refused, at_ms: u64) {
        if self.version() == 0 {
            return;
        }
        let list = self.list.lock();
        for tracer in list.iter().filter(|tracer| tracer.wants_refused(refused)) {
            tracer.record_event(&refused.client_id, at_ms, event::of_refusal(refused));
        }
    }
}

impl Tracer {
    /// Whether the trace includes a packet. `topic` is the packet's topic, if it has one.
    pub(crate) fn wants(&self, packet: &Packet, topic: Option<&TopicName>) -> bool {
        let Subject::Topic(traced) = &self.subject else {
            return true;
        };
        match packet {
            Packet::Publish(_) => topic.is_some_and(|topic| traced.matches(topic)),
            Packet::Subscribe(packet) => packet.filters.iter().any(|one| overlaps(traced, &one.filter)),
            Packet::Unsubscribe(packet) => packet.filters.iter().any(|filter| overlaps(traced, filter)),
            _ => false,
        }
    }

    fn wants_refused(&self, refused: &Refused) -> bool {
        match &self.subject {
            Subject::Client(client) => *client == refused.client_id,
            Subject::Topic(_) if refused.topic.is_empty() => false,
            Subject::Topic(traced) => overlaps(traced, &refused.topic.as_str().into()),
        }
    }

    pub(crate) fn record_event(&self, client: &str, at_ms: u64, event: TracedEvent) {
        self.record(TracedEvent {
            at_ms,
            client: Some(event::truncated(client)),
            ..event
        });
    }

    /// Adds a line, or counts it if there is no room.
    pub(crate) fn record(&self, event: TracedEvent) {
        match self.lines.try_reserve() {
            Ok(room) => {
                self.sent_total.fetch_add(1, Relaxed);
                room.send(TracedEvent {
                    lost: self.lost.swap(0, Relaxed),
                    ..event
                });
            }
            Err(TrySendError::Full(())) => {
                self.count_lost(1);
                self.counter.increment(1);
            }
            // The trace has ended.
            Err(TrySendError::Closed(())) => {}
        }
    }

    /// Tells the reader that lines are missing before the next one.
    pub(crate) fn count_lost(&self, lines: u64) {
        self.lost.fetch_add(lines, Relaxed);
        self.lost_total.fetch_add(lines, Relaxed);
    }

    /// Waits until there is room for a line, or the trace has ended.
    pub(crate) async fn room(&self) {
        drop(self.lines.reserve().await);
    }

    /// Waits until the reader has closed the trace.
    pub(crate) async fn left(&self) {
        self.lines.closed().await;
    }

    /// Numbers of lines sent and lines dropped.
    pub(crate) fn totals(&self) -> (u64, u64) {
        (self.sent_total.load(Relaxed), self.lost_total.load(Relaxed))
    }

    /// Number of lines dropped after the last one that was sent.
    pub(crate) fn dropped_since_last(&self) -> u64 {
        self.lost.load(Relaxed)
    }
}

/// Whether the filters overlap so that one includes the other. A topic counts as a filter without
/// wildcards; of a shared subscription, only the filter after the share name counts.
fn overlaps(traced: &TopicFilter, filter: &ByteString) -> bool {
    let Ok(filter) = SubscriptionFilter::parse(filter.clone()) else {
        return false;
    };
    traced.covers(filter.filter()) || filter.filter().covers(traced)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_codec::{PacketId, Publication, Publish, QoS, Subscribe, SubscribeFilter, SubscriptionOptions};

    use super::*;

    fn publish(topic: &str, payload: &str) -> Packet {
        let topic = TopicName::parse(topic.into()).unwrap();
        Packet::Publish(Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: true,
            packet_id: None,
            topic_alias: None,
            subscription_ids: Vec::new(),
            publication: Publication::new(topic, Bytes::from(payload.to_owned())),
        })
    }

    fn subscribe(filter: &str) -> Packet {
        Packet::Subscribe(Subscribe {
            packet_id: PacketId::new(7).unwrap(),
            subscription_id: None,
            user_properties: Default::default(),
            filters: vec![SubscribeFilter {
                filter: filter.into(),
                options: SubscriptionOptions::with_qos(QoS::AtMostOnce),
            }],
        })
    }

    fn topics(filter: &str) -> (Traces, Arc<Tracer>, mpsc::Receiver<TracedEvent>) {
        let traces = Traces::new(Counter::noop());
        let (tracer, lines) = traces.begin(Subject::Topic(TopicFilter::parse(filter.into()).unwrap()), false);
        (traces, tracer, lines)
    }

    #[test]
    fn topic_trace_includes_messages_and_overlapping_subscriptions() {
        let (_traces, tracer, _lines) = topics("a/+");
        let wants = |packet: Packet| {
            let topic = match &packet {
                Packet::Publish(publish) => Some(publish.publication.topic().clone()),
                _ => None,
            };
            tracer.wants(&packet, topic.as_ref())
        };
        assert!(wants(publish("a/1", "")) && !wants(publish("b/1", "")));
        for met in ["a/1", "a/#", "#", "$share/g/a/+"] {
            assert!(wants(subscribe(met)), "{met}");
        }
        for other in ["b/#", "$share/g/b", "a/1/2"] {
            assert!(!wants(subscribe(other)), "{other}");
        }
        assert!(!wants(Packet::PingReq));
    }

    #[test]
    fn slow_reader_gets_the_number_of_dropped_lines() {
        let (traces, tracer, mut lines) = topics("#");
        for number in 0..LINES_MAX as u64 + 5 {
            tracer.record_event("c", number, event::named("place"));
        }
        assert_eq!(tracer.totals(), (LINES_MAX as u64, 5));
        for number in 0..2 {
            let line = lines.try_recv().unwrap();
            assert_eq!((line.at_ms, line.lost), (number, 0));
        }
        tracer.record_event("c", 9999, event::named("place"));
        tracer.record_event("c", 10_000, event::named("place"));
        tracer.record_event("c", 10_001, event::named("place"));
        let rest: Vec<_> = std::iter::from_fn(|| lines.try_recv().ok()).collect();
        let last: Vec<_> = rest
            .iter()
            .rev()
            .take(3)
            .map(|line| (line.at_ms, line.lost))
            .collect();
        assert_eq!(last, [(10_000, 0), (9999, 5), (LINES_MAX as u64 - 1, 0)]);
        assert_eq!(tracer.dropped_since_last(), 1);
        let before = traces.version();
        traces.end(&tracer);
        assert!(traces.of("c").is_empty() && traces.version() > before);
    }

    #[test]
    fn payloads_are_hidden_and_long_names_truncated() {
        let packet = publish(&"ä".repeat(500), "a secret of eighteen");
        let Packet::Publish(inner) = &packet else {
            unreachable!()
        };
        let told = event::of_packet(event::RECEIVED, &packet, 900, Some(inner.publication.topic()));
        assert_eq!(told.topic.as_deref(), Some(&*("ä".repeat(256) + "…")));
        assert_eq!(
            (told.payload_bytes, told.flags.as_slice()),
            (Some(20), &["retain".to_owned()][..])
        );
        assert!(!format!("{told:?}").contains("secret"));
    }
}
