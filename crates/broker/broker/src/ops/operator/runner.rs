//! The terms on which integrations publish in this cluster, and set records aside.

use cluster::StreamError;
use cluster::proto::{DeadLetter, Fence, Stream, StreamRecord};
use futures_util::future::join_all;

use super::{Operator, Outcome};
use crate::cause::Cause;
use crate::limits::capacity::memory_budget;
use crate::limits::decision::NotStored;
use crate::limits::refusal::Limited;
use crate::routing::distribute::RoutingResult;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::to_stored;
use crate::routing::untaken::Uptake;

/// The publisher that a bridge sees for a retained message that an operator has deleted.
pub const DELETING_PUBLISHER: &str = "$operator";

/// The kind of an integration that publishes here. It decides which refusals are worth a retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feed {
    /// It makes a dead letter of a refused message. The remote broker keeps the later ones while it waits.
    Bridge,
    /// It makes a dead letter of a refused message.
    Republish,
    /// It reads another system's log, and can wait for any room.
    Consumer,
}

/// An integration as a publisher.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Runner<'a> {
    /// The kind of the integration.
    pub feed: Feed,
    /// The name under which it publishes. A stream with this name does not get the messages.
    pub publisher: &'a str,
    /// The fencing token. `None`: an operator tests the integration with one message.
    pub fence: Option<Fence>,
}

impl Feed {
    /// The outcome of a message that the entrance has not admitted.
    pub(super) fn outcome_of_limit(self, limited: Limited) -> Outcome {
        let cause = Cause::limited(limited).to_string();
        match (limited, self) {
            // Waiting would let one tenant stop the records of all others.
            (Limited::RetainedPerTenant | Limited::TenantDeleted, _) => Outcome::Refused(cause),
            (Limited::FairShare, Self::Consumer | Self::Bridge) => Outcome::OnlyAbsent(cause),
            (Limited::Receipts | Limited::Disk, _) | (_, Self::Consumer) => Outcome::Failed(cause),
            _ => Outcome::Refused(cause),
        }
    }

    /// The outcome of a message that no queue has taken, if that is so. `is_reported`: its receivers
    /// have `dropped` receipts, and a retry would give them a second outcome.
    pub(super) fn outcome_of_untaken(
        self,
        result: &RoutingResult,
        is_retained: bool,
        is_reported: bool,
    ) -> Option<Outcome> {
        let uptake = result.uptake();
        let cause = match uptake {
            Uptake::Taken | Uptake::Unmatched => return None,
            Uptake::AbsentNoRoom | Uptake::NoRoom => Cause::limited(Limited::FairShare).to_string(),
            Uptake::QueuesFull | Uptake::AbsentQueuesFull => Cause::queues_full().to_string(),
        };
        Some(match (self, uptake) {
            (Self::Consumer, _) if is_retained && (is_reported || uptake != Uptake::QueuesFull) => {
                Outcome::OnlyRetained { cause, is_reported }
            }
            _ if is_reported => Outcome::Refused(cause),
            (Self::Consumer, Uptake::QueuesFull | Uptake::NoRoom) => Outcome::Failed(cause),
            // A bridge waits in both cases, and keeps its other direction going.
            (Self::Consumer, _) | (Self::Bridge, Uptake::AbsentNoRoom | Uptake::NoRoom) => {
                Outcome::OnlyAbsent(cause)
            }
            (Self::Bridge | Self::Republish, _) => Outcome::Refused(cause),
        })
    }
}

impl Operator {
    /// The memory that this node may use, in bytes.
    pub fn memory_budget(&self) -> u64 {
        memory_budget(&self.node.config)
    }

    /// Gives the deletions among these retained messages to the bridges that subscribe at their remote
    /// broker. Its values would come back at the next connect otherwise.
    pub(super) async fn tell_bridges(&self, messages: &[Option<LiveMessage>]) -> Result<(), StreamError> {
        let streams = self.cluster().streams();
        let mut inserts = Vec::new();
        for deletion in messages.iter().flatten() {
            if deletion.publication.payload_len() > 0 {
                continue;
            }
            let stored = to_stored(deletion, DELETING_PUBLISHER);
            let mut bridges = streams.declared_for(&stored.topic);
            bridges.retain(|stream| !stream.remote_filters.is_empty());
            for bridge in bridges {
                let records = vec![cluster::record_of(&stored, self.now_ms())];
                inserts.push(async move { streams.insert(&bridge, records, true).await });
            }
        }
        // The ceiling and a backlog's own limit still drop a deletion. Deleting has to work without room.
        let mut results = join_all(inserts).await;
        results.retain(|result| !matches!(result, Err(StreamError::Conflict(_))));
        results.into_iter().collect()
    }

    /// Stores messages from another system as dead letters, all or none. `Refused` means that they have no
    /// room.
    pub async fn set_aside(
        &self,
        stream: &Stream,
        fence: Fence,
        letters: &[(DeadLetter, StreamRecord)],
    ) -> Outcome {
        let bytes = letters.iter().map(|(_, record)| record.publication.len()).sum();
        match self.node.admit_set_aside(bytes).await {
            Ok(()) => {}
            Err(NotStored::Refused(_)) => return Outcome::Refused("the cluster is full".to_owned()),
            Err(NotStored::Behind(limited)) => return Outcome::Failed(Cause::limited(limited).to_string()),
        }
        match self.cluster().streams().set_aside(stream, fence, letters).await {
            Ok(true) => Outcome::Done(true),
            Ok(false) => Outcome::Refused("the dead letters are full: requeue or discard some".to_owned()),
            Err(error) => Outcome::Failed(error.to_string()),
        }
    }
}
