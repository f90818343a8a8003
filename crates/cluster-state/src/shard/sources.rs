//! Deduplication of messages from other shards' outboxes: a message that is sent twice is applied
//! once.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{RewindSource, ShardResponse, SourceRecord};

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
}

#[derive(Default, Debug)]
/// The last message applied from one source.
struct Applied {
    number: u64,
    appended: bool,
    retained: bool,
    shares: BTreeSet<String>,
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
        self.sources.0.get(&source).map_or(0, |applied| applied.number)
    }

    pub(super) fn rewind_source(&mut self, command: &RewindSource) -> ShardResponse {
        let applied = self.sources.0.get_mut(&command.source_shard);
        if let Some(applied) = applied.filter(|applied| applied.number > command.number) {
            *applied = Applied {
                number: command.number,
                appended: true,
                retained: true,
                shares: BTreeSet::new(),
            };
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
        if number != applied.number {
            return number < applied.number;
        }
        match command {
            SourceCommand::Append => applied.appended,
            SourceCommand::Retain => applied.retained,
            SourceCommand::Share(filter) => applied.shares.contains(filter),
        }
    }

    /// Records a command that is being applied.
    pub(crate) fn note(&mut self, source: Option<u32>, number: u64, command: SourceCommand<'_>) {
        let Some(source) = source else { return };
        let applied = self.0.entry(source).or_default();
        if number > applied.number {
            *applied = Applied {
                number,
                ..Applied::default()
            };
        }
        match command {
            SourceCommand::Append => applied.appended = true,
            SourceCommand::Retain => applied.retained = true,
            SourceCommand::Share(filter) => drop(applied.shares.insert(filter.to_owned())),
        }
    }

    pub(crate) fn encode(&self) -> Vec<SourceRecord> {
        let record = |(source, applied): (&u32, &Applied)| SourceRecord {
            source_shard: *source,
            number: applied.number,
            appended: applied.appended,
            retained: applied.retained,
            share_filters: applied.shares.iter().cloned().collect(),
        };
        self.0.iter().map(record).collect()
    }

    pub(crate) fn restore(records: Vec<SourceRecord>) -> Self {
        let applied = |record: SourceRecord| Applied {
            number: record.number,
            appended: record.appended,
            retained: record.retained,
            shares: record.share_filters.into_iter().collect(),
        };
        Self(
            records
                .into_iter()
                .map(|record| (record.source_shard, applied(record)))
                .collect(),
        )
    }
}
