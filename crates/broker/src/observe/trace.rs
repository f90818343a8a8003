//! Live traces for operators: the packets of one client, or all packets about a topic filter.
//! Payloads and credentials are never included.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use bytestring::ByteString;
use cluster::NodeId;
use metrics::Counter;
use mqtt_codec::{Packet, PacketType, QoS, ReasonCode};
use mqtt_topic::{SubscriptionFilter, TopicFilter, TopicName};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use crate::observe::refusals::Refused;

/// Maximum number of lines waiting for the reader of a trace. Further ones are dropped and counted.
const LINES_MAX: usize = 1024;
/// Maximum length of a text from a client, in characters.
const TEXT_MAX: usize = 256;
/// Maximum number of filters and reason codes shown for a packet.
const LISTED_MAX: usize = 16;

/// Subject of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// All packets of a client.
    Client(String),
    /// PUBLISH packets whose topic matches the filter, SUBSCRIBE and UNSUBSCRIBE packets whose
    /// filter is a part of it or includes it, and denied actions of either kind, for all clients of
    /// the node.
    Topic(TopicFilter),
}

/// An event in a trace.
#[derive(Clone, Debug)]
pub struct Line {
    /// Time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Number of lines dropped before this one because the reader was too slow.
    pub lost: u64,
    /// Client that the event is about.
    pub client_id: String,
    /// Description of the event.
    pub event: Event,
}

/// Event of a traced client.
#[derive(Clone, Debug)]
pub enum Event {
    /// A packet was received from the client.
    Received(TracedPacket),
    /// A packet was prepared for sending to the client.
    Sent(TracedPacket),
    /// The client's CONNECT was accepted.
    Connected {
        /// Address of the client.
        address: SocketAddr,
        /// Name of the listener.
        listener: Arc<str>,
    },
    /// The connection was closed.
    Closed {
        /// Reason as in the metric `flotilla_connections_closed_total`.
        reason: &'static str,
        /// Description of the client's protocol error, if there was one.
        detail: Option<&'static str>,
    },
    /// A connection was refused, or access rules denied an action.
    Refused(Box<Refused>),
    /// Node that the client is connected to, as far as this node knows; `None` if it is not
    /// connected. Sent at the start of a trace and whenever it changes.
    Place(Option<NodeId>),
}

/// Traced properties of a packet.
#[derive(Clone, Debug)]
pub struct TracedPacket {
    /// Packet type.
    pub packet_type: PacketType,
    /// Size of the whole packet.
    pub bytes: usize,
    /// Size of the payload, for PUBLISH.
    pub payload_bytes: Option<usize>,
    /// Packet identifier.
    pub packet_id: Option<u16>,
    /// Topic of a PUBLISH, or of the will in a CONNECT. Topic aliases are resolved.
    pub topic: Option<String>,
    /// QoS of the message with this topic.
    pub qos: Option<QoS>,
    /// Flags that are set: `dup`, `retain`, `clean_start`, `will`, `session_present`.
    pub flags: Vec<&'static str>,
    /// Topic filters of a SUBSCRIBE or UNSUBSCRIBE, limited to the first 16.
    pub filters: Vec<String>,
    /// Reason codes, limited to the first 16.
    pub reason_codes: Vec<ReasonCode>,
}

/// All running traces of this node.
pub(crate) struct Traces {
    /// Increases with each change of `list`.
    version: AtomicU32,
    list: Mutex<Vec<Arc<Tracer>>>,
    lost: Counter,
}

/// A running trace.
pub(crate) struct Tracer {
    pub(crate) subject: Subject,
    lines: mpsc::Sender<Line>,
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
            lost,
        }
    }

    /// Changes whenever a trace starts or ends. 0 until the first one starts.
    #[inline]
    pub(crate) fn version(&self) -> u32 {
        self.version.load(Relaxed)
    }

    pub(crate) fn begin(&self, subject: Subject) -> (Arc<Tracer>, mpsc::Receiver<Line>) {
        let (lines, receiver) = mpsc::channel(LINES_MAX);
        let tracer = Arc::new(Tracer {
            subject,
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
    pub(crate) fn record_event(&self, client: &str, at_ms: u64, event: impl Fn() -> Event) {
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
            tracer.record_event(
                &refused.client_id,
                at_ms,
                Event::Refused(Box::new(truncated_refusal(refused))),
            );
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

    pub(crate) fn record_event(&self, client: &str, at_ms: u64, event: Event) {
        match self.lines.try_reserve() {
            Ok(room) => {
                self.sent_total.fetch_add(1, Relaxed);
                room.send(Line {
                    at_ms,
                    lost: self.lost.swap(0, Relaxed),
                    client_id: truncated(client),
                    event,
                });
            }
            Err(TrySendError::Full(())) => {
                self.lost.fetch_add(1, Relaxed);
                self.lost_total.fetch_add(1, Relaxed);
                self.counter.increment(1);
            }
            // The trace has ended.
            Err(TrySendError::Closed(())) => {}
        }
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

impl TracedPacket {
    /// The traced properties of a packet with its size and its topic, if it has one.
    pub(crate) fn of(packet: &Packet, bytes: usize, topic: Option<&TopicName>) -> Self {
        let mut told = Self {
            packet_type: packet.packet_type(),
            bytes,
            payload_bytes: None,
            packet_id: None,
            topic: topic.map(|topic| truncated(topic.as_str())),
            qos: None,
            flags: Vec::new(),
            filters: Vec::new(),
            reason_codes: Vec::new(),
        };
        match packet {
            Packet::Connect(packet) => {
                told.flag("clean_start", packet.clean_start);
                if let Some(will) = &packet.will {
                    told.flag("will", true);
                    told.flag("retain", will.retain);
                    told.topic = Some(truncated(will.publication.topic().as_str()));
                    told.qos = Some(will.qos);
                }
            }
            Packet::ConnAck(packet) => {
                told.flag("session_present", packet.session_present);
                told.reason_codes.push(packet.reason_code);
            }
            Packet::Publish(packet) => {
                told.flag("dup", packet.dup);
                told.flag("retain", packet.retain);
                told.qos = Some(packet.qos);
                told.packet_id = packet.packet_id.map(|id| id.get());
                told.payload_bytes = Some(packet.publication.payload_len());
            }
            Packet::PubAck(packet)
            | Packet::PubRec(packet)
            | Packet::PubRel(packet)
            | Packet::PubComp(packet) => {
                told.packet_id = Some(packet.packet_id.get());
                told.reason_codes.push(packet.reason_code);
            }
            Packet::Subscribe(packet) => {
                told.packet_id = Some(packet.packet_id.get());
                told.list(packet.filters.iter().map(|one| &one.filter));
            }
            Packet::Unsubscribe(packet) => {
                told.packet_id = Some(packet.packet_id.get());
                told.list(packet.filters.iter());
            }
            Packet::SubAck(packet) => told.add_reason_codes(packet.packet_id.get(), &packet.reason_codes),
            Packet::UnsubAck(packet) => told.add_reason_codes(packet.packet_id.get(), &packet.reason_codes),
            Packet::Disconnect(packet) => told.reason_codes.push(packet.reason_code),
            Packet::Auth(packet) => told.reason_codes.push(packet.reason_code),
            Packet::PingReq | Packet::PingResp => {}
        }
        told
    }

    fn flag(&mut self, name: &'static str, is_set: bool) {
        if is_set {
            self.flags.push(name);
        }
    }

    fn list<'a>(&mut self, filters: impl Iterator<Item = &'a ByteString>) {
        self.filters = filters.take(LISTED_MAX).map(|filter| truncated(filter)).collect();
    }

    fn add_reason_codes(&mut self, packet_id: u16, reason_codes: &[ReasonCode]) {
        self.packet_id = Some(packet_id);
        self.reason_codes = reason_codes.iter().take(LISTED_MAX).copied().collect();
    }
}

fn truncated(text: &str) -> String {
    match text.char_indices().nth(TEXT_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn truncated_refusal(refused: &Refused) -> Refused {
    Refused {
        topic: truncated(&refused.topic),
        ..refused.clone()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mqtt_codec::{PacketId, Publication, Publish, Subscribe, SubscribeFilter, SubscriptionOptions};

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

    fn topics(filter: &str) -> (Traces, Arc<Tracer>, mpsc::Receiver<Line>) {
        let traces = Traces::new(Counter::noop());
        let (tracer, lines) = traces.begin(Subject::Topic(TopicFilter::parse(filter.into()).unwrap()));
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
            tracer.record_event("c", number, Event::Place(None));
        }
        assert_eq!(tracer.totals(), (LINES_MAX as u64, 5));
        for number in 0..2 {
            let line = lines.try_recv().unwrap();
            assert_eq!((line.at_ms, line.lost), (number, 0));
        }
        tracer.record_event("c", 9999, Event::Place(None));
        tracer.record_event("c", 10_000, Event::Place(None));
        tracer.record_event("c", 10_001, Event::Place(None));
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
        let told = TracedPacket::of(&packet, 900, Some(inner.publication.topic()));
        assert_eq!(told.topic.as_deref(), Some(&*("ä".repeat(TEXT_MAX) + "…")));
        assert_eq!(
            (told.payload_bytes, told.flags.as_slice()),
            (Some(20), &["retain"][..])
        );
        assert!(!format!("{told:?}").contains("secret"));
    }
}
