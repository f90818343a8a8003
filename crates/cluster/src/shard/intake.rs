//! The entries of all nodes on their way into the log of a shard that this node leads. Entries of
//! the same round are gathered, so that they share the syncs and the calls to the followers.

use std::sync::Arc;

use cluster_proto::{Propose, Proposed, call_response, failed::Reason};
use openraft::raft::ClientWriteResult;
use storage::SyncTime;
use tokio::sync::mpsc;
use tokio::time::timeout_at;
use transport::Reply;

use super::machine::Shard;
use super::{Shards, Slot};
use crate::local::failed;
use crate::raft::{Callback, Payload, ProposedEntry, RaftGroup, Responses, TypeConfig, stamped};
use crate::time::Clock;

/// Maximum number of entries that wait to be proposed here.
pub(super) const ARRIVALS_MAX: usize = 256;

/// An entry that has reached its shard's leader.
pub(crate) enum Arrival {
    Own(ProposedEntry),
    Forwarded(Propose, Reply),
}

impl Arrival {
    fn may_wait(&self) -> bool {
        match self {
            Self::Own(entry) => entry.may_wait,
            Self::Forwarded(propose, _) => propose.may_wait,
        }
    }
}

impl Shards {
    /// Proposes a shard's entries in the order of their arrival, until the node stops.
    pub(crate) async fn run_intake(self: Arc<Self>, slot: Arc<Slot>, mut arrivals: mpsc::Receiver<Arrival>) {
        // A token of its own spares a lock that all shards would share.
        let stop = self.local.lifecycle.stop.child_token();
        let mut gathered = Vec::new();
        while let Some(Some(first)) = stop.run_until_cancelled(arrivals.recv()).await {
            gathered.push(first);
            self.gather(&mut arrivals, &mut gathered).await;
            for arrival in gathered.drain(..) {
                match arrival {
                    Arrival::Own(entry) => self.take_own(&slot, entry).await,
                    Arrival::Forwarded(propose, reply) => self.take_forwarded(&slot, propose, reply).await,
                }
            }
        }
    }

    /// Adds the further entries of a round. An entry that skips the round ends the wait.
    async fn gather(&self, arrivals: &mut mpsc::Receiver<Arrival>, gathered: &mut Vec<Arrival>) {
        while gathered.last().is_some_and(Arrival::may_wait)
            && gathered.len() < ARRIVALS_MAX
            && !self.local.is_alone()
            && let Some(until) = self.rounds.gathers_until()
            && let Ok(Some(next)) = timeout_at(until, arrivals.recv()).await
        {
            gathered.push(next);
        }
    }

    async fn take_own(&self, slot: &Slot, entry: ProposedEntry) {
        let proposer = slot.proposer.clone();
        let number = entry.number;
        // Do not propose while the disk is full: entries would pile up in the log's memory.
        let may_write = self.local.clock.is_known() && !self.local.disk.reserve.is_waited_for();
        let (Some(group), true) = (slot.led_here(), may_write) else {
            return proposer.finished(number, Err(()));
        };
        let is_transient = entry
            .clean_clients
            .is_some_and(|clients| group.machine.is_transient(&clients));
        let payload = Payload {
            sync_time: if is_transient {
                SyncTime::Transient
            } else {
                sync_time_of(entry.may_wait)
            },
            is_for_leader: entry.is_for_leader,
            bytes: stamped(&entry.encoded, self.local.clock.now_ms()),
        };
        propose_here(&group, payload, move |result| {
            let applied = result.ok().filter(|responses| !responses.is_gap);
            proposer.finished(number, applied.map(|responses| responses.shard).ok_or(()));
        })
        .await;
    }

    async fn take_forwarded(&self, slot: &Arc<Slot>, propose: Propose, reply: Reply) {
        let Some(group) = slot.replica() else {
            return reply.send(slot.refusal(Reason::NoReplica));
        };
        if !group.leads() {
            return reply.send(failed(Reason::NotLeader, group.leader()));
        }
        if !self.local.clock.is_known() {
            // The time is known shortly after the start. The other node tries again.
            return reply.send(slot.refusal(Reason::NoQuorum));
        }
        let payload = Payload {
            sync_time: sync_time_of(propose.may_wait),
            is_for_leader: propose.is_for_leader,
            bytes: stamped(&propose.entry, self.local.clock.now_ms()),
        };
        let slot = slot.clone();
        propose_here(&group, payload, move |result| {
            reply.send(match result {
                Ok(responses) if responses.is_gap => failed(Reason::Unknown, None),
                Ok(responses) => call_response::Body::Proposed(Proposed {
                    index: responses.index,
                    responses: responses.shard,
                    meta: responses.meta,
                }),
                Err(()) => slot.refusal(Reason::NoQuorum),
            });
        })
        .await;
    }
}

fn sync_time_of(may_wait: bool) -> SyncTime {
    if may_wait {
        SyncTime::WithRound
    } else {
        SyncTime::AtOnce
    }
}

/// Proposes an entry to this node's replica. `ended` is called exactly once in any case.
pub(crate) async fn propose_here(
    group: &RaftGroup<Shard>,
    payload: Payload,
    ended: impl FnOnce(Result<Responses, ()>) + Send + 'static,
) {
    let ending = Ending(Some(Box::new(ended)));
    let callback = Callback(Box::new(move |result: ClientWriteResult<TypeConfig>| {
        ending.end(result.map(|response| response.data).map_err(drop));
    }));
    if let Err(error) = group.raft.client_write_ff(payload, Some(callback)).await {
        // openraft has dropped the callback, which has reported the failure.
        tracing::warn!(%error, group = group.id, "the shard's raft group refuses proposals");
    }
}

/// Reports the outcome of an entry, even if openraft drops the callback.
struct Ending(Option<Ended>);

type Ended = Box<dyn FnOnce(Result<Responses, ()>) + Send>;

impl Ending {
    fn end(mut self, result: Result<Responses, ()>) {
        if let Some(ended) = self.0.take() {
            ended(result);
        }
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        if let Some(ended) = self.0.take() {
            ended(Err(()));
        }
    }
}
