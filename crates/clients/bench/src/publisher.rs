//! Publisher of a connection. The window, the requested rate and a maximum number of messages
//! decide when it may publish.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use bytestring::ByteString;
use mqtt_codec::{PacketId, Publication, QoS};
use mqtt_topic::TopicName;
use tokio::time::{Sleep, sleep_until};

use crate::client::Client;
use crate::flow::Flow;
use crate::payload::{HEAD_LENGTH, Head};
use crate::stats::Stats;

/// Number of unwritten bytes above which no further messages are published, because the socket is
/// the bottleneck.
const UNWRITTEN_MAX: usize = 256 * 1024;

/// Topics of a publisher.
#[derive(Clone, Debug)]
pub(crate) enum Topics {
    /// These topics in turn.
    Fixed(Vec<TopicName>),
    /// A separate topic for each message: this prefix and the sequence number.
    Numbered(String),
}

/// State of a publisher.
#[derive(Debug)]
pub(crate) struct Publisher {
    /// Index of the publisher within the run.
    pub(crate) source: u32,
    /// Messages in flight.
    pub(crate) flow: Arc<Flow>,
    /// Window size in use; at most that of `flow`.
    pub(crate) window: u64,
    pub(crate) topics: Topics,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) payload_length: usize,
    /// Total number of messages to publish, if limited.
    pub(crate) limit: Option<u64>,
    /// Schedule, if a rate was requested.
    pub(crate) pace: Option<PublishSchedule>,
    /// Time without progress after which messages in flight are given up.
    pub(crate) loss_timeout: Duration,
    pub(crate) starvation: Starvation,
    /// Times that it gave up waiting for messages in flight.
    pub(crate) given_up: u64,
    /// Buffer from which payloads are allocated.
    pub(crate) arena: BytesMut,
}

impl Publisher {
    /// Publishes as many messages as possible now. Returns whether there were any.
    pub(crate) fn publish(&mut self, client: &mut Client, stats: &Stats, context: &mut Context<'_>) -> bool {
        let now_ns = stats.now_ns();
        let before = self.flow.published();
        while client.unwritten() < UNWRITTEN_MAX
            && self.is_due(stats, now_ns, context)
            && self.has_room(context)
        {
            self.publish_next(client, now_ns);
        }
        let published = self.flow.published() - before;
        if published > 0 {
            stats.add_published(published);
        }
        published > 0
    }

    fn publish_next(&mut self, client: &mut Client, now_ns: u64) {
        let sequence = self.flow.begin();
        let head = Head {
            source: self.source,
            sequence,
            sent_ns: now_ns,
        };
        let packet_id = (self.qos != QoS::AtMostOnce).then(|| packet_id(sequence));
        self.arena.put_slice(&head.to_bytes());
        self.arena.put_bytes(b'.', self.payload_length - HEAD_LENGTH);
        let publication = Publication::new(self.topic(sequence), self.arena.split().freeze());
        client.queue_publish(&publication, self.qos, self.retain, packet_id);
    }

    fn topic(&self, sequence: u64) -> TopicName {
        match &self.topics {
            Topics::Fixed(topics) => topics[(sequence % topics.len() as u64) as usize].clone(),
            Topics::Numbered(prefix) => TopicName::parse(ByteString::from(format!("{prefix}{sequence}")))
                .expect("digits after a valid topic make a valid topic"),
        }
    }

    fn is_due(&mut self, stats: &Stats, now_ns: u64, context: &mut Context<'_>) -> bool {
        let sequence = self.flow.published();
        if self.limit.is_some_and(|limit| sequence >= limit) {
            return false;
        }
        self.pace
            .as_mut()
            .is_none_or(|pace| pace.is_due(sequence, stats, now_ns, context))
    }

    fn has_room(&mut self, context: &mut Context<'_>) -> bool {
        if self.flow.poll_room(self.window, context) {
            self.starvation.end();
            return true;
        }
        if self.starvation.lasts_for(self.loss_timeout, context) {
            self.given_up += 1;
            self.flow.give_up();
            return true;
        }
        false
    }

    /// Records that the broker has acknowledged a message.
    pub(crate) fn acknowledged(&self, packet_id: PacketId) {
        let next = self.flow.published();
        // Find the most recent message with this packet id.
        let back = (next + 65_534 - (u64::from(packet_id.get()) - 1)) % 65_535;
        if let Some(sequence) = next.checked_sub(1 + back) {
            self.flow.finish_part(sequence);
        }
    }
}

/// The packet id for a sequence number. Ids are unique within a window, which is smaller than their
/// range.
pub(crate) fn packet_id(sequence: u64) -> PacketId {
    let id = u16::try_from(1 + sequence % 65_535).expect("at most 65535");
    PacketId::new(id).expect("at least 1")
}

/// Schedule of a publisher with a fixed rate.
#[derive(Debug)]
pub(crate) struct PublishSchedule {
    start_ns: u64,
    interval_ns: f64,
    /// Created at the first wait, since a timer belongs to the runtime that creates it.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl PublishSchedule {
    /// Schedules the first message at `start_ns` of the run's clock, and one more after each
    /// interval.
    pub(crate) fn new(start_ns: u64, interval: Duration) -> Self {
        Self {
            start_ns,
            interval_ns: interval.as_nanos() as f64,
            sleep: None,
        }
    }

    fn is_due(&mut self, sequence: u64, stats: &Stats, now_ns: u64, context: &mut Context<'_>) -> bool {
        let due_ns = self.start_ns + (sequence as f64 * self.interval_ns) as u64;
        if due_ns <= now_ns {
            stats.note_behind_schedule(now_ns - due_ns);
            return true;
        }
        let due = tokio::time::Instant::now() + Duration::from_nanos(due_ns - now_ns);
        let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(due)));
        sleep.as_mut().reset(due);
        // If the timer is ready at once, the message became due between the two readings of the
        // clock.
        sleep.as_mut().poll(context).is_ready()
    }
}

/// Time that a publisher has been waiting for room in its window.
#[derive(Debug, Default)]
pub(crate) struct Starvation {
    since: Option<Instant>,
    alarm: Option<Pin<Box<Sleep>>>,
}

impl Starvation {
    fn end(&mut self) {
        self.since = None;
    }

    /// Returns true once the wait has reached the limit. Until then, wakes the task at that time.
    fn lasts_for(&mut self, limit: Duration, context: &mut Context<'_>) -> bool {
        let deadline = *self.since.get_or_insert_with(Instant::now) + limit;
        if Instant::now() >= deadline {
            self.since = None;
            return true;
        }
        // The timer is reused for later waits: if it fires too early for the current one, it is set
        // again.
        let alarm = self
            .alarm
            .get_or_insert_with(|| Box::pin(sleep_until(deadline.into())));
        while alarm.as_mut().poll(context).is_ready() {
            alarm
                .as_mut()
                .reset(deadline.max(Instant::now() + Duration::from_millis(10)).into());
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_match_after_packet_ids_wrap_around() {
        let flow = Arc::new(Flow::new(4, 1));
        let publisher = Publisher {
            source: 0,
            flow: flow.clone(),
            window: 4,
            topics: Topics::Numbered("t/".into()),
            qos: QoS::AtLeastOnce,
            retain: false,
            payload_length: HEAD_LENGTH,
            limit: None,
            pace: None,
            loss_timeout: Duration::from_secs(1),
            starvation: Starvation::default(),
            given_up: 0,
            arena: BytesMut::new(),
        };
        for round in 0..50_000 {
            let ids: Vec<_> = (0..4).map(|_| packet_id(flow.begin())).collect();
            for id in ids {
                publisher.acknowledged(id);
            }
            assert!(flow.is_idle(), "round {round}");
        }
    }
}
