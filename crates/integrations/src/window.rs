//! The unfinished messages of one partition, and which of them are sent next.
//!
//! A failing message holds up the later ones of its publisher, and is retried beside the batches of
//! the others.

mod parking;
mod retry;
mod settling;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cluster::Offsets;
use foldhash::HashSet;
use tokio::time::Instant;

use crate::attempt::{Attempt, Batch, Purpose};
use crate::failure::Kind;
use crate::message::Message;
use parking::Parking;
use retry::{Brake, Retry};
pub(crate) use retry::{Evidence, LAST_ATTEMPTS};
pub(crate) use settling::Settled;
use verdict::Verdicts;

/// Messages and bytes from which a window takes no further ones. Stuck messages are not counted.
const MESSAGES_MAX: usize = 4096;
const BYTES_MAX: usize = 1 << 20;
/// The same limits for stuck messages: lasting failures, and the messages that wait behind them.
const STUCK_MESSAGES_MAX: usize = 4 * MESSAGES_MAX;
const STUCK_BYTES_MAX: usize = 16 << 20;
/// A last chance includes so many untried messages for each failed one. So a run of bad messages
/// takes few rounds.
const SUCCESSORS_PER_FAILURE: usize = 4;
/// Most successors in a last chance, and most of them if the failure may well be an outage. They
/// all become dead letters if the target recovers just then.
const SUCCESSORS_MAX: usize = 1000;
const SUCCESSORS_IN_DOUBT_MAX: usize = 128;
/// Longest time for which a failure holds up all messages of a window with one order.
const SHORT_FAILURE: Duration = Duration::from_secs(3);

/// The failed messages of a window by their offsets, for the window that follows it after a reload.
pub(crate) type Failures = BTreeMap<u64, Box<Retry>>;

enum State {
    Waiting,
    Failed(Box<Retry>),
    /// The target has confirmed it. It stays if it was already on the wire when an earlier message
    /// in its order failed. Should that one pass, this one is sent again.
    Passed,
    /// The target has confirmed it in a retry.
    Recovered,
    /// It leaves without a delivery.
    Ended,
}

struct Entry {
    message: Arc<Message>,
    state: State,
    /// It is part of an attempt that has not ended.
    is_open: bool,
    /// It also keeps the order of its topic.
    follows_topic: bool,
}

/// The publishers and topics of some messages.
#[derive(Default)]
struct OrderKeys(HashSet<u32>);

#[derive(Clone, Copy, Default)]
struct Size {
    messages: usize,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Window {
    /// Sorted by offset.
    entries: VecDeque<Entry>,
    bytes: usize,
    stuck: Size,
    /// Most messages in the next batch. Failures lower it, and successes raise it.
    limit: usize,
    /// All messages keep their order through short failures, and retained ones always keep that of
    /// their topic.
    has_one_order: bool,
    has_failures: bool,
    brake: Brake,
    parking: Parking,
    verdicts: Verdicts,
    inherited: Failures,
}

impl Window {
    pub(crate) fn new(has_one_order: bool) -> Self {
        Self {
            limit: MESSAGES_MAX,
            has_one_order,
            ..Self::default()
        }
    }

    /// Continues the retries of these messages when they are added, so that frequent reloads do not
    /// keep one from being given up.
    pub(crate) fn inherit(&mut self, failures: Failures) {
        self.inherited = failures;
    }

    pub(crate) fn take_failures(&mut self, now: Instant) -> Failures {
        let mut failures = Failures::new();
        for entry in self.entries.drain(..) {
            if let State::Failed(mut retry) = entry.state {
                // The reload may be the repair.
                retry.due = now;
                failures.insert(entry.message.offset, retry);
            }
        }
        failures
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether a message is being retried.
    pub(crate) fn has_failures(&self) -> bool {
        self.has_failures
    }

    /// The number of further messages that it takes.
    pub(crate) fn room(&self) -> usize {
        // Even the largest failing message and its successor leave room for others.
        let is_jammed = self.stuck.messages >= STUCK_MESSAGES_MAX
            || self.stuck.bytes >= STUCK_BYTES_MAX && self.stuck.messages > 2;
        let moving = Size {
            messages: self.entries.len().saturating_sub(self.stuck.messages),
            bytes: self.bytes.saturating_sub(self.stuck.bytes),
        };
        if is_jammed || moving.fills_window() || self.parking.is_full() {
            return 0;
        }
        MESSAGES_MAX - moving.messages
    }

    pub(crate) fn add(&mut self, message: Message) {
        let entry = Entry {
            follows_topic: self.has_one_order && message.publication.retain,
            state: self
                .inherited
                .remove(&message.offset)
                .map_or(State::Waiting, State::Failed),
            message: Arc::new(message),
            is_open: false,
        };
        if let Err(place) = self.place_of(entry.message.offset)
            && !self.parking.takes(&entry)
        {
            self.bytes += entry.message.size();
            self.has_failures |= entry.retry().is_some();
            self.entries.insert(place, entry);
        }
    }

    fn place_of(&self, offset: u64) -> Result<usize, usize> {
        self.entries
            .binary_search_by_key(&offset, |entry| entry.message.offset)
    }

    /// Parks stuck messages. Returns the parked ones that have to be added again, before any other.
    pub(crate) fn make_room(&mut self, now: Instant) -> Offsets {
        self.stuck = Size::default();
        if self.has_failures {
            self.stuck = self.parking.relieve(&mut self.entries, now);
            self.bytes = self.entries.iter().map(|entry| entry.message.size()).sum();
        }
        self.parking.take_if_due(&self.entries)
    }

    /// The failing message with the lowest offset.
    pub(crate) fn first_failure(&self) -> Option<(&Message, &Retry)> {
        if !self.has_failures {
            return None;
        }
        self.entries
            .iter()
            .find_map(|entry| Some((&*entry.message, entry.retry()?)))
    }

    /// Opens a batch of the messages that wait for no other.
    pub(crate) fn next_batch(&mut self, count_max: usize, now: Instant) -> Option<Batch> {
        let mut messages = Vec::new();
        let mut held = OrderKeys::default();
        let is_short = |retry: &Retry| {
            retry.failure.kind == Kind::Unclear
                && retry.attempts < LAST_ATTEMPTS
                && now < retry.since + SHORT_FAILURE
        };
        for entry in &mut self.entries {
            let is_next = !held.precede(entry);
            let holds_all = self.has_one_order && is_next && entry.retry().is_some_and(is_short);
            if holds_all || messages.len() == count_max.min(self.limit) {
                break;
            }
            if is_next && !entry.is_open && matches!(entry.state, State::Waiting) {
                messages.push(entry.open());
            } else {
                held.add(entry);
            }
        }
        let purpose = Purpose::First;
        (!messages.is_empty()).then_some(Batch { messages, purpose })
    }

    /// Opens a retry that is due, beside so many open ones.
    pub(crate) fn next_retry(&mut self, open: usize, now: Instant, evidence: &Evidence) -> Option<Batch> {
        if !self.has_failures || open >= self.brake.retries_max(now, evidence) {
            return None;
        }
        let place = self.longest_due(now)?;
        let entry = &mut self.entries[place];
        let mut messages = vec![entry.open_again(now, evidence)];
        let retry = entry.retry()?;
        let is_in_doubt =
            retry.others_pass_since.is_none() && matches!(retry.failure.kind, Kind::Doubtful | Kind::Unclear);
        let successors_max = if is_in_doubt {
            SUCCESSORS_IN_DOUBT_MAX
        } else {
            SUCCESSORS_MAX
        };
        if !retry.is_exhausted(now, evidence) {
            return Some(Batch {
                messages,
                purpose: Purpose::Retry,
            });
        }
        if self.brake.permits_overtaking(now) {
            for successor in self.successors(place).into_iter().take(successors_max) {
                messages.push(self.entries[successor].open_again(now, evidence));
            }
        }
        Some(Batch {
            messages,
            purpose: Purpose::LastChance,
        })
    }

    /// The place of the failed message that waits for no other, and has been due longest.
    fn longest_due(&self, now: Instant) -> Option<usize> {
        let last = self
            .entries
            .iter()
            .rposition(|entry| entry.retry().is_some_and(|retry| retry.due <= now) && !entry.is_open)?;
        let mut earlier = OrderKeys::default();
        let mut due = Vec::new();
        for (place, entry) in self.entries.range(..=last).enumerate() {
            if let Some(retry) = entry.retry()
                && retry.due <= now
                && !entry.is_open
                && !earlier.precede(entry)
            {
                due.push((retry.due, place));
            }
            earlier.add(entry);
        }
        due.into_iter().min().map(|(_, place)| place)
    }

    /// The places of the next messages of a failed one's publisher.
    fn successors(&self, first: usize) -> Vec<usize> {
        let publisher = self.entries[first].publisher();
        let mut untried_max = SUCCESSORS_PER_FAILURE;
        let mut others = OrderKeys::default();
        let mut places = Vec::new();
        for (place, entry) in self
            .entries
            .iter()
            .enumerate()
            .filter(|(place, _)| *place != first)
        {
            if entry.publisher() != publisher {
                others.add(entry);
                continue;
            }
            if untried_max == 0 || entry.is_open || others.precede(entry) {
                break;
            }
            match entry.state {
                State::Failed(_) => untried_max += SUCCESSORS_PER_FAILURE,
                State::Waiting => untried_max -= 1,
                _ => continue,
            }
            places.push(place);
        }
        places
    }
}

impl Entry {
    fn retry(&self) -> Option<&Retry> {
        match &self.state {
            State::Failed(retry) => Some(retry),
            _ => None,
        }
    }

    fn publisher(&self) -> u32 {
        self.message.record.publisher_key
    }

    fn open(&mut self) -> Arc<Message> {
        self.is_open = true;
        Arc::clone(&self.message)
    }

    fn open_again(&mut self, now: Instant, evidence: &Evidence) -> Arc<Message> {
        if let State::Failed(retry) = &mut self.state {
            retry.begin(now, evidence);
        }
        self.open()
    }
}

impl OrderKeys {
    fn add(&mut self, entry: &Entry) {
        self.0.insert(entry.publisher());
        if entry.follows_topic {
            self.0.insert(entry.message.record.topic_key);
        }
    }

    /// Whether a later message has to stay behind one of these.
    fn precede(&self, entry: &Entry) -> bool {
        !self.0.is_empty()
            && (self.0.contains(&entry.publisher())
                || entry.follows_topic && self.0.contains(&entry.message.record.topic_key))
    }
}

impl Size {
    fn add(&mut self, entry: &Entry) {
        self.messages += 1;
        self.bytes += entry.message.size();
    }

    fn fills_window(self) -> bool {
        self.messages >= MESSAGES_MAX || self.bytes >= BYTES_MAX && self.messages >= 2
    }
}
