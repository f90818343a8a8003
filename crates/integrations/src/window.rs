//! The unfinished messages of one partition, and which of them are sent next.
//!
//! A message waits for the earlier ones with its order key. Each [`Track`] has one open batch at
//! most, so failing messages are sent beside the others.

mod breaker;
mod overtaking;
mod parking;
mod settling;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use config::OrderBy;
use foldhash::{HashMap, HashSet};
use tokio::time::Instant;

use crate::attempt::{Batch, Track, order_key};
use crate::failure::Kind;
use crate::message::Message;
pub(crate) use breaker::Breaker;
use overtaking::Overtaking;
use parking::Parking;
pub(crate) use settling::Retry;
use settling::Suspect;

/// Time for which a success speaks for the target, and a failure against an order key.
const MEMORY: Duration = Duration::from_secs(60);
/// Most failed messages in a probe.
const PROBES_MAX: usize = 8;

/// Failed messages by offset. They outlast a reload, which would otherwise restart their counts.
pub(crate) type Failures = BTreeMap<u64, Retry>;

struct Entry {
    message: Arc<Message>,
    key: u32,
    /// The topic of a bridge's retained message, whose order it keeps too.
    second_key: Option<u32>,
    /// The end of its wait for a full batch.
    ready_at: Instant,
    /// It is part of an attempt that has not ended.
    is_open: bool,
}

/// The order keys of messages that later ones have to wait for.
#[derive(Default)]
struct Held(HashSet<u32>);

/// The state of a track.
#[derive(Default)]
struct Sender {
    is_open: bool,
    /// Most messages in a batch, after a failure that their number may have caused.
    limit: Option<usize>,
    /// The end of its last attempt, if that has failed.
    failed_at: Option<Instant>,
}

pub(crate) struct Scheduler {
    order_by: OrderBy,
    /// All messages keep their order through a reconnect.
    has_one_order: bool,
    /// Sorted by offset.
    entries: VecDeque<Entry>,
    bytes: usize,
    pub(crate) failures: Failures,
    inherited: Failures,
    suspects: HashMap<u32, Suspect>,
    /// Some entry may belong to [`Track::Apart`].
    has_apart: bool,
    senders: [Sender; Track::ALL.len()],
    parking: Parking,
    overtaking: Overtaking,
}

impl Scheduler {
    pub(crate) fn new(order_by: OrderBy, has_one_order: bool, inherited: Failures) -> Self {
        Self {
            order_by,
            has_one_order,
            entries: VecDeque::new(),
            bytes: 0,
            failures: Failures::new(),
            inherited,
            suspects: HashMap::default(),
            has_apart: false,
            senders: Default::default(),
            parking: Parking::default(),
            overtaking: Overtaking::default(),
        }
    }

    /// The time at which the first message stops waiting for a full batch. `None`: there is none.
    pub(crate) fn ready_at(&self) -> Option<Instant> {
        self.entries.front().map(|entry| entry.ready_at)
    }

    pub(crate) fn add(&mut self, message: Message, ready_at: Instant) {
        let offset = message.offset;
        let follows_topic = self.has_one_order && message.publication.retain;
        let entry = Entry {
            key: order_key(&message, self.order_by),
            second_key: follows_topic.then_some(message.record.topic_key),
            message: Arc::new(message),
            ready_at,
            is_open: false,
        };
        if let Err(place) = self
            .entries
            .binary_search_by_key(&offset, |entry| entry.message.offset)
            && !self.parking.takes(&entry)
        {
            if let Some(mut retry) = self.inherited.remove(&offset) {
                // The reload may be the repair.
                retry.due = ready_at;
                self.failures.insert(offset, retry);
            }
            self.has_apart |= self.is_apart(&entry);
            self.bytes += entry.message.size();
            self.entries.insert(place, entry);
        }
    }

    /// Whether a track may have a batch. It takes no pass over the messages.
    pub(crate) fn may_send(&self, track: Track, count_max: usize, now: Instant, breaker: &Breaker) -> bool {
        let sender = &self.senders[track as usize];
        let is_ready = self.entries.len() >= count_max || self.room() == 0 || self.ready_at() <= Some(now);
        let has_work = match track {
            Track::Main => is_ready,
            Track::Apart => is_ready && self.has_apart,
            Track::Retry => self.failures.values().any(|retry| retry.due <= now),
        };
        has_work && !sender.is_open && breaker.admits(sender.failed_at, now)
    }

    /// Opens the next batch of a track that may send.
    pub(crate) fn next_batch(
        &mut self,
        track: Track,
        count_max: usize,
        now: Instant,
        breaker: &Breaker,
    ) -> Option<Batch> {
        let count_max = count_max.min(self.senders[track as usize].limit.unwrap_or(count_max));
        let (places, overtakes) = match track {
            Track::Retry => match self.next_overtaking(now, breaker) {
                Some(places) => (places, true),
                None => (self.next_retries(count_max, now, breaker)?, false),
            },
            _ => (self.next_untried(track, count_max, now)?, false),
        };
        self.senders[track as usize].is_open = true;
        let mut messages = Vec::with_capacity(places.len());
        for place in places {
            self.entries[place].is_open = true;
            messages.push(Arc::clone(&self.entries[place].message));
        }
        Some(Batch {
            messages,
            track,
            overtakes,
            worked_at: breaker.worked_at(now),
        })
    }

    fn next_untried(&self, track: Track, count_max: usize, now: Instant) -> Option<Vec<usize>> {
        // The failure may be that of a lost connection, whose messages have to go first.
        let is_recent = |retry: &Retry| retry.failure.kind == Kind::Unclear && retry.attempts < 3;
        if self.has_one_order && self.failures.values().next().is_some_and(is_recent) {
            return None;
        }
        let places = self.select(count_max, |_, entry| {
            self.is_apart(entry) == (track == Track::Apart) && self.retry_of(entry).is_none()
        });
        let has_waited = self.entries[*places.first()?].ready_at <= now;
        (has_waited || places.len() == count_max || self.room() == 0).then_some(places)
    }

    /// Place, order key and failures of the failed messages that are due and wait for no other.
    fn due_retries(&self, now: Instant) -> impl Iterator<Item = (usize, u32, &Retry)> {
        let mut earlier = Held::default();
        self.entries.iter().enumerate().filter_map(move |(place, entry)| {
            let is_head = !earlier.holds(entry);
            earlier.add(entry);
            let retry = self.retry_of(entry)?;
            (is_head && retry.due <= now).then_some((place, entry.key, retry))
        })
    }

    /// Begins with the retry that has been due longest, so that the probes take turns.
    fn next_retries(&self, count_max: usize, now: Instant, breaker: &Breaker) -> Option<Vec<usize>> {
        let (first, key, retry) = self.due_retries(now).min_by_key(|(_, _, retry)| retry.due)?;
        let kind = retry.failure.kind;
        let is_probe = kind != Kind::Throttled && !self.fails_alone(key, kind, breaker.worked_at(now));
        let count_max = count_max.min(if is_probe { PROBES_MAX } else { usize::MAX });
        let places = self.select(count_max, |place, entry| {
            let common_bits = (entry.key ^ key).trailing_zeros();
            let joins = |other: &Retry| other.due <= now && common_bits >= retry.halvings.max(other.halvings);
            place >= first && self.retry_of(entry).is_some_and(joins)
        });
        Some(places)
    }

    /// The places of the first wanted messages that wait for no message outside the selection.
    fn select(&self, count_max: usize, is_wanted: impl Fn(usize, &Entry) -> bool) -> Vec<usize> {
        let mut held = Held::default();
        let free = self.entries.iter().enumerate().filter(|(place, entry)| {
            let is_free = !entry.is_open && !held.holds(entry) && is_wanted(*place, entry);
            if !is_free {
                held.add(entry);
            }
            is_free
        });
        free.map(|(place, _)| place).take(count_max).collect()
    }

    fn is_apart(&self, entry: &Entry) -> bool {
        !self.has_one_order
            && self
                .suspects
                .get(&entry.key)
                .is_some_and(|key| key.has_dead_letter)
    }

    fn retry_of(&self, entry: &Entry) -> Option<&Retry> {
        self.failures.get(&entry.message.offset)
    }
}

impl Held {
    fn add(&mut self, entry: &Entry) {
        self.0.insert(entry.key);
        self.0.extend(entry.second_key);
    }

    fn holds(&self, entry: &Entry) -> bool {
        self.0.contains(&entry.key) || entry.second_key.is_some_and(|key| self.0.contains(&key))
    }
}
