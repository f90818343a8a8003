//! Classifies each shard command for the code that proposes, commits, repeats and reads it back.
//! A new command does not compile until it has a row here.
#![deny(clippy::wildcard_enum_match_arm)]

use crate::partition_command::Action;
use crate::shard_command::Command;
use crate::{NodeId, Publication, ShardCommand};

/// The message of a command whose body is later read from the log.
#[derive(Clone, Copy, Debug)]
pub enum LoggedBody<'a> {
    /// The command has no message, or the state holds all of it, as with a will.
    Absent,
    /// A message for queues. It often has no receiver, and then takes no room in a checkpoint.
    Offered(&'a Option<Publication>),
    /// A message that the shard is expected to store.
    Kept(&'a Option<Publication>),
}

/// The content of a successful answer to a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnswerKind {
    /// It can be made up for a repeated entry whose answers are forgotten.
    Plain,
    /// It has details that the proposer needs, so such a repetition is rejected.
    Detailed,
}

/// The nodes that wait for a command's effects in their own replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    /// Only the nodes of the connections that its effects name.
    Owners,
    /// Only the leader, which hands a stream's messages to consumers.
    Leader,
    /// The proposer, which is this node. It reads the effects right after the answer.
    Proposer(NodeId),
    /// All nodes. The proposer reads the effects right after the answer.
    ProposerAndAll,
    /// All nodes. This suits every rare command.
    All,
}

impl Command {
    #[inline]
    fn class(&self) -> (LoggedBody<'_>, AnswerKind, Audience) {
        use AnswerKind::{Detailed, Plain};
        use Audience::{All, Leader, Owners, Proposer, ProposerAndAll};
        use LoggedBody::{Absent, Kept, Offered};

        match self {
            Self::Connect(connect) => (Absent, Detailed, Proposer(NodeId(connect.node))),
            // A retained message for a new subscription.
            Self::Append(append) if append.retained && !append.only_client.is_empty() => {
                (Offered(&append.publication), Plain, ProposerAndAll)
            }
            Self::Append(append) => (Offered(&append.publication), Plain, Owners),
            Self::Inbound(inbound) => (Kept(&inbound.publication), Plain, Owners),
            Self::PublishOnce(publish) => (Kept(&publish.publication), Detailed, Owners),
            Self::KeepBody(keep) => (Kept(&keep.publication), Plain, ProposerAndAll),
            Self::SetTimer(set) => (Kept(&set.publication), Plain, All),
            Self::RestoreMessage(restore) => (Kept(&restore.publication), Plain, All),
            Self::Partition(command) => {
                let is_traffic = matches!(command.action, Some(Action::Append(_) | Action::Settle(_)));
                (Kept(&command.body), Plain, if is_traffic { Leader } else { All })
            }
            Self::Release(_) => (Absent, Detailed, Owners),
            Self::Disconnect(_)
            | Self::Acknowledge(_)
            | Self::Receive(_)
            | Self::Assign(_)
            | Self::OutboxDone(_)
            | Self::Retain(_) => (Absent, Plain, Owners),
            Self::Subscribe(_)
            | Self::Unsubscribe(_)
            | Self::Unannounce(_)
            | Self::CancelTimers(_)
            | Self::CancelDeliveries(_) => (Absent, Detailed, All),
            Self::Tick(_)
            | Self::EndSession(_)
            | Self::NodeDown(_)
            | Self::Announce(_)
            | Self::RestoreSession(_)
            | Self::WakeDormant(_)
            | Self::ForgetKeys(_)
            | Self::RewindSource(_)
            | Self::QueueRetained(_)
            | Self::TrackRetained(_)
            | Self::SyncPartitions(_)
            | Self::TrackStream(_)
            | Self::DiscardWill(_) => (Absent, Plain, All),
        }
    }

    /// The content of a successful answer.
    pub fn answer_kind(&self) -> AnswerKind {
        self.class().1
    }
}

impl ShardCommand {
    /// The message whose body is later read from the log.
    #[inline]
    pub fn body(&self) -> LoggedBody<'_> {
        (self.command.as_ref()).map_or(LoggedBody::Absent, |command| command.class().0)
    }

    /// The nodes that wait for the effects. An unknown command has no effects.
    #[inline]
    pub fn audience(&self) -> Audience {
        (self.command.as_ref()).map_or(Audience::Owners, |command| command.class().2)
    }
}
