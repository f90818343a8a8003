//! Deduplication of messages from other shards' outboxes: a message that is sent twice is applied
//! once.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{RewindSource, ShardResponse, SharedNumbers, SourceRecord};

use super::{ShardState, answer};

/// The `source_number` of the commands for a message with this number in its outbox.
pub fn source_number(outbox_number: u64) -> u64 {
    outbox_number << 16
}

/// A command that results from a message of another shard's outbox. One message may result in
/// several commands, and each is applied once.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SourceCommand<'a> {
    /// Append to the queues of all plain subscriptions.
    Append,
    /// Store as the retained message.
    Retain,
    /// Append to the queue of the selected member of this shared subscription. Selecting another
    /// member does not deliver the message again.
    Share(&'a str),
    /// The same, with the lowest number that the source may still repeat. These commands may arrive
    /// out of order.
    ShareFrom(&'a str, u64),
}

/// The last message applied from one source.
#[derive(Default, Debug)]
struct Applied {
    number: u64,
    appended: bool,
    retained: bool,
    shares: BTreeSet<String>,
    window: Window,
}

impl Applied {
    /// Turns to another message, of which no command is applied yet.
    fn begin(&mut self, number: u64) {
        self.number = number;
        self.appended = false;
        self.retained = false;
        self.shares.clear();
    }
}

/// The `ShareFrom` commands applied from one source.
#[derive(Default, Debug)]
struct Window {
    /// All below this number are done.
    floor: u64,
    /// The numbers from `floor` on, for each shared subscription.
    numbers: BTreeMap<String, BTreeSet<u64>>,
}

impl Window {
    fn has(&self, filter: &str, number: u64) -> bool {
        number < self.floor
            || self
                .numbers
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

    fn last(&self) -> u64 {
        let last = self.numbers.values().filter_map(BTreeSet::last);
        last.copied().fold(self.floor.saturating_sub(1), u64::max)
    }

    fn rewind(&mut self, last: u64) {
        self.floor = self.floor.min(last.saturating_add(1));
        self.numbers.retain(|_, numbers| {
            numbers.retain(|number| *number <= last);
            !numbers.is_empty()
        });
    }
}

#[derive(Default, Debug)]
pub(crate) struct Sources(BTreeMap<u32, Applied>);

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
    /// Whether a command was applied before. Sources send in ascending order.
    pub(crate) fn has(&self, source: Option<u32>, number: u64, command: SourceCommand<'_>) -> bool {
        let Some(applied) = source.and_then(|source| self.0.get(&source)) else {
            return false;
        };
        match command {
            SourceCommand::ShareFrom(filter, _) => applied.window.has(filter, number),
            _ if number != applied.number => number < applied.number,
            SourceCommand::Append => applied.appended,
            SourceCommand::Retain => applied.retained,
            SourceCommand::Share(filter) => applied.shares.contains(filter),
        }
    }

    /// Records a command that is being applied.
    pub(crate) fn note(&mut self, source: Option<u32>, number: u64, command: SourceCommand<'_>) {
        let Some(source) = source else { return };
        let applied = self.0.entry(source).or_default();
        if number > applied.number && !matches!(command, SourceCommand::ShareFrom(..)) {
            applied.begin(number);
        }
        match command {
            SourceCommand::Append => applied.appended = true,
            SourceCommand::Retain => applied.retained = true,
            SourceCommand::Share(filter) => drop(applied.shares.insert(filter.to_owned())),
            SourceCommand::ShareFrom(filter, floor) => applied.window.note(filter, number, floor),
        }
    }

    pub(crate) fn encode(&self) -> Vec<SourceRecord> {
        let shared = |(filter, numbers): (&String, &BTreeSet<u64>)| SharedNumbers {
            share_filter: filter.clone(),
            numbers: numbers.iter().copied().collect(),
        };
        let record = |(source, applied): (&u32, &Applied)| SourceRecord {
            source_shard: *source,
            number: applied.number,
            appended: applied.appended,
            retained: applied.retained,
            share_filters: applied.shares.iter().cloned().collect(),
            floor: applied.window.floor,
            shared: applied.window.numbers.iter().map(shared).collect(),
        };
        self.0.iter().map(record).collect()
    }

    pub(crate) fn restore(records: Vec<SourceRecord>) -> Self {
        let shared = |shared: SharedNumbers| (shared.share_filter, shared.numbers.into_iter().collect());
        let applied = |record: SourceRecord| Applied {
            number: record.number,
            appended: record.appended,
            retained: record.retained,
            shares: record.share_filters.into_iter().collect(),
            window: Window {
                floor: record.floor,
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
