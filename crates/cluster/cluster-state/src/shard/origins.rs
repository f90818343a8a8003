//! Deduplication of log entries. A node proposes an entry again if its outcome is unknown. If the
//! entry was applied before, it changes nothing and gets equivalent answers.
//!
//! An entry's *origin* is its proposing node, a series, and a sequence number that starts at 1. A
//! node begins a higher series when it restarts or abandons entries.
//!
//! The entries of a series are applied once, in order and without gaps. After entry 5, another 5 is
//! `Repeated`, 6 is `New`, and 7 is a `Gap`.

use std::collections::BTreeMap;

use cluster_proto::{
    AnswerKind, AnswerRecord, Connected, Origin, OriginRecord, Returned, ShardResponse, rejected::Reason,
    shard_command::Command, shard_response::Response,
};

use super::connect::connected;
use super::{ApplyContext, ShardState, answer};

/// Number of nodes to remember, far more than a cluster has. The next entry of a forgotten node
/// would be taken for a gap.
const NODES_MAX: usize = 512;
/// The number of nodes to remember before cluster protocol 4 (`allows_many_nodes`). All replicas
/// must forget the same nodes.
const FEW_NODES_MAX: usize = 64;
/// Number of recent entries of a node whose answers are kept. A node never has more in flight.
const ANSWERED_MAX: u64 = 4;

/// The last entry applied from one node, and recent answers.
#[derive(Debug)]
struct NodeProgress {
    node: u64,
    series: u64,
    sequence: u64,
    /// Answers by sequence and position of the command. *Plain* successes, whose details need not
    /// be repeated, are omitted.
    answers: BTreeMap<(u64, u32), ShardResponse>,
}

/// The position of an entry relative to the last one applied from its node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryKind {
    /// The entry follows the last one, or has no origin.
    New,
    /// The entry was applied before.
    Repeated,
    /// An earlier entry is missing, or the node has started a later series. The commands must not
    /// be applied.
    Gap,
}

/// The entry that is being applied.
#[derive(Clone, Copy, Default, Debug)]
enum CurrentEntry {
    /// The entry has no origin, or `begin_entry` was not called.
    #[default]
    WithoutOrigin,
    /// The entry is new. Its answers are kept with the last item of `Origins::nodes`.
    New,
    /// The entry with this sequence was applied before. Its node is the last item of
    /// `Origins::nodes`.
    Repeated(u64),
}

#[derive(Default, Debug)]
pub(crate) struct Origins {
    /// The progress of each node. The node with the most recent entry is last.
    nodes: Vec<NodeProgress>,
    entry: CurrentEntry,
}

impl Origins {
    /// Begins an entry and classifies it.
    fn begin(&mut self, origin: Option<&Origin>) -> EntryKind {
        self.entry = CurrentEntry::WithoutOrigin;
        let Some(origin) = origin else {
            return EntryKind::New;
        };
        let place = self.nodes.iter().position(|applied| applied.node == origin.node);
        if self.is_gap(place, origin) {
            return EntryKind::Gap;
        }
        let nodes_max = if origin.allows_many_nodes || self.nodes.len() > FEW_NODES_MAX {
            NODES_MAX
        } else {
            FEW_NODES_MAX
        };
        let known = place.map(|place| self.nodes.remove(place));
        let same_series = known.filter(|applied| applied.series == origin.series);
        let repeated = same_series
            .as_ref()
            .is_some_and(|applied| origin.sequence <= applied.sequence);
        let mut applied = same_series.unwrap_or_else(|| NodeProgress::new(origin));
        let kind = if repeated {
            self.entry = CurrentEntry::Repeated(origin.sequence);
            EntryKind::Repeated
        } else {
            self.entry = CurrentEntry::New;
            applied.sequence = origin.sequence;
            let oldest = (origin.sequence.saturating_sub(ANSWERED_MAX - 1), 0);
            applied.answers.extract_if(..oldest, |_, _| true).for_each(drop);
            EntryKind::New
        };
        self.nodes.push(applied);
        if self.nodes.len() > nodes_max {
            self.nodes.remove(0);
        }
        kind
    }

    fn is_gap(&self, place: Option<usize>, origin: &Origin) -> bool {
        let known = place.and_then(|place| self.nodes.get(place));
        match known {
            Some(known) if known.series > origin.series => true,
            Some(known) if known.series == origin.series => origin.sequence > known.sequence + 1,
            _ => origin.sequence != 1,
        }
    }

    fn answer(&self, sequence: u64, command: u32) -> Option<&ShardResponse> {
        self.nodes.last()?.answers.get(&(sequence, command))
    }

    /// Whether the answers of an entry were discarded, because nobody waits for them any more.
    fn is_old(&self, sequence: u64) -> bool {
        self.nodes
            .last()
            .is_none_or(|applied| sequence.saturating_add(ANSWERED_MAX) <= applied.sequence)
    }

    /// Keeps the answer to a command of a new entry, in case the entry is repeated.
    pub(super) fn note(&mut self, command: u32, response: &ShardResponse, repeats_count: bool) {
        let (CurrentEntry::New, Some(applied)) = (self.entry, self.nodes.last_mut()) else {
            return;
        };
        if let Some(kept) = repeatable_answer(response, repeats_count) {
            applied.answers.insert((applied.sequence, command), kept);
        }
    }

    pub(super) fn encode(&self) -> Vec<OriginRecord> {
        self.nodes.iter().map(NodeProgress::encode).collect()
    }

    pub(super) fn restore(records: Vec<OriginRecord>) -> Self {
        let nodes = records.into_iter().map(NodeProgress::restore).collect();
        Self {
            nodes,
            entry: CurrentEntry::WithoutOrigin,
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let mut nodes: Vec<u64> = self.nodes.iter().map(|applied| applied.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        if nodes.len() != self.nodes.len() || nodes.len() > NODES_MAX {
            return Err(format!("origins of {} nodes", self.nodes.len()));
        }
        for applied in &self.nodes {
            let mut sequences = applied.answers.keys().map(|(sequence, _)| *sequence);
            let kept = |sequence: u64| {
                sequence <= applied.sequence && sequence.saturating_add(ANSWERED_MAX) > applied.sequence
            };
            if !sequences.all(kept) {
                return Err(format!("node {}: answers are kept for too long", applied.node));
            }
        }
        Ok(())
    }
}

impl NodeProgress {
    fn new(origin: &Origin) -> Self {
        Self {
            node: origin.node,
            series: origin.series,
            sequence: 0,
            answers: BTreeMap::new(),
        }
    }

    fn encode(&self) -> OriginRecord {
        let answer = |((sequence, command), response): (&(u64, u32), &ShardResponse)| AnswerRecord {
            sequence: *sequence,
            command: *command,
            answer: Some(response.clone()),
        };
        OriginRecord {
            node: self.node,
            series: self.series,
            sequence: self.sequence,
            answers: self.answers.iter().map(answer).collect(),
        }
    }

    fn restore(record: OriginRecord) -> Self {
        let answer = |record: AnswerRecord| {
            (
                (record.sequence, record.command),
                record.answer.unwrap_or_default(),
            )
        };
        Self {
            node: record.node,
            series: record.series,
            sequence: record.sequence,
            answers: record.answers.into_iter().map(answer).collect(),
        }
    }
}

/// The parts of an answer that are needed to repeat it. `None` for a plain success.
fn repeatable_answer(response: &ShardResponse, repeats_count: bool) -> Option<ShardResponse> {
    match response.response.as_ref()? {
        Response::Appended(_) if !repeats_count => None,
        Response::Done(done) if done.existed.is_empty() => None,
        Response::Connected(connected) => Some(answer::of(Response::Connected(Connected {
            epoch: connected.epoch,
            session_present: connected.session_present,
            previous: connected.previous,
            ..Connected::default()
        }))),
        // The repeated command brings the message along again.
        Response::Returned(returned) => Some(answer::of(Response::Returned(Returned {
            append: None,
            ..*returned
        }))),
        _ => Some(response.clone()),
    }
}

impl ShardState {
    /// Begins an entry. Must be called once for each entry, before its commands are applied.
    /// `apply` then repeats the answers of an entry that was applied before, without changes or
    /// effects. The commands of an entry after a gap must not be applied.
    pub fn begin_entry(&mut self, origin: Option<&Origin>) -> EntryKind {
        self.dirty |= origin.is_some();
        self.origins.begin(origin)
    }

    /// The previous answer to a command, if its entry was applied before.
    pub(super) fn repeated(&self, context: &ApplyContext, command: &Command) -> Option<ShardResponse> {
        let CurrentEntry::Repeated(sequence) = self.origins.entry else {
            return None;
        };
        Some(match self.origins.answer(sequence, context.command) {
            Some(ShardResponse {
                response: Some(Response::Connected(first)),
            }) => self.connected_before(command, first),
            Some(ShardResponse {
                response: Some(Response::Returned(first)),
            }) if let Command::Append(append) = command => answer::of(Response::Returned(Returned {
                append: Some(Box::new(append.clone())),
                ..*first
            })),
            Some(response) => response.clone(),
            // The counts of receiving sessions and of drops were not kept.
            None if matches!(command, Command::Append(_)) => answer::appended(0, 0),
            // The answer had details, which are no longer known.
            None if self.origins.is_old(sequence) && command.answer_kind() == AnswerKind::Detailed => {
                answer::rejected(Reason::Unknown)
            }
            None => answer::done(),
        })
    }

    /// Repeats the answer to a CONNECT, unless that connection has lost the session since.
    fn connected_before(&self, command: &Command, first: &Connected) -> ShardResponse {
        let Command::Connect(connect) = command else {
            return answer::rejected(Reason::Malformed);
        };
        let session = self
            .owned(&connect.client, first.epoch)
            .map(|id| self.sessions.get(id));
        match session {
            Ok(Some(session)) => answer::of(Response::Connected(connected(
                session,
                first.session_present,
                first.previous,
            ))),
            Ok(None) => answer::rejected(Reason::NoSession),
            Err(reason) => answer::rejected(reason),
        }
    }
}
