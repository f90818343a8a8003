//! Connections to a group's replicas on other nodes, for openraft's requests. A request that cannot
//! be sent reports that the peer is unreachable, and openraft retries it.
//!
//! This is also where a replica is kept from campaigning: its vote requests fail as unreachable.
//! There are three cases: it has just restarted; it has promised its leader to elect no other; or
//! its *volume* (data directory) may have been restored from an older copy.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_proto::{AppendEntries, AppendEntriesAnswer, NodeId, append_entries_answer::Answer};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend};
use prost::Message;
use storage::GroupId;
use tokio::time::Instant;
use transport::{PeerError, Peers};

use super::commit_notices::CommitNotices;
use super::snapshot_sender::Transfer;
use super::types::{Snapshot, TypeConfig, VoteOf};
use super::{HeartbeatAnswers, KeptLog, META_GROUP, ReplicaError, SnapshotData, VotePause};
use super::{convert, rpc};
use crate::base::times::SIGNAL_TIMEOUT;
use crate::base::{Ask, Call, PreVote, ShardEntries};
use crate::local::Volume;

/// Larger batches of entries are bulk data, which must not delay the small ones of other groups.
const SMALL_BYTES_MAX: usize = 16 << 10;
const PROMISED: &str = "this replica has promised its leader not to campaign";

type AppendAnswers<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Creates the connections of one group.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) group: GroupId,
    /// The connections to other nodes, if a cluster is configured.
    pub(super) peers: Option<Peers>,
    pub(super) vote_pause: Arc<VotePause>,
    pub(super) heartbeats: Arc<HeartbeatAnswers>,
    pub(super) volume: Arc<Volume>,
    pub(super) kept_log: Arc<KeptLog>,
    pub(super) notices: Arc<CommitNotices>,
    /// The latest term for which this replica has granted a pre-vote to a node with a lower id.
    pub(super) rival_term: Arc<AtomicU64>,
    /// The index of the last entry that followers must sync at once. Later entries may wait for a
    /// *round* (group commit).
    pub(super) last_outside_round: Arc<AtomicU64>,
}

/// Connection to a replica on another node.
pub(crate) struct Replica {
    target: NodeId,
    network: Network,
    /// The last request, if it was a heartbeat that the follower accepts again in short form.
    repeatable: Option<AppendEntries>,
}

impl Replica {
    async fn ask<C: Call>(&self, request: C) -> Result<C::Answer, RPCError<TypeConfig>> {
        self.peers()?.ask(self.target, request).await.map_err(rpc_error)
    }

    fn peers(&self) -> Result<&Peers, Unreachable<TypeConfig>> {
        let peers = self.network.peers.as_ref();
        peers.ok_or_else(|| unreachable("no cluster peers are configured"))
    }

    /// Sends a heartbeat. If it equals the last one, it travels with those of other groups.
    async fn heartbeat(
        &mut self,
        request: AppendEntries,
    ) -> Result<AppendEntriesAnswer, RPCError<TypeConfig>> {
        let within = SIGNAL_TIMEOUT;
        if let Some(last) = self.repeatable.take().filter(|last| *last == request) {
            let repeated = self.peers()?.repeat_heartbeat(self.target, last, within);
            if repeated.await.map_err(rpc_error)? {
                self.repeatable = Some(request);
                return Ok(rpc::accepted());
            }
        }
        let asked = self.peers()?.ask_within(self.target, request.clone(), within);
        let answer = asked.await.map_err(rpc_error)?;
        if answer.is_repeatable {
            self.repeatable = Some(request);
        }
        Ok(answer)
    }

    /// Sends entries in parts that fit the link, until one is not accepted.
    async fn append_in_parts(
        &self,
        mut rest: AppendEntries,
    ) -> Result<AppendEntriesAnswer, RPCError<TypeConfig>> {
        let peers = self.peers()?;
        loop {
            let part = split_first(&mut rest, peers.bulk_bytes(self.target));
            let answer = peers.ask_bulk(self.target, part).await.map_err(rpc_error)?;
            let is_accepted = matches!(answer.answer, Some(Answer::Success(_)));
            if !is_accepted || rest.entries.is_empty() {
                return Ok(answer);
            }
        }
    }

    /// Fails if the volume may be an older copy, or the target has yet to check that. Replication
    /// checks this as well as campaigns, because a group's only voter leads without asking for
    /// votes.
    fn check_volume(&self) -> Result<(), Unreachable<TypeConfig>> {
        if !self.network.volume.may_lead(self.target) {
            return Err(unreachable("this node's volume may be an older copy"));
        }
        Ok(())
    }

    /// A replica that must not vote yet must not ask for votes either.
    fn check_campaign(&self) -> Result<(), Unreachable<TypeConfig>> {
        if self.network.vote_pause.is_on() {
            return Err(unreachable(
                "this replica has just started and does not campaign yet",
            ));
        }
        self.check_volume()
    }
}

/// Takes the first entries of a request, up to this size but at least one.
fn split_first(rest: &mut AppendEntries, bytes_max: usize) -> AppendEntries {
    let mut count = 0;
    let mut bytes = 0;
    for size in rest.entries.iter().map(Message::encoded_len) {
        if count > 0 && bytes + size > bytes_max {
            break;
        }
        count += 1;
        bytes += size;
    }
    let entries: Vec<_> = rest.entries.drain(..count).collect();
    let last = entries.last().and_then(|entry| entry.log_id);
    AppendEntries {
        previous: std::mem::replace(&mut rest.previous, last),
        entries,
        ..*rest
    }
}

fn rpc_error(error: PeerError) -> RPCError<TypeConfig> {
    match error {
        // The peer was reached but refused or was too slow. This error makes openraft retry at
        // once.
        PeerError::Failed(_) | PeerError::Late => RPCError::Network(NetworkError::new(&error)),
        _ => unreachable(&error.to_string()).into(),
    }
}

fn unreachable(reason: &str) -> Unreachable<TypeConfig> {
    Unreachable::from_string(reason.to_owned())
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Replica;

    async fn new_client(&mut self, target: NodeId, _node: &BasicNode) -> Replica {
        Replica {
            target,
            network: self.clone(),
            repeatable: None,
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Replica {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.check_volume()?;
        let range = rpc::RequestRange::of(&request);
        let last_outside_round = self.network.last_outside_round.load(Ordering::Relaxed);
        let request = rpc::append_to_proto(self.network.group, request, last_outside_round);
        let bytes: usize = request.entries.iter().map(Message::encoded_len).sum();
        let answer = match bytes {
            0 => self.heartbeat(request).await,
            1..=SMALL_BYTES_MAX if request.group == META_GROUP => self.ask(request).await,
            1..=SMALL_BYTES_MAX => self.ask(ShardEntries(request)).await,
            _ => self.append_in_parts(request).await,
        };
        let result = range.decode(&answer?);
        result.ok_or_else(|| unreachable("the peer sent an empty answer").into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendAnswers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // No pipelining: the leader's lease counts from a request's creation, so requests must not
        // queue. `thin_out` drops those that only carry a commit index, if a later one has it too.
        let requests = Arc::clone(&self.network.notices).thin_out(self.target, Box::pin(input));
        stream_append_sequential(self, requests, option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // A transfer needs no check: the old leader has ended its lease, and this replica has that
        // leader's log.
        let is_transfer = request.leadership_transfer_from.is_some();
        if !is_transfer {
            self.check_campaign()?;
        }
        let ballot = self.network.heartbeats.ballot(is_transfer);
        let _ballot = ballot.ok_or_else(|| unreachable(PROMISED))?;
        let request = rpc::vote_request_to_proto(self.network.group, &request);
        Ok(rpc::voted(&self.ask(request).await?))
    }

    // The default implementation grants the vote, so an isolated node would believe that it has a
    // quorum.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.check_campaign()?;
        if self.network.heartbeats.is_promised() {
            return Err(unreachable(PROMISED).into());
        }
        let request = PreVote(rpc::vote_request_to_proto(self.network.group, &request));
        let rival_term = self.network.rival_term.load(Ordering::Relaxed);
        let answer = self.ask(request).await?;
        // Simultaneous campaigns would split the vote, so yield to the lower id. Do so only once in
        // a term, since the rival may never win.
        if self.network.rival_term.load(Ordering::Relaxed) > rival_term {
            return Err(unreachable("this replica yields to another candidate").into());
        }
        Ok(rpc::voted(&answer))
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let peers = self.peers()?.clone();
        self.check_volume()?;
        let target = self.target;
        let group = self.network.group;
        let vote = convert::vote_to_proto(&vote);
        let contained = snapshot.meta.last_log_id.as_ref().map_or(0, |id| id.index);
        // This guard keeps the entries after the snapshot from being purged.
        let sending = self.network.kept_log.send(target, contained);
        let send = async move {
            // The meta group's snapshot is small, and must not wait behind the shards.
            let _turn = match group {
                META_GROUP => None,
                _ => Some(peers.snapshot_turn(target).await?),
            };
            let began = Instant::now();
            let SnapshotData::Stored(stored) = snapshot.snapshot else {
                return Err(ReplicaError::Other(
                    "only a stored checkpoint can be sent".to_owned(),
                ));
            };
            let transfer = Transfer {
                peers,
                target,
                group,
                vote,
                stored,
            };
            let vote = transfer.run().await?;
            sending.arrived();
            metrics::histogram!("flotilla_snapshot_duration_seconds", "step" => "send")
                .record(began.elapsed());
            Ok(vote)
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(convert::vote(&vote))),
                Err(error) => Err(unreachable(&error.to_string()).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = rpc::transfer_to_proto(self.network.group, &request);
        let answer = self.ask(request).await?;
        if !answer.accepted {
            return Err(unreachable(&answer.reason).into());
        }
        Ok(Ok(()))
    }
}
