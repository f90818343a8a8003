//! Counts and logs the messages that the partitions led by this node have lost or refused. A
//! *group* here is a shared subscription with a stored backlog.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{SizeLimit, Stream};
use cluster_state::StreamDrop;
use metrics::{Counter, counter, describe_counter};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::shard::Shards;

/// The log gets at most this many lines per `LOG_INTERVAL`. Further drops are added up for a later
/// line.
const LINES_MAX: usize = 20;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The most entries in `Drops::unlogged`. Further drops appear only in the metric.
const UNLOGGED_MAX: usize = 10_000;
/// A deleted stream's name stays in `Drops` this long, since its shards drop its messages
/// afterwards.
const NAME_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of names in `StreamNames`.
const NAMES_MAX: usize = 1000;

/// The names of streams that have lost messages, by id, for lookups even after their deletion. The
/// oldest streams are forgotten first.
#[derive(Default)]
pub(super) struct StreamNames(Mutex<BTreeMap<u64, String>>);

impl StreamNames {
    pub(super) fn get(&self, id: u64) -> Option<String> {
        self.0.lock().get(&id).cloned()
    }

    fn note(&self, id: u64, name: &str) {
        let mut names = self.0.lock();
        if names.len() >= NAMES_MAX && !names.contains_key(&id) {
            names.pop_first();
        }
        names.insert(id, name.to_owned());
    }
}

/// The drops that were not logged yet.
pub(super) struct Drops {
    /// The streams by id, and the time at which each was last seen.
    streams: BTreeMap<u64, (Arc<Stream>, Instant)>,
    /// The number of dropped messages, by stream name and reason.
    unlogged: BTreeMap<(String, StreamDrop), u64>,
    /// The lines of the last `LOG_INTERVAL`, and their times.
    logged: BTreeMap<(String, StreamDrop), Instant>,
}

impl Drops {
    pub(super) fn new() -> Self {
        describe_counter!(
            "flotilla_stream_drops_total",
            "Messages that streams and groups have lost or refused, in the partitions that this node leads"
        );
        // Prometheus' `rate()` needs the series before its first drop.
        for limit in [SizeLimit::Stream, SizeLimit::Disk] {
            for reason in [StreamDrop::History, StreamDrop::Backlog, StreamDrop::Refused] {
                counter_of(reason(limit)).increment(0);
            }
        }
        counter_of(StreamDrop::DeadLetters).increment(0);
        Self {
            streams: BTreeMap::new(),
            unlogged: BTreeMap::new(),
            logged: BTreeMap::new(),
        }
    }

    /// Counts the drops since the last call, and logs those that are due.
    pub(super) fn report(&mut self, streams: &[Arc<Stream>], shards: &Shards, names: &StreamNames) {
        let now = Instant::now();
        self.streams.retain(|_, (_, seen)| now - *seen < NAME_TIMEOUT);
        for stream in streams {
            self.streams.insert(stream.id, (Arc::clone(stream), now));
        }
        let drops = shards
            .replicas()
            .flat_map(|replica| replica.machine.take_stream_drops());
        for ((stream, reason), count) in drops {
            counter_of(reason).increment(count);
            let known = self.streams.get(&stream);
            let name = known.map_or_else(|| stream.to_string(), |(known, _)| known.name.clone());
            if known.is_some() {
                names.note(stream, &name);
            }
            if self.unlogged.len() < UNLOGGED_MAX {
                *self.unlogged.entry((name, reason)).or_default() += count;
            }
        }
        self.log_due(now);
    }

    /// Logs the largest sums, each stream and reason once in an interval.
    fn log_due(&mut self, now: Instant) {
        self.logged.retain(|_, at| now - *at < LOG_INTERVAL);
        let due = self
            .unlogged
            .iter()
            .filter(|(key, _)| !self.logged.contains_key(key));
        let mut due: Vec<_> = due.map(|(key, count)| (Reverse(*count), key.clone())).collect();
        due.sort_unstable();
        due.truncate(LINES_MAX - self.logged.len());
        for (Reverse(count), key) in due {
            log(&key.0, key.1, count);
            self.unlogged.remove(&key);
            self.logged.insert(key, now);
        }
    }
}

fn log(stream: &str, reason: StreamDrop, count: u64) {
    let limit = limit_of(reason);
    match reason {
        // A stream that keeps only its newest `bytes_max` works as intended.
        StreamDrop::History(SizeLimit::Stream) => {
            info!(stream, limit, count, "oldest messages of a stream dropped");
        }
        StreamDrop::History(_) => warn!(stream, limit, count, "oldest messages of a stream dropped"),
        StreamDrop::Refused(_) => warn!(stream, limit, count, "a full group has not taken new messages"),
        StreamDrop::DeadLetters => warn!(
            stream,
            limit, count, "dead letters dropped: requeue or discard the stored ones"
        ),
        _ => warn!(stream, limit, count, "unfinished messages of a group dropped"),
    }
}

/// The setting or the rule behind a drop.
fn limit_of(reason: StreamDrop) -> &'static str {
    match reason {
        StreamDrop::History(limit) | StreamDrop::Backlog(limit) | StreamDrop::Refused(limit) => match limit {
            SizeLimit::Stream => "bytes_max",
            SizeLimit::Disk | SizeLimit::Ceiling => "queues.disk_bytes_max",
            // Raft entries of version 0.2.0 do not name their limit.
            SizeLimit::Unknown => "size",
        },
        StreamDrop::DeadLetters => "dead_letters",
        StreamDrop::Expired => "message_expiry",
        StreamDrop::Declined => "declined",
        StreamDrop::Ended => "group_ended",
        StreamDrop::Skipped => "skipped",
    }
}

fn counter_of(reason: StreamDrop) -> Counter {
    let messages = match reason {
        StreamDrop::History(_) => "history",
        StreamDrop::Refused(_) => "new",
        _ => "backlog",
    };
    counter!("flotilla_stream_drops_total", "limit" => limit_of(reason), "messages" => messages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_bounded_and_the_latest_is_kept() {
        let names = StreamNames::default();
        for id in 1..3000 {
            names.note(id, "other");
        }
        names.note(0, "$share/g/a");
        assert_eq!(names.get(0).as_deref(), Some("$share/g/a"));
        assert_eq!(names.0.lock().len(), NAMES_MAX);
    }
}
