//! The bounds of a log entry: proposals are joined up to them, and split if they make too much work.
//!
//! Work is measured in *deliveries*: one message added to one session's queue.

use std::sync::Arc;

use cluster_proto::{ShardCommand, ShardResponse};
use parking_lot::Mutex;
use prost::Message;

use super::BatchDone;
use super::commands::Commands;
use crate::base::ProposeError;
use crate::raft::DELIVERIES_MAX;
use crate::time::Timing;

/// Maximum size of an entry, unless a single proposal is larger.
pub(super) const BYTES_MAX: usize = 256 << 10;

/// The memory that each waiting command counts for, beyond its encoded size.
pub(super) const COMMAND_BYTES: usize = 64;

/// The memory that waiting commands count for.
pub(super) fn size_of(commands: &[ShardCommand]) -> usize {
    commands
        .iter()
        .map(|command| command.encoded_len() + COMMAND_BYTES)
        .sum()
}

/// Commands of one caller.
pub(super) struct Proposal {
    pub(super) commands: Vec<ShardCommand>,
    pub(super) bytes: usize,
    pub(super) deliveries: usize,
    pub(super) timing: Timing,
    pub(super) done: BatchDone,
}

impl Proposal {
    pub(super) fn without_response(command: ShardCommand) -> Self {
        let commands = vec![command];
        Self {
            bytes: size_of(&commands),
            commands,
            deliveries: 0,
            timing: Timing::at_once(),
            done: Box::new(drop),
        }
    }

    /// Passes on parts that each fit into an entry, in order. The caller gets one answer for all.
    pub(super) fn split(self, deliveries: &[usize], mut take: impl FnMut(Self)) {
        if self.deliveries <= DELIVERIES_MAX {
            return take(self);
        }
        let mut parts: Vec<(Vec<ShardCommand>, usize)> = Vec::new();
        for (command, &more) in self.commands.into_iter().zip(deliveries) {
            match parts.last_mut() {
                Some((commands, sum)) if fits(*sum, more) => {
                    commands.push(command);
                    *sum += more;
                }
                _ => parts.push((vec![command], more)),
            }
        }
        let answers = Arc::new(Mutex::new(Answers {
            parts: Vec::new(),
            done: self.done,
        }));
        let shares = std::iter::repeat_n(answers, parts.len());
        for (number, ((commands, deliveries), answers)) in parts.into_iter().zip(shares).enumerate() {
            take(Self {
                bytes: size_of(&commands),
                commands,
                deliveries,
                timing: self.timing,
                done: Box::new(move |result| {
                    answers.lock().parts.push((number, result));
                    if let Some(complete) = Arc::into_inner(answers) {
                        complete.into_inner().send();
                    }
                }),
            });
        }
    }
}

/// The answers to the parts of a proposal, which may arrive in any order.
struct Answers {
    parts: Vec<(usize, Result<Vec<ShardResponse>, ProposeError>)>,
    done: BatchDone,
}

impl Answers {
    fn send(mut self) {
        self.parts.sort_unstable_by_key(|(number, _)| *number);
        let parts: Result<Vec<_>, _> = self.parts.into_iter().map(|(_, result)| result).collect();
        (self.done)(parts.map(|parts| parts.concat()));
    }
}

/// Whether `more` deliveries fit into an entry that has `deliveries`. The first ones always fit.
fn fits(deliveries: usize, more: usize) -> bool {
    deliveries == 0 || more == 0 || deliveries + more <= DELIVERIES_MAX
}

/// The proposals that share an entry.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) commands: Commands,
    /// The sum of the proposals' `bytes`. Joined commands take less in the entry.
    pub(super) bytes: usize,
    deliveries: usize,
    /// Whether one of the proposals has not waited for a round (group commit).
    pub(super) skips_round: bool,
    /// The number of proposals that count towards the leader's load.
    pub(super) load: u32,
    /// Each proposal's number of commands, and its callback.
    pub(super) waiting: Vec<(usize, BatchDone)>,
}

impl Batch {
    pub(super) fn has_room_for(&self, proposal: &Proposal) -> bool {
        let has_room =
            self.commands.bytes() + proposal.bytes <= BYTES_MAX && fits(self.deliveries, proposal.deliveries);
        has_room || self.commands.is_empty()
    }

    pub(super) fn add(&mut self, proposal: Proposal) {
        self.bytes += proposal.bytes;
        self.deliveries += proposal.deliveries;
        self.skips_round |= !proposal.timing.is_in_round;
        self.load += u32::from(proposal.timing.is_load);
        self.waiting.push((proposal.commands.len(), proposal.done));
        self.commands.add(proposal.commands, proposal.bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, sync_channel};

    use cluster_proto::{Appended, shard_response::Response};

    use super::*;

    type Answer = Receiver<Result<Vec<ShardResponse>, ProposeError>>;

    fn split(deliveries: &[usize]) -> (Vec<Proposal>, Answer) {
        let (done, answer) = sync_channel(1);
        let proposal = Proposal {
            commands: vec![ShardCommand::default(); deliveries.len()],
            bytes: 0,
            deliveries: deliveries.iter().sum(),
            timing: Timing::at_once(),
            done: Box::new(move |result| done.send(result).unwrap()),
        };
        let mut parts = Vec::new();
        proposal.split(deliveries, |part| parts.push(part));
        (parts, answer)
    }

    fn response(number: usize) -> ShardResponse {
        let response = Some(Response::Appended(Appended {
            sessions: number as u32,
            ..Appended::default()
        }));
        ShardResponse { response }
    }

    #[test]
    fn entries_are_bounded_by_their_deliveries() {
        let (mut parts, _) = split(&[0, 60_000, 0, 20_000, 10_000, 10_000]);
        let lengths: Vec<_> = parts.iter().map(|part| part.commands.len()).collect();
        assert_eq!(lengths, [3, 2, 1]);
        let mut batch = Batch::default();
        batch.add(parts.remove(1));
        assert!(!batch.has_room_for(&parts[1]));
        assert!(batch.has_room_for(&Proposal::without_response(ShardCommand::default())));
    }

    #[test]
    fn a_split_proposal_is_answered_once_and_in_order() {
        let (parts, answer) = split(&[60_000; 3]);
        for (number, part) in parts.into_iter().enumerate().rev() {
            assert!(answer.try_recv().is_err());
            (part.done)(Ok(vec![response(number)]));
        }
        assert_eq!(answer.try_recv().unwrap().unwrap(), [0, 1, 2].map(response));
    }

    #[test]
    fn a_split_proposal_fails_with_any_of_its_parts() {
        let (mut parts, answer) = split(&[60_000; 2]);
        (parts.remove(0).done)(Err(ProposeError::NoQuorum));
        (parts.remove(0).done)(Ok(vec![response(1)]));
        assert!(answer.try_recv().unwrap().is_err());
    }
}
