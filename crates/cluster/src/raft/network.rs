//! Connections to a group's replicas on other nodes, for openraft's requests. A request that cannot
//! be sent reports that the peer is unreachable, and openraft retries it.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cluster_proto::{AppendEntries, NodeId, append_entries_answer::Answer, call_request, call_response};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend};
use prost::Message;
use storage::GroupId;
use tokio::time::Instant;
use transport::{Channel, PeerError, Peers};

use super::commit_notices::CommitNotices;
use super::snapshot_metric::{SnapshotStep, record_snapshot_step};
use super::snapshot_sender::Transfer;
use super::types::{Snapshot, TypeConfig, VoteOf};
use super::{HeartbeatAnswers, KeptLog, META_GROUP, ReplicaError, SnapshotData, VotePause};
use super::{convert, rpc};
use crate::base::times::SIGNAL_TIMEOUT;
use crate::local::Volume;

/// Larger batches of entries are bulk data, which must not delay heartbeats.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// Time limit for sending entries. Longer than for heartbeats, because a disk may be slow.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
const PROMISED: &str = "this replica has promised its leader not to campaign";

type AppendAnswers<'a> = BoxStream<'a, Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Creates the connections of one group.
#[derive(Clone)]
pub(crate) struct Network {
    pub(super) group: GroupId,
    /// Absent on a node without peers.
    pub(super) peers: Option<Peers>,
    pub(super) vote_pause: Arc<VotePause>,
    pub(super) heartbeats: Arc<HeartbeatAnswers>,
    pub(super) volume: Arc<Volume>,
    pub(super) kept_log: Arc<KeptLog>,
    pub(super) notices: Arc<CommitNotices>,
    /// The latest term for which this replica has granted a pre-vote to a node with a lower id.
    pub(super) rival_term: Arc<AtomicU64>,
    /// The index of the last entry whose sync must not wait.
    pub(super) last_outside_round: Arc<AtomicU64>,
}

/// Connection to a replica on another node.
pub(crate) struct Replica {
    target: NodeId,
    network: Network,
    /// The last request, if it was a heartbeat that the replica allows to repeat.
    repeatable: Option<AppendEntries>,
}

impl Replica {
    async fn call(
        &self,
        body: call_request::Body,
        within: Duration,
    ) -> Result<call_response::Body, RPCError<TypeConfig>> {
        let answer = self.peers()?.call(self.target, Channel::Raft, body, within);
        answer.await.map_err(rpc_error)
    }

    fn peers(&self) -> Result<&Peers, Unreachable<TypeConfig>> {
        let peers = self.network.peers.as_ref();
        peers.ok_or_else(|| unreachable("no cluster peers are configured"))
    }

    /// Sends a heartbeat. If it equals the last one, it travels with those of other groups.
    async fn heartbeat(
        &mut self,
        request: AppendEntries,
    ) -> Result<call_response::Body, RPCError<TypeConfig>> {
        let within = SIGNAL_TIMEOUT;
        if let Some(last) = self.repeatable.take().filter(|last| *last == request) {
            let repeated = self.peers()?.repeat_heartbeat(self.target, last, within);
            if repeated.await.map_err(rpc_error)? {
                self.repeatable = Some(request);
                let success = rpc::appended_to_proto(&AppendEntriesResponse::Success);
                return Ok(call_response::Body::AppendEntries(success));
            }
        }
        let body = call_request::Body::AppendEntries(request.clone());
        let answer = self.call(body, within).await?;
        if matches!(&answer, call_response::Body::AppendEntries(answer) if answer.is_repeatable) {
            self.repeatable = Some(request);
        }
        Ok(answer)
    }

    /// Sends entries in parts that fit the link, until one is not accepted.
    async fn append_in_parts(
        &self,
        mut rest: AppendEntries,
    ) -> Result<call_response::Body, RPCError<TypeConfig>> {
        let peers = self.peers()?;
        loop {
            let (part, bytes) = split_first(&mut rest, peers.bulk_bytes(self.target));
            let body = call_request::Body::AppendEntries(part);
            let answer = peers.call_bulk(self.target, body, bytes, APPEND_TIMEOUT).await;
            let answer = answer.map_err(rpc_error)?;
            let is_accepted = matches!(&answer, call_response::Body::AppendEntries(appended)
                if matches!(appended.answer, Some(Answer::Success(_))));
            if !is_accepted || rest.entries.is_empty() {
                return Ok(answer);
            }
        }
    }

    /// A volume that may be an older copy neither campaigns nor replicates. An only voter leads
    /// without a campaign, so both are checked.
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

/// Takes the first entries of a request, up to this size but at least one. Also returns their size.
fn split_first(rest: &mut AppendEntries, bytes_max: usize) -> (AppendEntries, usize) {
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
    let part = AppendEntries {
        previous: std::mem::replace(&mut rest.previous, last),
        entries,
        ..*rest
    };
    (part, bytes)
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

fn unexpected() -> RPCError<TypeConfig> {
    unreachable("the peer sent an unexpected answer").into()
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
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.check_volume()?;
        let last_outside_round = self.network.last_outside_round.load(Ordering::Relaxed);
        let request = rpc::append_to_proto(self.network.group, request, last_outside_round);
        let bytes: usize = request.entries.iter().map(Message::encoded_len).sum();
        let answer = match bytes {
            0 => self.heartbeat(request).await,
            1..=SMALL_BYTES_MAX => {
                self.call(call_request::Body::AppendEntries(request), APPEND_TIMEOUT)
                    .await
            }
            _ => self.append_in_parts(request).await,
        };
        match answer? {
            call_response::Body::AppendEntries(answer) => rpc::appended(&answer).ok_or_else(unexpected),
            _ => Err(unexpected()),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendAnswers<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // A lease begins when its request is made, so the next one is made only after the answer.
        let requests = Arc::clone(&self.network.notices).thin_out(self.target, Box::pin(input));
        stream_append_sequential(self, requests, option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // The leader has transferred its leadership to this replica: its lease has ended, and this
        // replica has its log.
        if !request.leadership_transfer {
            self.check_campaign()?;
        }
        let ballot = self.network.heartbeats.ballot(request.leadership_transfer);
        let _ballot = ballot.ok_or_else(|| unreachable(PROMISED))?;
        let body = call_request::Body::Vote(rpc::vote_request_to_proto(self.network.group, &request));
        match self.call(body, SIGNAL_TIMEOUT).await? {
            call_response::Body::Vote(answer) => Ok(rpc::voted(&answer)),
            _ => Err(unexpected()),
        }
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
        let body = call_request::Body::PreVote(rpc::vote_request_to_proto(self.network.group, &request));
        let rival_term = self.network.rival_term.load(Ordering::Relaxed);
        let answer = self.call(body, SIGNAL_TIMEOUT).await?;
        // Campaigns that cross would split the vote. Yield once in a term: the rival may never win.
        if self.network.rival_term.load(Ordering::Relaxed) > rival_term {
            return Err(unreachable("this replica yields to another candidate").into());
        }
        match answer {
            call_response::Body::Vote(answer) => Ok(rpc::voted(&answer)),
            _ => Err(unexpected()),
        }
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
            record_snapshot_step(SnapshotStep::Send, began.elapsed());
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
        let body = call_request::Body::TransferLeader(rpc::transfer_to_proto(self.network.group, &request));
        match self.call(body, SIGNAL_TIMEOUT).await? {
            call_response::Body::TransferLeader(answer) if answer.accepted => Ok(Ok(())),
            call_response::Body::TransferLeader(answer) => Err(unreachable(&answer.reason).into()),
            _ => Err(unexpected()),
        }
    }
}
