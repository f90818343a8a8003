//! The leader's intake: takes the entries of all nodes, stamps them with its time, the protocol
//! and the room for queues, and appends them to the shard's log in the order of their arrival.
//!
//! Busy nodes propose in *rounds*: at common times of the wall clock. If the entries of three nodes
//! arrive within a few milliseconds, they are gathered, and share one sync and one call to each
//! follower. An *urgent* entry is one that may not wait for a round, and it ends the gathering.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cluster_proto::{Downtime, Propose, Proposed, ShardEntry, call_response, failed::Reason};
use cluster_state::protocol::KEPT_MESSAGES;
use openraft::raft::ClientWriteResult;
use prost::Message;
use storage::SyncTime;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout, timeout_at};
use transport::Reply;

use super::machine::Shard;
use super::{Shards, Slot};
use crate::base::fault;
use crate::local::failed;
use crate::raft::{Callback, Payload, ProposedEntry, RaftGroup, Responses, TypeConfig};

/// Maximum number of entries that wait to be proposed here.
pub(super) const ARRIVALS_MAX: usize = 256;
/// A longer downtime always postpones the expiry of sessions that have the maximum expiry interval.
const RESTART_MAX_MS: u64 = 600_000;
/// Time for this node's own entry to arrive, once it is due.
const OWN_ENTRY_WAIT: Duration = Duration::from_millis(1);
/// Time after an urgent entry in which the shard's outbox skips rounds. Most commits take less.
const URGENT_FOR: Duration = Duration::from_millis(8);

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

    /// Whether it has proposals that would wait for a round, if there were rounds.
    fn is_load(&self) -> bool {
        match self {
            Self::Own(entry) => entry.load > 0,
            Self::Forwarded(propose, _) => propose.load > 0,
        }
    }
}

impl Shards {
    /// Proposes a shard's entries in the order of their arrival, until the node stops.
    pub(crate) async fn run_intake(self: Arc<Self>, slot: Arc<Slot>, mut arrivals: mpsc::Receiver<Arrival>) {
        // A token of its own spares a lock that all shards would share.
        let stop = self.local.lifecycle.stop.child_token();
        let mut gathered = Vec::new();
        let mut urgent_at = Instant::now();
        while let Some(Some(first)) = stop.run_until_cancelled(arrivals.recv()).await {
            gathered.push(first);
            self.gather(&slot, &mut arrivals, &mut gathered).await;
            let has_rounds = self.rounds.length().is_some();
            let is_urgent = |arrival: &Arrival| !arrival.may_wait() && (has_rounds || !arrival.is_load());
            if gathered.iter().any(is_urgent) {
                urgent_at = Instant::now();
            }
            slot.is_in_round
                .store(urgent_at.elapsed() > URGENT_FOR, Ordering::Relaxed);
            for arrival in gathered.drain(..) {
                // Usually, only the followers that wait for an entry learn of its commit at once. A
                // quiet node reports urgent entries to all, since no later entry would do so soon.
                let delays_notices = !self.local.is_alone() && (has_rounds || !is_urgent(&arrival));
                match arrival {
                    Arrival::Own(entry) => self.take_own(&slot, entry, delays_notices).await,
                    Arrival::Forwarded(propose, reply) => {
                        self.take_forwarded(&slot, propose, reply, delays_notices).await;
                    }
                }
            }
        }
    }

    /// Adds the further entries of a round. An entry that skips the round ends the wait.
    async fn gather(&self, slot: &Slot, arrivals: &mut mpsc::Receiver<Arrival>, gathered: &mut Vec<Arrival>) {
        while gathered.last().is_some_and(Arrival::may_wait)
            && gathered.len() < ARRIVALS_MAX
            && !self.local.is_alone()
            && let Some(until) = self.rounds.gathers_until()
        {
            let mut next = timeout_at(until, arrivals.recv()).await;
            if next.is_err() && slot.proposer.is_due() {
                next = timeout(OWN_ENTRY_WAIT, arrivals.recv()).await;
            }
            let Ok(Some(next)) = next else { return };
            gathered.push(next);
        }
    }

    /// The cluster downtime by which the shard still has to postpone the expiry of sessions. Every
    /// entry carries it until the shard has applied it.
    pub(crate) fn pending_downtime(&self, group: &RaftGroup<Shard>) -> Option<Downtime> {
        fault!(self.local.config.faults, counts_downtime => return None);
        let downtime = self.local.clock.downtime()?;
        let session_expiry_min_s = self.local.config.session_expiry_max_s;
        let from_ms = downtime.from_ms.max(group.machine.downtime_until_ms());
        // Seconds are read as milliseconds on purpose: a restart of less than a thousandth of the
        // expiry interval is not worth rewriting all sessions.
        let is_long = downtime.until_ms > from_ms + u64::from(session_expiry_min_s).min(RESTART_MAX_MS);
        is_long.then_some(Downtime {
            session_expiry_min_s,
            ..downtime
        })
    }

    /// Appends the leader's fields to an encoded entry. If the entry is proposed and stamped again,
    /// the last values count, as for every repeated field number in protobuf.
    pub(crate) fn stamped(&self, entry: &[u8], now_ms: u64, downtime: Option<Downtime>) -> Bytes {
        let protocol = self.protocol();
        let stamp = ShardEntry {
            now_ms,
            downtime,
            protocol,
            queue_room: (protocol >= KEPT_MESSAGES).then(|| self.room.for_queues()),
            ..ShardEntry::default()
        };
        [entry, &stamp.encode_to_vec()].concat().into()
    }

    /// Whether this node can append entries. The time is known shortly after the start. On a full
    /// disk, entries would pile up in the log's memory.
    fn may_write(&self) -> bool {
        self.local.clock.is_known() && !self.local.disk.reserve.is_waited_for()
    }

    async fn take_own(&self, slot: &Slot, entry: ProposedEntry, delays_notices: bool) {
        let proposer = slot.proposer.clone();
        let number = entry.number;
        let (Some(group), true) = (slot.led_here(), self.may_write()) else {
            return proposer.finished(number, Err(()));
        };
        let sync_time = match entry.without_sync {
            Some(terms) if group.machine.is_transient(&terms.clients) => terms.sync_time,
            _ => sync_time_of(entry.may_wait),
        };
        let payload = Payload {
            sync_time,
            delays_notices: entry.is_for_leader || delays_notices,
            unread_until: None,
            bytes: self.stamped(
                &entry.encoded,
                self.local.clock.dated_now_ms(),
                self.pending_downtime(&group),
            ),
        };
        propose_here(&group, payload, move |result| {
            let applied = result.ok().filter(|responses| !responses.is_gap);
            proposer.finished(number, applied.map(|responses| responses.shard).ok_or(()));
        })
        .await;
    }

    async fn take_forwarded(&self, slot: &Arc<Slot>, propose: Propose, reply: Reply, delays_notices: bool) {
        let Some(group) = slot.replica() else {
            return reply.send(slot.refusal(Reason::NoReplica));
        };
        if !group.leads() {
            return reply.send(failed(Reason::NotLeader, group.leader()));
        }
        if !self.may_write() {
            // The other node tries again.
            return reply.send(slot.refusal(Reason::NoQuorum));
        }
        let payload = Payload {
            sync_time: sync_time_of(propose.may_wait),
            delays_notices: propose.is_for_leader || delays_notices,
            unread_until: None,
            bytes: self.stamped(
                &propose.entry,
                self.local.clock.dated_now_ms(),
                self.pending_downtime(&group),
            ),
        };
        let round_ms = self.rounds.count_forwarded(propose.load).as_millis() as u64;
        let slot = slot.clone();
        propose_here(&group, payload, move |result| {
            reply.send(match result {
                Ok(responses) if responses.is_gap => failed(Reason::Unknown, None),
                Ok(responses) => call_response::Body::Proposed(Proposed {
                    index: responses.index,
                    responses: responses.shard,
                    meta: responses.meta,
                    round_ms,
                    ..Proposed::default()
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
    let guard = OutcomeGuard(Some(Box::new(ended)));
    let notices = payload.delays_notices.then(|| group.notices.clone());
    let callback = Callback(Box::new(move |result: ClientWriteResult<TypeConfig>| {
        if let (Some(notices), Ok(response)) = (notices, &result) {
            notices.send(response.data.index, &response.data.readers);
        }
        guard.end(result.map(|response| response.data).map_err(drop));
    }));
    if let Err(error) = group.raft.client_write_ff(payload, Some(callback)).await {
        // openraft has dropped the callback, which has reported the failure.
        tracing::warn!(%error, group = group.id, "the shard's raft group refuses proposals");
    }
}

/// Reports the outcome of an entry, even if openraft drops the callback.
struct OutcomeGuard(Option<OnOutcome>);

type OnOutcome = Box<dyn FnOnce(Result<Responses, ()>) + Send>;

impl OutcomeGuard {
    fn end(mut self, result: Result<Responses, ()>) {
        if let Some(ended) = self.0.take() {
            ended(result);
        }
    }
}

impl Drop for OutcomeGuard {
    fn drop(&mut self) {
        if let Some(ended) = self.0.take() {
            ended(Err(()));
        }
    }
}
