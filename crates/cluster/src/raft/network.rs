//! Connections to a group's replicas on other nodes, for openraft's requests. A request that cannot
//! be sent reports that the peer is unreachable, and openraft retries it.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{SnapshotHeader, call_request, call_response};
use openraft::BasicNode;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use storage::GroupId;
use tokio::time::Instant;
use transport::{Channel, PeerError, Peers};

use super::convert::{self, rpc};
use super::types::{Snapshot, TypeConfig, VoteOf};
use super::{KeptLog, SnapshotData, VotePause};
use crate::measure::{self, Snapshotting};
use crate::simulation_env;
use crate::volume::Volume;

/// Time limit for sending entries. Longer than for heartbeats, because a disk may be slow.
const APPEND_WITHIN: Duration = Duration::from_secs(3);
/// Time limit for a snapshot to arrive and be installed.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(300);

/// Creates the connections of one group.
#[derive(Clone)]
pub(crate) struct Network {
    group: GroupId,
    /// Absent on a node without peers.
    peers: Option<Peers>,
    vote_pause: Arc<VotePause>,
    volume: Arc<Volume>,
    kept_log: Arc<KeptLog>,
}

impl Network {
    pub(crate) fn new(
        group: GroupId,
        peers: Option<Peers>,
        vote_pause: Arc<VotePause>,
        volume: Arc<Volume>,
        kept_log: Arc<KeptLog>,
    ) -> Self {
        Self {
            group,
            peers,
            vote_pause,
            volume,
            kept_log,
        }
    }
}

/// Connection to a replica on another node.
pub(crate) struct Replica {
    target: u64,
    network: Network,
}

impl Replica {
    async fn call(
        &self,
        body: call_request::Body,
        within: Duration,
    ) -> Result<call_response::Body, RPCError<TypeConfig>> {
        let Some(peers) = &self.network.peers else {
            return Err(unreachable("no cluster peers are configured").into());
        };
        let answer = peers.call(self.target, Channel::Raft, body, within).await;
        answer.map_err(|error| match error {
            // The peer was reached but refused or was too slow. This error makes openraft retry at
            // once.
            PeerError::Failed(_) | PeerError::Late => RPCError::Network(NetworkError::new(&error)),
            _ => unreachable(&error.to_string()).into(),
        })
    }

    /// An only voter needs no vote to lead. It must not send a log that may be an older copy.
    fn may_replicate(&self) -> Result<(), Unreachable<TypeConfig>> {
        match self.network.volume.may_lead(self.target) {
            true => Ok(()),
            false => Err(unreachable("this node's volume may be an older copy")),
        }
    }

    /// A replica that must not vote yet must not ask for votes either.
    fn may_campaign(&self) -> Result<(), RPCError<TypeConfig>> {
        self.may_replicate()?;
        match self.network.vote_pause.is_on() {
            true => Err(unreachable("this replica has just started and does not campaign yet").into()),
            false => Ok(()),
        }
    }
}

fn unreachable(reason: &str) -> Unreachable<TypeConfig> {
    Unreachable::from_string(reason.to_owned())
}

fn unreadable(error: impl ToString) -> PeerError {
    PeerError::Unreadable(error.to_string())
}

fn unexpected() -> RPCError<TypeConfig> {
    unreachable("the peer sent an unexpected answer").into()
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Replica;

    async fn new_client(&mut self, target: u64, _node: &BasicNode) -> Replica {
        Replica {
            target,
            network: self.clone(),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Replica {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.may_replicate()?;
        let within = match request.entries.is_empty() {
            true => option.soft_ttl(),
            false => APPEND_WITHIN,
        };
        let body = call_request::Body::AppendEntries(rpc::append_to_proto(self.network.group, request));
        match self.call(body, within).await? {
            call_response::Body::AppendEntries(answer) => rpc::appended(&answer).ok_or_else(unexpected),
            _ => Err(unexpected()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        // The leader has transferred its leadership to this replica: its lease has ended, and this
        // replica has its log.
        if !request.leadership_transfer {
            self.may_campaign()?;
        }
        let body = call_request::Body::Vote(rpc::vote_request_to_proto(self.network.group, &request));
        match self.call(body, option.soft_ttl()).await? {
            call_response::Body::Vote(answer) => Ok(rpc::voted(&answer)),
            _ => Err(unexpected()),
        }
    }

    // The default implementation grants the vote, so an isolated node would believe that it has a
    // quorum.
    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.may_campaign()?;
        let body = call_request::Body::PreVote(rpc::vote_request_to_proto(self.network.group, &request));
        match self.call(body, option.soft_ttl()).await? {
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
        let Some(peers) = self.network.peers.clone() else {
            return Err(unreachable("no cluster peers are configured").into());
        };
        self.may_replicate()?;
        let (target, group) = (self.target, self.network.group);
        let contained = snapshot.meta.last_log_id.as_ref().map_or(0, |id| id.index);
        let sending = self.network.kept_log.send(target, contained);
        let send = async move {
            let mut began = Instant::now();
            let read = async {
                began = Instant::now();
                let encoded = simulation_env::blocking(move || snapshot.snapshot.encode()).await;
                let (applied, data) = encoded.map_err(unreadable)?.map_err(unreadable)?;
                // The checkpoint may be newer than the one that openraft has asked for.
                let header = SnapshotHeader {
                    group,
                    vote: Some(convert::vote_to_proto(&vote)),
                    applied,
                    ..SnapshotHeader::default()
                };
                Ok((header, data))
            };
            let sent = peers.snapshot(target, read, SNAPSHOT_WITHIN).await;
            let sent = sent.map_err(|error| error.to_string())?;
            sending.arrived();
            measure::snapshot(Snapshotting::Send, began.elapsed());
            Ok::<_, String>(sent)
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => match sent {
                Ok(answer) => Ok(SnapshotResponse::new(convert::vote(&answer.vote.unwrap_or_default()))),
                Err(reason) => Err(unreachable(&reason).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let body = call_request::Body::TransferLeader(rpc::transfer_to_proto(self.network.group, &request));
        match self.call(body, option.soft_ttl()).await? {
            call_response::Body::TransferLeader(answer) if answer.accepted => Ok(Ok(())),
            call_response::Body::TransferLeader(answer) => Err(unreachable(&answer.reason).into()),
            _ => Err(unexpected()),
        }
    }
}
