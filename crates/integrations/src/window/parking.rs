//! Keeps a publisher that waits for a failing message from filling the window. Its further messages
//! stay borrowed, but only their offsets are kept. They are borrowed again when their turn comes.

use std::collections::VecDeque;
use std::time::Duration;

use cluster::Offsets;
use foldhash::HashSet;
use tokio::time::Instant;

use super::{Entry, OrderKeys, Size, State};

/// Time for which a message fails before its successors are parked. Reading them twice is not worth
/// it for a shorter failure.
const PARKS_AFTER: Duration = Duration::from_secs(1);
/// Most runs of parked messages. Each request to the partition lists them.
const RUNS_MAX: usize = 20_000;
const KEYS_MAX: usize = 100_000;

#[derive(Default)]
pub(super) struct Parking {
    offsets: Offsets,
    keys: OrderKeys,
    /// The publishers whose messages in the window the parked ones wait for.
    awaited: HashSet<u32>,
}

impl Parking {
    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.offsets.range_count() >= RUNS_MAX || self.keys.0.len() >= KEYS_MAX
    }

    /// Parks a new message if it has to follow a parked one.
    pub(super) fn takes(&mut self, entry: &Entry) -> bool {
        let follows = self.keys.precede(entry);
        if follows {
            self.park(entry);
        }
        follows
    }

    fn park(&mut self, entry: &Entry) {
        self.keys.add(entry);
        self.offsets.add(entry.message.offset);
    }

    /// Parks the messages behind lasting failures, as far as they exceed a window. Returns the size
    /// of those that stay.
    pub(super) fn relieve(&mut self, entries: &mut VecDeque<Entry>, now: Instant) -> Size {
        let mut staying = Size::default();
        let mut stuck = OrderKeys::default();
        let mut parked = OrderKeys::default();
        let mut with_successor = HashSet::default();
        entries.retain(|entry| {
            let is_lasting = entry
                .retry()
                .is_some_and(|retry| now >= retry.since + PARKS_AFTER);
            if !is_lasting && !stuck.precede(entry) {
                return true;
            }
            stuck.add(entry);
            if !parked.precede(entry) {
                let is_untried = matches!(entry.state, State::Waiting) && !entry.is_open;
                // One successor stays, since it may show that the target takes other messages.
                if !is_untried || with_successor.insert(entry.publisher()) || !staying.fills_window() {
                    staying.add(entry);
                    return true;
                }
                self.awaited.insert(entry.publisher());
            }
            parked.add(entry);
            self.park(entry);
            false
        });
        staying
    }

    /// Returns all parked offsets once it is the turn of any.
    pub(super) fn take_if_due(&mut self, entries: &VecDeque<Entry>) -> Offsets {
        if self.is_empty()
            || self
                .awaited
                .is_subset(&entries.iter().map(Entry::publisher).collect())
        {
            return Offsets::default();
        }
        std::mem::take(self).offsets
    }
}
