//! Bounds the memory of a window, and keeps a failing order key from filling it. That key's further
//! messages stay borrowed, but only their offsets are kept until their turn comes.

use std::time::Duration;

use cluster::Offsets;
use foldhash::HashSet;
use tokio::time::Instant;

use super::{Entry, Held, Scheduler};
use crate::failure::Kind;

/// Messages and bytes that fill a window. Stuck messages are counted apart from the others.
pub(super) const MESSAGES_MAX: usize = 4096;
const BYTES_MAX: usize = 1 << 20;
/// Time for which a key fails before its messages are stuck. Parked ones have to be read twice.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// Most stuck messages, runs of parked offsets, parked keys, and suspects without a retry.
const TRACKED_MAX: usize = 20_000;

#[derive(Default)]
pub(super) struct Parking {
    offsets: Offsets,
    keys: Held,
    /// The keys whose messages in the window the parked ones wait for.
    awaited: HashSet<u32>,
    stuck_messages: usize,
    stuck_bytes: usize,
}

fn fills_window(messages: usize, bytes: usize) -> bool {
    messages >= MESSAGES_MAX || bytes >= BYTES_MAX && messages >= 2
}

impl Parking {
    /// Parks a new message if it has to follow a parked one.
    pub(super) fn takes(&mut self, entry: &Entry) -> bool {
        let follows = self.keys.holds(entry);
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

impl Scheduler {
    /// The number of further messages that it takes.
    pub(crate) fn room(&self) -> usize {
        let messages = self.entries.len().saturating_sub(self.parking.stuck_messages);
        let bytes = self.bytes.saturating_sub(self.parking.stuck_bytes);
        if fills_window(messages, bytes) || self.parking.is_full() {
            return 0;
        }
        MESSAGES_MAX - messages
    }

    /// Whether recent failures make it necessary to call `make_room` from time to time.
    pub(crate) fn is_troubled(&self) -> bool {
        !(self.suspects.is_empty() && self.failures.is_empty() && self.parking.offsets.is_empty())
    }

    /// Parks stuck messages. Once it is the turn of a parked one, returns all of them. They have to
    /// be added again before any other.
    pub(crate) fn make_room(&mut self, now: Instant) -> Offsets {
        self.suspects.retain(|_, suspect| suspect.expires_at > Some(now));
        if self.suspects.len() > TRACKED_MAX + self.failures.len() {
            self.suspects.clear();
        }
        self.park_stuck(now);
        self.has_apart = self.has_apart && self.entries.iter().any(|entry| self.is_apart(entry));
        let present = self.entries.iter().map(|entry| entry.key).collect();
        if self.parking.awaited.is_subset(&present) {
            return Offsets::default();
        }
        std::mem::take(&mut self.parking).offsets
    }

    fn park_stuck(&mut self, now: Instant) {
        self.parking.stuck_messages = 0;
        self.parking.stuck_bytes = 0;
        let mut stuck = Held::default();
        let mut parked = Held::default();
        let mut with_successor = HashSet::default();
        // While the target is away, further messages would only take memory.
        let is_lasting = |(kind, since): (Kind, Instant)| !kind.is_of_target() && now >= since + STUCK_AFTER;
        self.retain(|window, entry| {
            let retry = window
                .retry_of(entry)
                .map(|retry| (retry.failure.kind, retry.since));
            let streak = window.suspects.get(&entry.key).and_then(|suspect| suspect.streak);
            if !stuck.holds(entry) && !retry.or(streak).is_some_and(is_lasting) {
                return true;
            }
            stuck.add(entry);
            let parking = &mut window.parking;
            if entry.is_open || !parked.holds(entry) {
                // One successor stays, since it may serve as a probe.
                let is_needed = entry.is_open || retry.is_some() || with_successor.insert(entry.key);
                if is_needed || !fills_window(parking.stuck_messages, parking.stuck_bytes) {
                    parking.stuck_messages += 1;
                    parking.stuck_bytes += entry.message.size();
                    return true;
                }
                parking.awaited.insert(entry.key);
            }
            parked.add(entry);
            parking.park(entry);
            false
        });
    }
}
