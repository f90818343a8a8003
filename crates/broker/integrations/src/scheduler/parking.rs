//! Bounds the scheduler's memory, and keeps one failing order key (publisher or topic) from taking
//! all of it.
//!
//! The scheduler borrows messages from a partition, in the order of their offsets. A message is
//! *stuck* if its key has been failing for a second. Stuck messages have a budget of their own.
//! Beyond that they are *parked*: they stay borrowed, but only their offsets remain in memory.
//!
//! For example, the first of a publisher's 10,000 small messages keeps failing. 4,096 stay in
//! memory and the rest are parked, so other publishers' messages behind them are reached. Once the
//! 4,096 are finished, the parked ones go back to the partition, which lends them again.
//!
//! The messages of a tenant whose batch takes more than a second are stuck too, but never parked.
//!
//! Invariants:
//! - Once a message is parked, all later messages of its key are parked too.
//! - A message in flight is never parked.

use std::time::Duration;

use cluster::Offsets;
use hash_maps::HashSet;
use tokio::time::Instant;

use super::{BatchScheduler, BusyKeys, Entry};
use crate::attempt::Track;
use crate::failure::Kind;

/// The budget in messages and in bytes. It applies once to stuck messages, and once to the others.
pub(super) const MESSAGES_MAX: usize = 4096;
const BYTES_MAX: usize = 1 << 20;
/// How long a key fails before its messages are stuck. A brief failure is not worth a second read.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// The bound on each of: stuck messages, ranges of parked offsets, parked keys, and recently failed
/// keys without a retry.
const TRACKED_MAX: usize = 20_000;

#[derive(Default)]
pub(super) struct Parking {
    offsets: Offsets,
    /// The order keys of the parked messages.
    keys: BusyKeys,
    /// The keys that parked messages wait for. Parking ends when one has no message left in memory.
    blocking_keys: HashSet<u32>,
    /// The number of stuck messages in memory, as of the last `make_room`.
    stuck_messages: usize,
    stuck_bytes: usize,
}

fn fills_budget(messages: usize, bytes: usize) -> bool {
    messages >= MESSAGES_MAX || bytes >= BYTES_MAX && messages >= 2
}

impl Parking {
    /// Parks a new message if its key has parked messages, and returns true if it did.
    pub(super) fn park_if_behind(&mut self, entry: &Entry) -> bool {
        let follows = self.keys.has_key_of(entry);
        if follows {
            self.park(entry);
        }
        follows
    }

    fn park(&mut self, entry: &Entry) {
        self.keys.add(entry);
        self.offsets.add(entry.message.offset);
    }

    fn is_full(&self) -> bool {
        let tracked = self.offsets.range_count().max(self.keys.0.len());
        // Even the largest failing message and its successor leave room for others.
        tracked.max(self.stuck_messages) >= TRACKED_MAX
            || self.stuck_bytes >= 16 * BYTES_MAX && self.stuck_messages > 2
    }
}

impl BatchScheduler {
    /// The number of further messages that the scheduler can take.
    pub(crate) fn room(&self) -> usize {
        let messages = self.entries.len().saturating_sub(self.parking.stuck_messages);
        let bytes = self.bytes.saturating_sub(self.parking.stuck_bytes);
        if fills_budget(messages, bytes) || self.parking.is_full() {
            return 0;
        }
        MESSAGES_MAX - messages
    }

    /// Whether recent failures or a slow tenant make it necessary to call `make_room` now and then.
    pub(crate) fn needs_upkeep(&self) -> bool {
        let is_sending = !self.tracks[Track::Main as usize].in_flight.is_empty();
        let may_have_slow_tenant = self.has_tenants && (is_sending || self.parking.stuck_messages > 0);
        may_have_slow_tenant
            || !(self.suspects.is_empty() && self.failures.is_empty() && self.parking.offsets.is_empty())
    }

    /// Forgets old failures, and parks stuck messages. Once a parked message is next for its key,
    /// returns all parked offsets. The caller must add those messages again before any later one.
    pub(crate) fn make_room(&mut self, now: Instant) -> Offsets {
        self.suspects.retain(|_, suspect| suspect.expires_at > Some(now));
        if self.suspects.len() > TRACKED_MAX + self.failures.len() {
            self.suspects.clear();
        }
        self.park_stuck(now);
        self.has_quarantined =
            self.has_quarantined && self.entries.iter().any(|entry| self.is_quarantined(entry));
        let present = self.entries.iter().map(|entry| entry.key).collect();
        if self.parking.blocking_keys.is_subset(&present) {
            return Offsets::default();
        }
        std::mem::take(&mut self.parking).offsets
    }

    fn has_slow_tenant(&self, entry: &Entry, now: Instant) -> bool {
        let began = self.tracks[Track::Main as usize]
            .in_flight
            .get(&entry.message.tenant);
        self.has_tenants && began.is_some_and(|began| now >= *began + STUCK_AFTER)
    }

    fn park_stuck(&mut self, now: Instant) {
        self.parking.stuck_messages = 0;
        self.parking.stuck_bytes = 0;
        let mut stuck = BusyKeys::default();
        let mut parked = BusyKeys::default();
        let mut with_successor = HashSet::default();
        // If the whole target fails, nothing counts as stuck: making room would help no other key.
        let is_lasting =
            |(kind, since): (Kind, Instant)| !kind.is_target_wide() && now >= since + STUCK_AFTER;
        self.retain(|scheduler, entry| {
            let retry = scheduler
                .retry_of(entry)
                .map(|retry| (retry.failure.kind, retry.since));
            let streak = scheduler
                .suspects
                .get(&entry.key)
                .and_then(|suspect| suspect.streak);
            if !stuck.has_key_of(entry) && !retry.or(streak).is_some_and(is_lasting) {
                if scheduler.has_slow_tenant(entry, now) {
                    scheduler.parking.stuck_messages += 1;
                    scheduler.parking.stuck_bytes += entry.message.size();
                }
                return true;
            }
            stuck.add(entry);
            let parking = &mut scheduler.parking;
            if entry.is_in_flight || !parked.has_key_of(entry) {
                // One successor of a failed message stays, to test whether the target works.
                let is_needed = entry.is_in_flight || retry.is_some() || with_successor.insert(entry.key);
                if is_needed || !fills_budget(parking.stuck_messages, parking.stuck_bytes) {
                    parking.stuck_messages += 1;
                    parking.stuck_bytes += entry.message.size();
                    return true;
                }
                parking.blocking_keys.insert(entry.key);
            }
            parked.add(entry);
            parking.park(entry);
            false
        });
    }
}
