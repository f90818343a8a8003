//! Deduplication of messages from other shards: a message that is sent twice is applied once.
//!
//! A *source* shard sends numbered messages from its outbox, and repeats the unconfirmed ones after
//! a failure. What this shard must remember depends on the order in which they can arrive:
//!
//! - In order: the last number is enough. After 7, a 6 is a repetition.
//! - Out of order: the command has a *floor*, below which the source repeats nothing. The *window*
//!   holds each applied number from there on. With floor 5 and window {5, 7}, a 6 is new.
//! - Past a message that is stuck: the floor cannot rise. The command then has *gaps*, ranges that
//!   have left the outbox. They replace single numbers, which keeps the window small.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use cluster_proto::{OutboxGaps, RewindSource, ShardResponse, SharedNumbers, SourceRecord};

use super::{OUTBOX_BATCH_MAX, ShardState, answer};
use crate::Offsets;

/// The window's key for appends to non-shared subscriptions. No shared subscription or stream has
/// it.
const PLAIN: &str = "";
/// The window's key for commands that store a retained message.
const RETAINED: &str = "#";

/// The `source_number` of the commands for a message with this number in its outbox.
pub fn source_number(outbox_number: u64) -> u64 {
    outbox_number << 16
}

/// A command that results from a message of another shard's outbox. One message may result in
/// several commands, and each is applied once.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SourceCommand<'a> {
    /// Append to the queues of all non-shared subscriptions.
    Append,
    /// Like `Append`, but out of order, with the floor. A repetition may have either form.
    AppendFrom(u64),
    /// Store as the retained message.
    Retain,
    /// Append to the queue of the selected member of this shared subscription. Selecting another
    /// member does not deliver the message again.
    Share(&'a str),
    /// Like `Share`, but out of order, with the floor.
    ShareFrom(&'a str, u64),
}

impl<'a> SourceCommand<'a> {
    fn name_in_window(self) -> &'a str {
        match self {
            Self::Append | Self::AppendFrom(_) => PLAIN,
            Self::Retain => RETAINED,
            Self::Share(name) | Self::ShareFrom(name, _) => name,
        }
    }
}

/// The commands that were applied from one source.
#[derive(Default, Debug)]
struct SourceProgress {
    /// The last message in order. The next three fields say which of its commands are applied.
    number: u64,
    appended: bool,
    retained: bool,
    shares: BTreeSet<String>,
    window: AppliedCommands,
}

impl SourceProgress {
    /// Turns to another message, of which no command is applied yet.
    fn begin(&mut self, number: u64) {
        self.number = number;
        self.appended = false;
        self.retained = false;
        self.shares.clear();
    }

    fn has_appended(&self, number: u64) -> bool {
        number < self.number
            || (number == self.number && self.appended)
            || self.window.contains(PLAIN, number)
    }

    /// Records a command that may be out of order. `Append` ignores the floor, so `number` has to
    /// cover the plain appends that leave the window.
    fn note_in_window(&mut self, name: &str, number: u64, floor: u64) {
        if let Some(plain) = self.window.numbers.get(PLAIN)
            && let Some(&done) = plain.range(..floor).next_back()
            && done >= self.number
        {
            self.begin(done);
            self.appended = true;
        }
        self.window.note(name, number, floor);
    }
}

/// The applied commands of one source that may arrive out of order.
#[derive(Default, Debug)]
struct AppliedCommands {
    /// The number below which every command counts as applied.
    floor: u64,
    /// The numbers from `floor` on, by `SourceCommand::name_in_window`.
    numbers: BTreeMap<String, BTreeSet<u64>>,
    /// The numbers that have left the source's outbox. Empty until a command has reported gaps.
    done: Offsets,
}

impl AppliedCommands {
    fn has(&self, filter: &str, number: u64) -> bool {
        number < self.floor || self.contains(filter, number)
    }

    fn contains(&self, filter: &str, number: u64) -> bool {
        self.numbers
            .get(filter)
            .is_some_and(|numbers| numbers.contains(&number))
    }

    fn note(&mut self, filter: &str, number: u64, floor: u64) {
        match self.numbers.get_mut(filter) {
            Some(numbers) => drop(numbers.insert(number)),
            None => drop(self.numbers.insert(filter.to_owned(), BTreeSet::from([number]))),
        }
        self.floor = self.floor.max(floor);
        self.numbers.retain(|_, numbers| {
            while numbers.first().is_some_and(|first| *first < self.floor) {
                numbers.pop_first();
            }
            !numbers.is_empty()
        });
    }

    /// Replaces the single numbers of messages that have left the outbox by their range.
    fn note_done(&mut self, done: Range<u64>) {
        if self.done.insert(done.clone()) > 0 {
            self.numbers.retain(|_, numbers| {
                numbers.extract_if(done.clone(), |_| true).for_each(drop);
                !numbers.is_empty()
            });
        }
    }

    fn last(&self) -> u64 {
        let last = self.numbers.values().filter_map(BTreeSet::last);
        last.copied().fold(self.floor.saturating_sub(1), u64::max)
    }

    fn rewind(&mut self, last: u64) {
        self.floor = self.floor.min(last.saturating_add(1));
        self.done.remove(last.saturating_add(1)..u64::MAX);
        self.numbers.retain(|_, numbers| {
            numbers.retain(|number| *number <= last);
            !numbers.is_empty()
        });
    }
}

#[derive(Default, Debug)]
pub(crate) struct Sources(BTreeMap<u32, SourceProgress>);

impl ShardState {
    /// The [`source_number`] of the last message that this shard's outbox has taken. 0: none.
    pub fn last_source_number(&self) -> u64 {
        source_number(self.outbox.next_number() - 1)
    }

    /// The [`source_number`] of the last message applied from a shard's outbox. 0: none.
    pub fn last_applied_from(&self, source: u32) -> u64 {
        self.sources
            .0
            .get(&source)
            .map_or(0, |applied| applied.number.max(applied.window.last()))
    }

    /// Forgets the numbers that a source has lost in a disaster recovery, and will use again.
    pub(super) fn rewind_source(&mut self, command: &RewindSource) -> ShardResponse {
        if let Some(applied) = self.sources.0.get_mut(&command.source_shard) {
            applied.window.rewind(command.number);
            if applied.number > command.number {
                applied.begin(command.number);
                applied.appended = true;
                applied.retained = true;
            }
        }
        answer::done()
    }
}

impl Sources {
    /// Whether a command was applied before. One without a floor or gaps arrives after all lower
    /// numbers.
    pub(crate) fn has(&self, source: Option<u32>, number: u64, command: SourceCommand<'_>) -> bool {
        let Some(applied) = source.and_then(|source| self.0.get(&source)) else {
            return false;
        };
        match command {
            _ if applied.window.done.contains(number) => true,
            SourceCommand::Retain if applied.window.contains(RETAINED, number) => true,
            SourceCommand::ShareFrom(filter, _) => applied.window.has(filter, number),
            SourceCommand::AppendFrom(_) => number < applied.window.floor || applied.has_appended(number),
            SourceCommand::Append => applied.has_appended(number),
            _ if number != applied.number => number < applied.number,
            SourceCommand::Retain => applied.retained,
            SourceCommand::Share(filter) => applied.shares.contains(filter),
        }
    }

    /// Records a command that is being applied.
    pub(crate) fn note(
        &mut self,
        source: Option<u32>,
        number: u64,
        gaps: Option<&OutboxGaps>,
        command: SourceCommand<'_>,
    ) {
        let Some(source) = source else { return };
        let applied = self.0.entry(source).or_default();
        if let Some(gaps) = gaps {
            let floor = source_number(gaps.oldest);
            applied.window.note_done(0..floor);
            applied
                .window
                .note_done(source_number(gaps.done_from)..source_number(gaps.done_until));
            return applied.note_in_window(command.name_in_window(), number, floor);
        }
        if !applied.window.done.is_empty() {
            // A message without gaps is in the outbox's oldest batch, so all earlier batches are
            // done.
            let batch = source_number(OUTBOX_BATCH_MAX as u64);
            applied.window.note_done(0..number.saturating_sub(batch));
        }
        let has_floor = matches!(
            command,
            SourceCommand::AppendFrom(_) | SourceCommand::ShareFrom(..)
        );
        if number > applied.number && !has_floor {
            applied.begin(number);
        }
        match command {
            SourceCommand::Append => applied.appended = true,
            SourceCommand::Retain => applied.retained = true,
            SourceCommand::Share(filter) => drop(applied.shares.insert(filter.to_owned())),
            SourceCommand::ShareFrom(filter, floor) => applied.note_in_window(filter, number, floor),
            SourceCommand::AppendFrom(floor) => applied.note_in_window(PLAIN, number, floor),
        }
    }

    pub(crate) fn encode(&self) -> Vec<SourceRecord> {
        let shared = |(filter, numbers): (&String, &BTreeSet<u64>)| SharedNumbers {
            share_filter: filter.clone(),
            numbers: numbers.iter().copied().collect(),
        };
        let record = |(source, applied): (&u32, &SourceProgress)| SourceRecord {
            source_shard: *source,
            number: applied.number,
            appended: applied.appended,
            retained: applied.retained,
            share_filters: applied.shares.iter().cloned().collect(),
            floor: applied.window.floor,
            done: applied.window.done.encode(),
            shared: applied.window.numbers.iter().map(shared).collect(),
        };
        self.0.iter().map(record).collect()
    }

    pub(crate) fn restore(records: Vec<SourceRecord>) -> Self {
        let shared = |shared: SharedNumbers| (shared.share_filter, shared.numbers.into_iter().collect());
        let applied = |record: SourceRecord| SourceProgress {
            number: record.number,
            appended: record.appended,
            retained: record.retained,
            shares: record.share_filters.into_iter().collect(),
            window: AppliedCommands {
                floor: record.floor,
                done: Offsets::decode(&record.done),
                numbers: record.shared.into_iter().map(shared).collect(),
            },
        };
        Self(
            records
                .into_iter()
                .map(|record| (record.source_shard, applied(record)))
                .collect(),
        )
    }
}
