//! The unfinished messages of one partition: which are sent next, and what their results mean.
//!
//! A doubtful answer, such as "not authorized", may be about the message or about the
//! configuration. The message is rejected only if it fails, another one passes, and it fails again.

use std::collections::VecDeque;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};

use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::probe::{Likeness, Search, Suspects};

#[cfg(test)]
mod tests;

const MESSAGES_MAX: usize = 4096;
/// Size from which a window takes no further messages.
const BYTES_MAX: usize = 1 << 20;
/// Rejections in a row after which further ones are doubtful. The target has probably changed, and
/// the dead letters have room for only 10,000.
const REJECTIONS_MAX: usize = 1000;
/// Failures of a doubted message after which a later one of its publisher may go first.
const FAILURES_BEFORE_OVERTAKING: u8 = 3;
const BAD_TOPICS_MAX: usize = 1024;

/// The order of attempts among all lanes. Attempts are numbered when they begin.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Evidence {
    /// The last attempt that had delivered a message when this one began.
    pub(crate) passed: u64,
    /// The last attempt that had begun when this one ended.
    pub(crate) begun: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Debug)]
struct Doubt {
    failures: u8,
    /// Failures that followed a success of another message.
    strikes: u8,
    /// `Evidence.begun` of the last failure.
    failed_after: u64,
    /// It has to be sent alone, since its failure would hit its neighbours.
    is_alone: bool,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum State {
    Waiting,
    Doubted(Doubt),
    /// Delivered before a doubted message of its publisher. If that passes after all, this one is
    /// sent again, so that the target ends in the right order.
    Ahead,
}

struct Entry {
    message: Arc<Message>,
    state: State,
}

/// The messages that have left the window, and the failure that keeps others in it.
#[derive(Default)]
pub(crate) struct Settled {
    pub(crate) delivered: Vec<u64>,
    pub(crate) expired: Vec<u64>,
    pub(crate) rejected: Vec<(Arc<Message>, Arc<Failure>)>,
    pub(crate) failure: Option<Arc<Failure>>,
}

/// The earlier messages of a publisher, during a pass over the window.
#[derive(Clone, Copy, Default)]
struct Earlier {
    is_waiting: bool,
    is_doubted: bool,
    was_delivered: bool,
}

pub(crate) struct Window {
    /// Sorted by offset.
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Most messages in the next batch. Failures lower it, and successes raise it.
    limit: usize,
    /// The next batch has messages without a doubt.
    is_probing: bool,
    judge: Judge,
}

/// Decides which failures are the fault of their message.
#[derive(Default)]
struct Judge {
    rejections_in_a_row: usize,
    /// Keys of topics with a rejected doubtful message. Their next ones need no further evidence.
    bad_topics: HashSet<u32>,
}

impl Window {
    pub(crate) fn new() -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            limit: MESSAGES_MAX,
            is_probing: false,
            judge: Judge::default(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of further messages that it takes.
    pub(crate) fn room(&self) -> usize {
        // Even the largest message leaves room for another, which may show that it is at fault.
        if self.bytes >= BYTES_MAX && self.entries.len() >= 2 {
            return 0;
        }
        MESSAGES_MAX.saturating_sub(self.entries.len())
    }

    pub(crate) fn add(&mut self, message: Message) {
        let offset = |entry: &Entry| entry.message.offset;
        if let Err(place) = self.entries.binary_search_by_key(&message.offset, offset) {
            self.bytes += message.size();
            let message = Arc::new(message);
            let state = State::Waiting;
            self.entries.insert(place, Entry { message, state });
        }
    }

    /// Removes the messages that have expired.
    pub(crate) fn expire(&mut self, now_ms: u64) -> Settled {
        let mut settled = Settled::default();
        self.entries.retain(|entry| {
            let is_over = entry.state != State::Ahead && entry.message.has_expired(now_ms);
            if is_over {
                self.bytes -= entry.message.size();
                settled.expired.push(entry.message.offset);
            }
            !is_over
        });
        if !settled.expired.is_empty() {
            self.apply(&[], &[], Evidence::default(), &mut settled);
        }
        settled
    }

    /// The messages to send next. Doubted ones and the others take turns.
    pub(crate) fn next_batch(&self, count_max: usize) -> Vec<Arc<Message>> {
        let count_max = count_max.min(self.limit);
        let messages = |entries: Vec<&Entry>| {
            entries
                .into_iter()
                .map(|entry| Arc::clone(&entry.message))
                .collect()
        };
        let mut doubted: Vec<&Entry> = self
            .entries
            .iter()
            .filter(|entry| entry.doubt().is_some())
            .collect();
        if doubted.is_empty() || self.is_probing {
            let others = self.others(&doubted, count_max);
            if !others.is_empty() {
                return messages(others);
            }
        }
        let is_alone = doubted
            .iter()
            .any(|entry| entry.doubt().is_some_and(|doubt| doubt.is_alone));
        doubted.truncate(if is_alone { 1 } else { count_max });
        messages(doubted)
    }

    /// The messages of publishers without a doubted one. If there are none, one message that shows
    /// whether the target takes anything.
    fn others(&self, doubted: &[&Entry], count_max: usize) -> Vec<&Entry> {
        let waiting = || self.entries.iter().filter(|entry| entry.state == State::Waiting);
        let publishers: HashSet<u32> = doubted.iter().map(|entry| entry.publisher()).collect();
        let free = waiting().filter(|entry| !publishers.contains(&entry.publisher()));
        let free: Vec<&Entry> = free.take(count_max).collect();
        let is_lasting = |doubt: Doubt| doubt.failures >= FAILURES_BEFORE_OVERTAKING;
        if !free.is_empty() || !doubted.iter().any(|entry| entry.doubt().is_some_and(is_lasting)) {
            return free;
        }
        let suspects = Suspects {
            topics: doubted.iter().map(|entry| entry.topic()).collect(),
            clients: doubted.iter().map(|entry| entry.client().to_owned()).collect(),
        };
        let likeness = |entry: &&Entry| suspects.likeness(&entry.message);
        let best = waiting().min_by_key(likeness);
        if best.is_some_and(|best| likeness(&best) != Likeness::SameTopic) {
            return Vec::from_iter(best);
        }
        let delivered = self.entries.iter().rfind(|entry| entry.state == State::Ahead);
        Vec::from_iter(delivered.or(best))
    }

    /// Takes in the outcomes of a batch.
    pub(crate) fn settle(
        &mut self,
        batch: &[Arc<Message>],
        outcomes: &[Outcome],
        evidence: Evidence,
    ) -> Settled {
        let mut settled = Settled::default();
        if outcomes.iter().all(|outcome| matches!(outcome, Outcome::Untried)) {
            return settled;
        }
        let first = batch.first().map(|message| message.offset);
        let is_doubted = |entry: &Entry| entry.doubt().is_some() && Some(entry.message.offset) == first;
        self.is_probing = !self.has_doubts() || self.entries.iter().any(is_doubted);
        self.apply(batch, outcomes, evidence, &mut settled);
        self.limit = self.next_limit(outcomes, settled.failure.as_deref());
        settled
    }

    /// The size of the next batch: one after a failure of the target, half after a failure that
    /// several messages share, and half as much again after a success.
    fn next_limit(&self, outcomes: &[Outcome], failure: Option<&Failure>) -> usize {
        let kind = failure.map(|failure| failure.kind);
        let shared = count(outcomes, Kind::Split);
        if matches!(
            kind,
            Some(Kind::Retry | Kind::Blocked | Kind::Gone | Kind::Dropped)
        ) {
            1
        } else if shared > 0 {
            (shared / 2).max(1)
        } else if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Done)) {
            (self.limit + self.limit / 2 + 1).min(MESSAGES_MAX)
        } else {
            self.limit
        }
    }

    /// Whether a message waits for evidence.
    pub(crate) fn has_doubts(&self) -> bool {
        self.entries.iter().any(|entry| entry.doubt().is_some())
    }

    /// The place to look for evidence, if the window is full and has brought none against the first
    /// message of this batch. `passed` is as in `Evidence`.
    pub(crate) fn search_for(&self, batch: &[Arc<Message>], passed: u64) -> Option<Search> {
        if self.room() > 0 {
            return None;
        }
        let first = batch.first()?;
        let entry = self
            .entries
            .iter()
            .find(|entry| entry.message.offset == first.offset)?;
        let doubt = entry.doubt()?;
        if doubt.failures <= FAILURES_BEFORE_OVERTAKING || passed > doubt.failed_after {
            return None;
        }
        Some(Search {
            from: self.entries.back()?.message.offset + 1,
            suspects: Suspects {
                topics: self.entries.iter().map(Entry::topic).collect(),
                clients: HashSet::from_iter([entry.client().to_owned()]),
            },
        })
    }

    fn apply(
        &mut self,
        batch: &[Arc<Message>],
        outcomes: &[Outcome],
        evidence: Evidence,
        settled: &mut Settled,
    ) {
        let is_drop_shared = count(outcomes, Kind::Dropped) > 1;
        let is_smooth = !self.entries.iter().any(|entry| entry.state != State::Waiting)
            && outcomes.iter().all(|outcome| matches!(outcome, Outcome::Done));
        let mut results = batch
            .iter()
            .map(|message| message.offset)
            .zip(outcomes)
            .peekable();
        let mut publishers: HashMap<u32, Earlier> = HashMap::default();
        self.entries.retain_mut(|entry| {
            let offset = entry.message.offset;
            let outcome = results
                .next_if(|(sent, _)| *sent == offset)
                .map(|(_, outcome)| outcome);
            if is_smooth && results.peek().is_none() && outcome.is_none() {
                return true;
            }
            let earlier = publishers.entry(entry.publisher()).or_default();
            let next = match outcome {
                Some(Outcome::Done) => {
                    self.judge.pass(entry);
                    earlier.after_delivery()
                }
                Some(Outcome::Failed(failure)) => {
                    let next = self.judge.fail(entry, failure.kind, is_drop_shared, evidence);
                    settled.note(&entry.message, failure, next);
                    next
                }
                _ if entry.state == State::Ahead => earlier.after_overtaking(),
                _ => Some(entry.state),
            };
            if let Some(state) = next {
                entry.state = state;
                earlier.note(state);
                return true;
            }
            if !matches!(outcome, Some(Outcome::Failed(_))) {
                settled.delivered.push(offset);
            }
            self.bytes -= entry.message.size();
            false
        });
    }
}

fn count(outcomes: &[Outcome], kind: Kind) -> usize {
    let failures = outcomes.iter().filter_map(Outcome::failure);
    failures.filter(|failure| failure.kind == kind).count()
}

impl Entry {
    fn doubt(&self) -> Option<Doubt> {
        match self.state {
            State::Doubted(doubt) => Some(doubt),
            _ => None,
        }
    }

    fn publisher(&self) -> u32 {
        self.message.record.publisher_key
    }

    fn client(&self) -> &str {
        &self.message.publication.publisher
    }

    fn topic(&self) -> u32 {
        self.message.record.topic_key
    }
}

impl Settled {
    /// Records a failure. `next` is the message's new state, or `None` if it is rejected.
    fn note(&mut self, message: &Arc<Message>, failure: &Arc<Failure>, next: Option<State>) {
        let weight = |failure: &Failure| match failure.kind {
            Kind::Split => 0,
            Kind::Rejected | Kind::Doubtful => 1,
            Kind::Retry | Kind::Dropped => 2 + u8::from(failure.retry_after.is_some()),
            Kind::Blocked => 4,
            Kind::Gone => 5,
        };
        if next.is_none() {
            self.rejected.push((Arc::clone(message), Arc::clone(failure)));
        } else if self
            .failure
            .as_ref()
            .is_none_or(|known| weight(failure) > weight(known))
        {
            self.failure = Some(Arc::clone(failure));
        }
    }
}

impl Earlier {
    fn note(&mut self, state: State) {
        self.is_waiting |= state == State::Waiting;
        self.is_doubted |= matches!(state, State::Doubted(_));
    }

    /// The state of a message that was delivered just now. `None`: it is finished.
    fn after_delivery(&mut self) -> Option<State> {
        self.was_delivered = true;
        if self.is_waiting {
            return Some(State::Waiting);
        }
        self.is_doubted.then_some(State::Ahead)
    }

    /// The state of a message that was delivered ahead in an earlier batch.
    fn after_overtaking(&self) -> Option<State> {
        if self.is_waiting || self.was_delivered {
            return Some(State::Waiting);
        }
        self.is_doubted.then_some(State::Ahead)
    }
}

impl Judge {
    fn pass(&mut self, entry: &Entry) {
        self.rejections_in_a_row = 0;
        if !self.bad_topics.is_empty() {
            self.bad_topics.remove(&entry.topic());
        }
    }

    /// The state of a message after a failure. `None`: it is rejected.
    fn fail(&mut self, entry: &Entry, kind: Kind, is_drop_shared: bool, evidence: Evidence) -> Option<State> {
        let is_trusted = self.rejections_in_a_row < REJECTIONS_MAX;
        let is_known =
            kind == Kind::Rejected || kind == Kind::Doubtful && self.bad_topics.contains(&entry.topic());
        let strikes_max = match kind {
            _ if is_known && is_trusted => 0,
            Kind::Rejected | Kind::Doubtful => 1,
            // Connections also break for no reason.
            Kind::Dropped if !is_drop_shared => 2,
            _ => {
                let Some(mut doubt) = entry.doubt() else {
                    return Some(State::Waiting);
                };
                doubt.is_alone |= matches!(kind, Kind::Split | Kind::Dropped);
                return Some(State::Doubted(doubt));
            }
        };
        let before = entry.doubt().unwrap_or_default();
        let doubt = Doubt {
            failures: before.failures.saturating_add(1),
            strikes: before.strikes + u8::from(before.failures > 0 && evidence.passed > before.failed_after),
            failed_after: evidence.begun,
            is_alone: before.is_alone || kind == Kind::Dropped,
        };
        if doubt.strikes < strikes_max {
            return Some(State::Doubted(doubt));
        }
        // A denied topic needs its proof only once for many messages.
        let is_proven = strikes_max > 0 && kind == Kind::Doubtful;
        self.rejections_in_a_row = if is_proven {
            0
        } else {
            self.rejections_in_a_row + 1
        };
        if kind == Kind::Doubtful {
            if self.bad_topics.len() == BAD_TOPICS_MAX {
                self.bad_topics.clear();
            }
            self.bad_topics.insert(entry.topic());
        }
        None
    }
}
