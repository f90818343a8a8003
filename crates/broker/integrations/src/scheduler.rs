//! Holds the unfinished messages of one partition, and chooses the batch that the target gets next.
//! It does no I/O: the partition's task, the *lane*, sends the batches and reports their outcomes.
//!
//! Messages with the same *order key* (a hash of the publisher or the topic) must arrive in order.
//! But one message that keeps failing must not hold up the other keys. So up to three batches are
//! in flight, one on each [`Track`]: retries, keys with a recent dead letter, and all others.
//!
//! For example, of the messages `a1 b1 a2 b2`, the target fails `a1` and takes `b1`. Then `b2` goes
//! on the main track, while `a1` is repeated on the retry track. `a2` waits until `a1` is delivered
//! or becomes a dead letter.
//!
//! A target may be slow for one tenant alone. So if messages name their tenants, the main track has
//! a batch in flight for each tenant.
//!
//! Invariants:
//! - A batch has a message only together with all earlier unfinished messages of its key.
//! - A message is in at most one batch in flight.

mod breaker;
mod overtaking;
mod parking;
mod settling;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster::TenantKey;
use config::OrderBy;
use hash_maps::{HashMap, HashSet};
use tokio::time::Instant;

use crate::attempt::{Batch, Track, order_key};
use crate::failure::Kind;
use crate::message::Message;
pub(crate) use breaker::Breaker;
use overtaking::Overtaking;
use parking::Parking;
pub(crate) use settling::RetryState;
use settling::Suspect;

/// How long a success shows that the target works, and a failure keeps an order key suspect.
const EVIDENCE_AGE_MAX: Duration = Duration::from_secs(60);
/// The most messages in a retry batch while the whole target may be down.
const PROBE_MESSAGES_MAX: usize = 8;
/// The most tenants that have a batch in flight on the main track.
const TENANTS_IN_FLIGHT_MAX: usize = 64;

/// The messages to retry, by offset. A configuration reload keeps them, with their failure counts.
pub(crate) type Failures = BTreeMap<u64, RetryState>;

struct Entry {
    message: Arc<Message>,
    key: u32,
    /// A second order key: a bridge also keeps the retained messages of a topic in order.
    retained_topic_key: Option<u32>,
    /// The time at which the message stops waiting for a full batch.
    ready_at: Instant,
    is_in_flight: bool,
}

/// The order keys of messages that later ones have to wait for.
#[derive(Default)]
struct BusyKeys(HashSet<u32>);

#[derive(Default)]
struct TrackState {
    /// The start of each batch in flight, by the tenant of its first message.
    in_flight: BTreeMap<TenantKey, Instant>,
    /// The reduced batch size after a failure. It grows again with each success.
    limit: Option<usize>,
    /// The end of the track's last attempt, if that attempt failed.
    failed_at: Option<Instant>,
    /// The only tenant whose attempts have failed since the last success. The others need no
    /// back-off.
    failing_tenant: Option<TenantKey>,
}

pub(crate) struct BatchScheduler {
    order_by: OrderBy,
    /// Whether the target is an MQTT broker. A reconnect then keeps the order across all keys.
    has_one_order: bool,
    /// The messages in memory, sorted by offset. A *place* is an index into this queue.
    entries: VecDeque<Entry>,
    bytes: usize,
    pub(crate) failures: Failures,
    /// The failures from before a reload. Each moves to `failures` when its message is added again.
    inherited: Failures,
    /// The order keys that have failed recently.
    suspects: HashMap<u32, Suspect>,
    /// Whether any entry may belong to [`Track::Quarantine`]. This saves a search when none does.
    has_quarantined: bool,
    /// Whether any message has named a tenant.
    has_tenants: bool,
    tracks: [TrackState; Track::ALL.len()],
    parking: Parking,
    overtaking: Overtaking,
}

impl BatchScheduler {
    pub(crate) fn new(order_by: OrderBy, has_one_order: bool, inherited: Failures) -> Self {
        Self {
            order_by,
            has_one_order,
            entries: VecDeque::new(),
            bytes: 0,
            failures: Failures::new(),
            inherited,
            suspects: HashMap::default(),
            has_quarantined: false,
            has_tenants: false,
            tracks: Default::default(),
            parking: Parking::default(),
            overtaking: Overtaking::default(),
        }
    }

    /// The time at which the first message stops waiting for a full batch, if there is a message.
    pub(crate) fn ready_at(&self) -> Option<Instant> {
        self.entries.front().map(|entry| entry.ready_at)
    }

    /// The offsets of a bridge's retained messages that a later one of their topic replaces.
    pub(crate) fn replaced_offsets(&self) -> HashSet<u64> {
        let mut later_topics = HashSet::<&str>::default();
        let retained = self
            .entries
            .iter()
            .filter(|entry| entry.retained_topic_key.is_some());
        let replaced = retained
            .rev()
            .filter(|entry| !later_topics.insert(&entry.message.publication.topic));
        replaced.map(|entry| entry.message.offset).collect()
    }

    /// Adds a message, unless it is here already or has to wait outside memory (see `parking`).
    pub(crate) fn add(&mut self, message: Message, ready_at: Instant) {
        self.has_tenants |= message.tenant != TenantKey::NONE;
        let offset = message.offset;
        let follows_topic = self.has_one_order && message.publication.retain;
        let entry = Entry {
            key: order_key(&message, self.order_by),
            retained_topic_key: follows_topic.then_some(message.record.topic_key),
            message: Arc::new(message),
            ready_at,
            is_in_flight: false,
        };
        if let Err(place) = self
            .entries
            .binary_search_by_key(&offset, |entry| entry.message.offset)
            && !self.parking.park_if_behind(&entry)
        {
            if let Some(mut retry) = self.inherited.remove(&offset) {
                // The reload may have removed the cause, so skip the back-off.
                retry.due = ready_at;
                self.failures.insert(offset, retry);
            }
            self.has_quarantined |= self.is_quarantined(&entry);
            self.bytes += entry.message.size();
            self.entries.insert(place, entry);
        }
    }

    /// Returns true if [`Self::next_batch`] is worth calling. This check does not scan the entries.
    pub(crate) fn may_send(&self, track: Track, count_max: usize, now: Instant, breaker: &Breaker) -> bool {
        let state = &self.tracks[track as usize];
        let is_ready = self.entries.len() >= count_max || self.room() == 0 || self.ready_at() <= Some(now);
        let has_work = match track {
            Track::Main => is_ready,
            Track::Quarantine => is_ready && self.has_quarantined,
            Track::Retry => self.failures.values().any(|retry| retry.due <= now),
        };
        let is_retry_allowed = breaker.allows_retry(state.failed_at, now);
        if track == Track::Main && self.has_tenants {
            let has_room = state.in_flight.len() < TENANTS_IN_FLIGHT_MAX;
            return has_work && has_room && (is_retry_allowed || state.failing_tenant.is_some());
        }
        has_work && state.in_flight.is_empty() && is_retry_allowed
    }

    /// Chooses a track's next batch, and marks it as in flight. Call [`Self::may_send`] first.
    pub(crate) fn next_batch(
        &mut self,
        track: Track,
        count_max: usize,
        now: Instant,
        breaker: &Breaker,
    ) -> Option<Batch> {
        self.apply_tenant_pause(now, breaker);
        let count_max = count_max.min(self.tracks[track as usize].limit.unwrap_or(count_max));
        let (places, overtakes) = match track {
            Track::Retry => match self.next_overtaking(now, breaker) {
                Some(places) => (places, true),
                None => (self.next_retries(count_max, now, breaker)?, false),
            },
            Track::Main if self.has_tenants => {
                let tenant = self.next_tenant(now, breaker)?;
                (self.next_untried(track, Some(tenant), count_max, now)?, false)
            }
            _ => (self.next_untried(track, None, count_max, now)?, false),
        };
        let tenant = self.entries[places[0]].message.tenant;
        self.tracks[track as usize].in_flight.insert(tenant, now);
        let mut messages = Vec::with_capacity(places.len());
        for place in places {
            self.entries[place].is_in_flight = true;
            messages.push(Arc::clone(&self.entries[place].message));
        }
        Some(Batch {
            messages,
            track,
            overtakes,
            worked_at: breaker.worked_at(now),
        })
    }

    /// The tenant with the oldest message for the main track, of those that may send a batch.
    fn next_tenant(&self, now: Instant, breaker: &Breaker) -> Option<TenantKey> {
        let main = &self.tracks[Track::Main as usize];
        let is_backing_off = !breaker.allows_retry(main.failed_at, now);
        let may_send = |tenant| {
            !(main.in_flight.contains_key(&tenant) || is_backing_off && main.failing_tenant == Some(tenant))
        };
        let first = self.select_among(may_send, 1, |_, entry| self.is_untried(entry, Track::Main));
        Some(self.entries[*first.first()?].message.tenant)
    }

    fn is_untried(&self, entry: &Entry, track: Track) -> bool {
        self.is_quarantined(entry) == (track == Track::Quarantine) && self.retry_of(entry).is_none()
    }

    /// The places of the next messages without a pending retry, once their batch is full or due.
    fn next_untried(
        &self,
        track: Track,
        tenant: Option<TenantKey>,
        count_max: usize,
        now: Instant,
    ) -> Option<Vec<usize>> {
        // A bridge may have lost its connection. The message that failed with it must go first, so
        // all others wait for its first three attempts.
        let is_recent = |retry: &RetryState| retry.failure.kind == Kind::RetryableError && retry.attempts < 3;
        if self.has_one_order && self.failures.values().next().is_some_and(is_recent) {
            return None;
        }
        let is_of_tenant = |other| tenant.is_none_or(|tenant| tenant == other);
        let places = self.select_among(is_of_tenant, count_max, |_, entry| self.is_untried(entry, track));
        let has_waited = self.entries[*places.first()?].ready_at <= now;
        (has_waited || places.len() == count_max || self.room() == 0).then_some(places)
    }

    /// The place, order key and state of each retry that is due and is the first of its key.
    fn due_retries(&self, now: Instant) -> impl Iterator<Item = (usize, u32, &RetryState)> {
        let mut earlier = BusyKeys::default();
        self.entries.iter().enumerate().filter_map(move |(place, entry)| {
            let is_head = !earlier.has_key_of(entry);
            earlier.add(entry);
            let retry = self.retry_of(entry)?;
            (is_head && retry.due <= now).then_some((place, entry.key, retry))
        })
    }

    /// The places of the next retries. The most overdue one comes first, so that keys take turns.
    fn next_retries(&self, count_max: usize, now: Instant, breaker: &Breaker) -> Option<Vec<usize>> {
        let (first, key, retry) = self.due_retries(now).min_by_key(|(_, _, retry)| retry.due)?;
        let kind = retry.failure.kind;
        let is_probe = kind != Kind::Throttled && !self.fails_alone(key, kind, breaker.worked_at(now));
        let count_max = count_max.min(if is_probe { PROBE_MESSAGES_MAX } else { usize::MAX });
        let places = self.select(count_max, |place, entry| {
            // After n halvings, a message shares a batch only with keys that have the same n lowest
            // bits. This isolates a message that gets its whole batch throttled.
            let common_bits = (entry.key ^ key).trailing_zeros();
            let joins =
                |other: &RetryState| other.due <= now && common_bits >= retry.halvings.max(other.halvings);
            place >= first && self.retry_of(entry).is_some_and(joins)
        });
        Some(places)
    }

    /// The places of the first wanted messages that wait for no message outside the selection.
    fn select(&self, count_max: usize, is_wanted: impl Fn(usize, &Entry) -> bool) -> Vec<usize> {
        self.select_among(|_| true, count_max, is_wanted)
    }

    /// Like `select`, for some tenants. The messages of the others have other order keys.
    fn select_among(
        &self,
        has_tenant: impl Fn(TenantKey) -> bool,
        count_max: usize,
        is_wanted: impl Fn(usize, &Entry) -> bool,
    ) -> Vec<usize> {
        let mut busy = BusyKeys::default();
        let entries = self.entries.iter().enumerate();
        let free = entries
            .filter(|(_, entry)| has_tenant(entry.message.tenant))
            .filter(|(place, entry)| {
                let is_free = !entry.is_in_flight && !busy.has_key_of(entry) && is_wanted(*place, entry);
                if !is_free {
                    busy.add(entry);
                }
                is_free
            });
        free.map(|(place, _)| place).take(count_max).collect()
    }

    fn is_quarantined(&self, entry: &Entry) -> bool {
        !self.has_one_order
            && self
                .suspects
                .get(&entry.key)
                .is_some_and(|key| key.has_dead_letter)
    }

    fn retry_of(&self, entry: &Entry) -> Option<&RetryState> {
        self.failures.get(&entry.message.offset)
    }
}

impl BusyKeys {
    fn add(&mut self, entry: &Entry) {
        self.0.insert(entry.key);
        self.0.extend(entry.retained_topic_key);
    }

    fn has_key_of(&self, entry: &Entry) -> bool {
        self.0.contains(&entry.key) || entry.retained_topic_key.is_some_and(|key| self.0.contains(&key))
    }
}
