//! Collects the commands that store messages in one shard, and maps its answers back to messages.
//!
//! Messages and commands do not pair up. For example, a message for plain subscribers and for a
//! member of a shared subscription needs two commands, while several messages for a stream share
//! one. So each message above QoS 0 has a ticket, such as its packet id, and a range of commands.

use std::ops::Range;
use std::sync::Arc;

use cluster::proto::rejected::Reason;
use cluster::proto::{ShardCommand, ShardResponse, Size, shard_response::Response};
use cluster::{ProposeError, REFERENCE_BYTES, RoundRole, ShardId};
use mqtt_codec::QoS;
use smallvec::SmallVec;

use crate::limits::decision::{Decision, Fault, Reply, worse};
use crate::routing::dispatcher::Dispatcher;
use crate::routing::distribute::DestinationAnswer;
use crate::routing::forward::reply_to;
use crate::routing::handover::{self, Handover};
use crate::routing::publisher::charge_routed;
use crate::routing::untaken::{Fate, Keeper, Untaken};

/// Commands for one shard, in order. `T` is the type of the tickets.
#[derive(Debug)]
pub(crate) struct Proposal<T> {
    pub(crate) shard: ShardId,
    pub(crate) commands: Vec<ShardCommand>,
    pub(crate) acks: AckTracker<T>,
}

/// The memory of a queued message without its body and its references.
const MESSAGE_BYTES: u64 = 80;

/// Assigns the shard's answers to the messages. A message may need several commands.
#[derive(Debug)]
pub(crate) struct AckTracker<T> {
    /// The caller's identifier of each message.
    pub(crate) tickets: SmallVec<T, 4>,
    /// The indexes of each ticket's commands, and the keeper of its message.
    parts: SmallVec<(Range<usize>, Keeper), 4>,
    /// Number of QoS 0 messages for streams, which have no ticket.
    unawaited: usize,
    /// Messages for members of shared subscriptions, with the index of their command. If the shard
    /// answers that the member has left, another member gets the message.
    for_members: Vec<(usize, Handover)>,
}

#[derive(Debug)]
struct Verdict {
    /// A command was rejected for another reason than that the member has left.
    failed: bool,
    /// Messages that need another member, because theirs has left.
    to_hand_over: Vec<Handover>,
}

impl<T> Proposal<T> {
    pub(crate) fn new(shard: ShardId) -> Self {
        Self {
            shard,
            commands: Vec::new(),
            acks: AckTracker {
                tickets: SmallVec::new(),
                parts: SmallVec::new(),
                unawaited: 0,
                for_members: Vec::new(),
            },
        }
    }

    /// Registers a new message. The caller has just added its first command.
    pub(crate) fn begin(&mut self, ticket: T) {
        self.acks.tickets.push(ticket);
        self.acks
            .parts
            .push((self.commands.len() - 1..self.commands.len(), Keeper::Publisher));
    }

    /// Records that the last command belongs to the last registered message, too.
    pub(crate) fn extend_last(&mut self) {
        if let Some((commands, _)) = self.acks.parts.last_mut() {
            commands.end = self.commands.len();
        }
    }

    /// Records that the last command has a QoS 0 message.
    pub(crate) fn add_unawaited(&mut self) {
        self.acks.unawaited += 1;
    }

    /// Marks the last command as one for a member of a shared subscription. `handover` is used if
    /// that member has left.
    pub(crate) fn add_handover(&mut self, handover: Handover) {
        self.acks.for_members.push((self.commands.len() - 1, handover));
    }

    /// Adds a later proposal for the same shard.
    pub(crate) fn append(&mut self, later: Self) {
        let before = self.commands.len();
        self.commands.extend(later.commands);
        let AckTracker {
            tickets,
            parts,
            unawaited,
            for_members,
        } = later.acks;
        self.acks.tickets.extend(tickets);
        self.acks.unawaited += unawaited;
        let parts = parts.into_iter();
        self.acks
            .parts
            .extend(parts.map(|(commands, keeper)| (commands.start + before..commands.end + before, keeper)));
        let for_members = for_members.into_iter();
        self.acks
            .for_members
            .extend(for_members.map(|(index, handover)| (index + before, handover)));
    }

    /// Records who has the last message if the shard does not take it.
    pub(crate) fn set_keeper(&mut self, keeper: Keeper) {
        if let Some((_, known)) = self.acks.parts.last_mut() {
            *known = keeper;
        }
    }
}

impl<T: Copy + Send + 'static> Proposal<T> {
    /// Proposes the commands, and passes the shard's answer to `answer`.
    pub(crate) fn send(
        self,
        dispatcher: &Arc<Dispatcher>,
        role: RoundRole,
        answer: impl FnOnce(DestinationAnswer<T>) + Send + 'static,
    ) {
        let shard = self.shard;
        let mut acks = self.acks;
        let later = Arc::clone(dispatcher);
        let done = Box::new(move |result: Result<Vec<ShardResponse>, ProposeError>| {
            let untaken = Some(acks.untaken(shard, result.as_deref().unwrap_or_default()));
            let tickets = std::mem::take(&mut acks.tickets);
            acks.settle(&later, result, move |reply| {
                answer(DestinationAnswer {
                    tickets,
                    reply,
                    untaken,
                });
            });
        });
        let shards = dispatcher.cluster.shards();
        shards.propose_batch_as(shard, self.commands, role, done);
    }
}

impl<T: Copy> AckTracker<T> {
    /// Handles the shard's answers. Messages whose member has left go to other members first; then
    /// the reply is passed to `then`.
    pub(crate) fn settle(
        &mut self,
        dispatcher: &Arc<Dispatcher>,
        result: Result<Vec<ShardResponse>, ProposeError>,
        then: impl FnOnce(Reply) + Send + 'static,
    ) {
        let Verdict { failed, to_hand_over } = match result {
            Ok(responses) if responses.iter().any(is_fenced) => return then(Err(Fault::Unconfirmed)),
            Ok(responses) => {
                charge_routed(&dispatcher.cluster, Size::new(0, queued_memory(&responses)));
                self.evaluate(&responses)
            }
            Err(error) => {
                dispatcher.metrics.dropped(QoS::AtMostOnce, self.unawaited);
                return then(reply_to(&error));
            }
        };
        let reply = Ok(if failed {
            Decision::Refused
        } else {
            Decision::Taken
        });
        if to_hand_over.is_empty() {
            return then(reply);
        }
        let dispatcher = Arc::clone(dispatcher);
        tokio::spawn(async move { then(worse(reply, handover::all(&dispatcher, to_hand_over).await)) });
    }

    /// Evaluates the answers, one for each command.
    fn evaluate(&mut self, responses: &[ShardResponse]) -> Verdict {
        let for_members = std::mem::take(&mut self.for_members);
        // A stream that was deleted meanwhile no longer wants the message.
        let is_refusal = |(index, response): (usize, &ShardResponse)| match &response.response {
            Some(Response::Rejected(rejected)) if rejected.reason() == Reason::NoStream => false,
            _ => {
                is_rejected(response)
                    && for_members
                        .binary_search_by_key(&index, |(index, _)| *index)
                        .is_err()
            }
        };
        let failed = responses.iter().enumerate().any(is_refusal);
        let to_hand_over: Vec<Handover> = for_members
            .into_iter()
            .filter(|(index, _)| responses.get(*index).is_none_or(is_rejected))
            .map(|(_, handover)| handover)
            .collect();
        Verdict { failed, to_hand_over }
    }

    /// The messages that the shard has returned, or that nobody has taken here.
    pub(crate) fn untaken(&self, shard: ShardId, responses: &[ShardResponse]) -> Untaken<T> {
        let mut untaken = Untaken::new();
        for (ticket, (commands, keeper)) in self.tickets.iter().zip(&self.parts) {
            let answers = responses.get(commands.clone()).unwrap_or_default();
            untaken.extend(Fate::in_shard(shard, answers, *keeper).map(|fate| (*ticket, fate)));
        }
        untaken
    }
}

/// The memory that the queued messages take. Only the shard knows how many receivers they have.
fn queued_memory(responses: &[ShardResponse]) -> u64 {
    let bytes = responses.iter().map(|response| match &response.response {
        Some(Response::Appended(appended)) => MESSAGE_BYTES + u64::from(appended.sessions) * REFERENCE_BYTES,
        _ => 0,
    });
    bytes.sum()
}

/// Whether a command came from a runner that was replaced. That is no decision on its message.
pub(crate) fn is_fenced(response: &ShardResponse) -> bool {
    matches!(&response.response, Some(Response::Rejected(rejected)) if rejected.reason() == Reason::Fenced)
}

/// Whether the state machine refused a command.
pub(crate) fn is_rejected(response: &ShardResponse) -> bool {
    matches!(response.response, Some(Response::Rejected(_)) | None)
}

#[cfg(test)]
mod tests {
    use cluster::proto::Appended;

    use super::*;
    use crate::routing::untaken::Uptake;

    fn uptakes<T: Copy>(proposal: &Proposal<T>, responses: &[ShardResponse]) -> Vec<(T, Uptake)> {
        let untaken = proposal.acks.untaken(proposal.shard, responses);
        Vec::from_iter(
            untaken
                .iter()
                .map(|(ticket, fate)| (*ticket, fate.result().unwrap())),
        )
    }

    fn appended(sessions: u32, dropped: u32) -> ShardResponse {
        ShardResponse {
            response: Some(Response::Appended(Appended {
                sessions,
                dropped,
                ..Appended::default()
            })),
        }
    }

    #[test]
    fn appended_proposals_keep_each_answer_with_its_message() {
        let mut first = Proposal::new(ShardId(0));
        first.commands.push(ShardCommand::default());
        first.begin('a');
        first.commands.push(ShardCommand::default());
        first.extend_last();
        let mut second = Proposal::new(ShardId(0));
        second.commands.push(ShardCommand::default());
        second.begin('b');
        // These two share a command.
        second.begin('c');
        first.append(second);
        let responses = [appended(1, 0), appended(0, 0), appended(0, 1)];
        assert_eq!(first.commands.len(), 3);
        assert_eq!(
            uptakes(&first, &responses),
            [('b', Uptake::QueuesFull), ('c', Uptake::QueuesFull)]
        );
    }

    #[test]
    fn only_messages_without_room_in_any_queue_are_refused() {
        let mut proposal = Proposal::new(ShardId(0));
        for ticket in 0..5 {
            proposal.commands.push(ShardCommand::default());
            proposal.begin(ticket);
            match ticket {
                1 => proposal.set_keeper(Keeper::Receiver),
                3 => {
                    proposal.commands.push(ShardCommand::default());
                    proposal.extend_last();
                }
                _ => {}
            }
        }
        let responses = [
            appended(0, 2),
            appended(0, 1),
            appended(1, 3),
            appended(0, 1),
            appended(1, 0),
            appended(0, 0),
        ];
        assert_eq!(
            uptakes(&proposal, &responses),
            [(0, Uptake::QueuesFull), (4, Uptake::Unmatched)]
        );
        assert!(!proposal.acks.evaluate(&responses).failed);
    }
}
