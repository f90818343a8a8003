//! A replica of one Raft group on this node: start, election, membership changes, checkpoints and
//! shutdown.
//!
//! This wrapper adds three rules to openraft:
//! - A replica that has lost entries, for example with its disk, is *filling* until it has them
//!   back. Its vote could elect a leader without them, so `may_vote` restricts it.
//! - A follower may answer a heartbeat without openraft. It then *promises* to elect no other
//!   leader for the length of a lease, which keeps the leader's lease reads correct.
//! - A follower of an idle group *rests*: its elections are off while the same heartbeat repeats.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use cluster_proto::raft::{LeaderId, Vote};
use cluster_proto::{
    AppendEntries, AppendEntriesAnswer, LogIndex, NodeId, RequestVote, ShardId, SnapshotChunk,
    SnapshotProgress, VoteAnswer, append_entries_answer::Answer,
};
use openraft::async_runtime::WatchReceiver;
use openraft::error::Fatal;
use openraft::impls::BasicNode;
use openraft::raft::ReadPolicy;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{ChangeMembers, Raft, RaftMetrics, ServerState, SnapshotPolicy};
use storage::{GroupId, GroupLog, Note};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use transport::Peers;

use super::commit_notices::{CommitNotices, Readers};
use super::error::ReplicaError;
use super::heartbeat_answer::{HeartbeatAnswers, end_of};
use super::kept_log::KeptLog;
use super::log_store::LogStore;
use super::machine::{Machine, StateMachine};
use super::network::Network;
use super::snapshot_receiver::{Received, Receiver};
use super::types::{Membership, Snapshot, TypeConfig};
use super::vote_pause::{VotePause, includes_all_committed};
use crate::base::{FaultInjection, StartError, fault, simulation_env, times};
use crate::local::Volume;
use crate::raft::{convert, rpc};

/// Time limit for a start, a checkpoint or the end of the machine's work.
const WAIT_MAX: Duration = Duration::from_secs(300);
/// Time limit for a change of the membership.
const CHANGE_MAX: Duration = Duration::from_secs(20);
/// A replica counts as caught up if it lacks at most this many entries. Only then it may become a
/// voter or the leader.
const CAUGHT_UP_LAG_MAX: u64 = 64;

/// The reason why a node whose data is newer than its leader's stops.
const DIVERGED: &str = "this node has applied entries that a majority has lost, as after a restore of older \
    volumes. To follow that majority, start this node with an empty data directory. To keep this node's data \
    instead, stop all nodes and run `flotilla recover` here";

/// A running replica of a group.
pub(crate) struct RaftGroup<M: Machine> {
    pub(crate) id: GroupId,
    node: NodeId,
    pub(crate) raft: Raft<TypeConfig, StateMachine>,
    pub(crate) metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub(crate) machine: Arc<M>,
    /// Closed when no task of openraft uses the machine any more.
    machine_users: watch::Sender<()>,
    vote_pause: Arc<VotePause>,
    heartbeats: Arc<HeartbeatAnswers>,
    /// The latest term for which this replica has granted a pre-vote to a node with a lower id.
    rival_term: Arc<AtomicU64>,
    volume: Arc<Volume>,
    kept_log: Arc<KeptLog>,
    pub(crate) notices: Arc<CommitNotices>,
    snapshot: Arc<Receiver>,
    pub(crate) log: GroupLog,
    /// The log index at which this replica stops filling, or 0 if it is complete.
    refill_index: AtomicU64,
    /// Set when a leader's log contradicts what this replica has applied.
    has_diverged: AtomicBool,
    /// The last term whose leadership this replica has begun to transfer.
    transferred_term: AtomicU64,
    faults: FaultInjection,
}

/// Members of a group according to the last membership in this replica's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// A change is under way.
    pub(crate) is_joint: bool,
    /// The index of this membership in the log.
    pub(crate) index: u64,
}

impl<M: Machine> RaftGroup<M> {
    /// Starts a replica from the disk.
    pub(crate) async fn start(
        id: GroupId,
        log: GroupLog,
        machine: Arc<M>,
        peers: Option<Peers>,
        volume: Arc<Volume>,
        faults: FaultInjection,
    ) -> Result<Self, StartError> {
        let failed = |reason: String| StartError::Group { group: id, reason };
        let mut refill_index: u64 = log.note(Note::RefillIndex)?.unwrap_or(0);
        if has_index(&log, refill_index) {
            refill_index = 0;
        }
        let mut config = openraft::Config {
            enable_elect: refill_index == 0,
            ..config(id)
        };
        fault!(faults, no_reversion => config.allow_log_reversion = Some(false));
        let config = config.validate().map_err(|error| failed(error.to_string()))?;
        let machine_users = watch::Sender::new(());
        let state_machine = StateMachine {
            machine: machine.clone(),
            log: log.clone(),
            _in_use: machine_users.subscribe(),
        };
        let vote_pause = Arc::new(VotePause::begin(&log, times::LEADER_LEASE));
        let kept_log = Arc::new(KeptLog::new(id, log.clone()));
        let election_timeouts = times::ELECTION_MIN..times::ELECTION_MAX;
        let heartbeats = Arc::new(HeartbeatAnswers::new(times::LEADER_LEASE, election_timeouts));
        let log_store = LogStore::new(log.clone());
        let notices = log_store.notices.clone();
        let network = Network {
            group: id,
            peers,
            vote_pause: vote_pause.clone(),
            heartbeats: heartbeats.clone(),
            volume: volume.clone(),
            kept_log: kept_log.clone(),
            notices: notices.clone(),
            rival_term: Arc::default(),
            last_outside_round: log_store.last_outside_round.clone(),
        };
        let rival_term = network.rival_term.clone();
        let node = volume.node;
        let raft = Raft::new(node, Arc::new(config), network, log_store, state_machine).await;
        let raft = raft.map_err(|error| failed(error.to_string()))?;
        Ok(Self {
            id,
            node,
            metrics: raft.metrics(),
            raft,
            machine,
            machine_users,
            vote_pause,
            heartbeats,
            rival_term,
            volume,
            kept_log,
            notices,
            snapshot: Arc::default(),
            log,
            refill_index: AtomicU64::new(refill_index),
            has_diverged: AtomicBool::new(false),
            transferred_term: AtomicU64::new(0),
            faults,
        })
    }

    /// Whether this replica has just been started and must not vote yet.
    pub(crate) fn pauses_votes(&self) -> bool {
        self.vote_pause.is_on()
    }

    /// Whether this replica has forgotten entries that it once acknowledged, and does not have them
    /// back yet. It must neither vote nor campaign: the part of the log that it has may name it as
    /// a voter, even as the only one.
    pub(crate) fn is_filling(&self) -> bool {
        self.refill_index.load(Ordering::Acquire) != 0 || self.volume.is_older_copy()
    }

    /// Whether this replica may vote for a candidate. A filling one may not, except for an older
    /// copy in a group of two voters: the other has every committed entry, and needs this vote. The
    /// membership need not be committed, since a restarted replica cannot know that without a
    /// leader.
    pub(crate) fn may_vote(&self, request: &RequestVote) -> bool {
        if !self.is_filling() {
            return true;
        }
        let candidate = request.vote.and_then(|vote| vote.leader).unwrap_or_default();
        let is_pair = self.members().voters == BTreeSet::from([self.node, NodeId(candidate.node)]);
        is_pair && self.refill_index.load(Ordering::Acquire) == 0
    }

    /// Lets this replica campaign once its log is long enough.
    fn finish_refill(&self) {
        let index = self.refill_index.load(Ordering::Acquire);
        if index != 0 && has_index(&self.log, index) {
            self.refill_index.store(0, Ordering::Release);
            self.switch_elections(true);
        }
    }

    /// Whether a committed membership makes this replica a voter, and no change is under way.
    pub(crate) fn is_voter(&self) -> bool {
        let members = self.members();
        let is_complete = self.refill_index.load(Ordering::Acquire) == 0;
        is_complete && !members.is_joint && members.voters.contains(&self.node)
    }

    /// Whether the current leader has replaced entries that this replica has applied. That happens
    /// only if a majority has lost them.
    fn is_contradicted_by(&self, request: &AppendEntries) -> bool {
        let metrics = self.metrics.borrow_watched();
        let Some(applied) = &metrics.last_applied else {
            return false;
        };
        let term = |leader: Option<LeaderId>| leader.unwrap_or_default().term;
        let entries = request.entries.iter().filter_map(|entry| entry.log_id);
        let mut ids = request.previous.into_iter().chain(entries);
        term(request.vote.and_then(|vote| vote.leader)) >= metrics.current_term
            && ids.any(|id| id.index <= applied.index && term(id.leader) > applied.committed_leader_id().term)
    }

    /// Handles entries or a heartbeat from the group's leader.
    pub(crate) async fn append(&self, request: AppendEntries) -> Result<AppendEntriesAnswer, ReplicaError> {
        if self.is_contradicted_by(&request) {
            self.has_diverged.store(true, Ordering::Release);
        }
        if self.has_diverged.load(Ordering::Acquire) {
            return Err(ReplicaError::Other(DIVERGED.to_owned()));
        }
        let has_all_committed = includes_all_committed(&request);
        let is_heartbeat = request.entries.is_empty();
        let heartbeats = &self.heartbeats;
        let end = end_of(&request);
        // A repeated heartbeat bypasses this function, so it could not end the vote pause.
        let is_repeatable = is_heartbeat && !self.pauses_votes();
        let mut repeatable = is_repeatable.then(|| request.clone());
        let request = rpc::append(request)?;
        let range = rpc::RequestRange::of(&request);
        let arrived_at = Instant::now();
        let mut appending = pin!(self.raft.append_entries(request));
        let mut answer = match end {
            Some(end) if is_heartbeat => match timeout(times::HEARTBEAT_WAIT, &mut appending).await {
                Ok(appended) => range.encode(&appended?),
                Err(_) if heartbeats.promise(end, || self.vote()) => {
                    repeatable = None;
                    rpc::accepted()
                }
                Err(_) => range.encode(&appending.await?),
            },
            _ => range.encode(&appending.await?),
        };
        if !is_heartbeat {
            answer.stored_in_ms = arrived_at.elapsed().as_millis() as u32;
        }
        let is_accepted = matches!(answer.answer, Some(Answer::Success(_)));
        if is_accepted && let Some(end) = end {
            heartbeats.acknowledged(end);
            if let Some(heartbeat) = repeatable {
                heartbeats.allow_repetition(heartbeat);
                answer.is_repeatable = true;
            }
        }
        self.vote_pause.accepted(is_accepted && has_all_committed);
        self.finish_refill();
        Ok(answer)
    }

    /// Handles a repeated heartbeat without openraft. Returns false if it has to be sent in full.
    pub(crate) fn repeat_heartbeat(&self, heartbeat: &AppendEntries) -> bool {
        self.failure().is_none() && self.heartbeats.repeat(heartbeat, || self.vote())
    }

    /// Stops openraft's heartbeat timer, and its election timer while this replica leads or rests.
    /// Returns the end of the rest. The caller must call this again by then, and send a leader's
    /// heartbeats.
    pub(crate) fn pace_timers(&self) -> Option<Instant> {
        let rests_until = self.heartbeats.rests_until();
        self.switch_heartbeats(false);
        // A leader would campaign when its transfer times out, although it is meant to step down.
        self.switch_elections(rests_until.is_none() && !self.leads());
        rests_until
    }

    /// Leaves heartbeats and elections to openraft's timers again.
    pub(crate) fn resume_timers(&self) {
        self.switch_heartbeats(true);
        self.switch_elections(true);
    }

    /// Setting a switch wakes the group, so only a change does it.
    fn switch_heartbeats(&self, is_on: bool) {
        let switches = self.raft.runtime_config();
        if switches.is_tick_enabled() != is_on {
            switches.tick(is_on);
        }
    }

    /// Like `switch_heartbeats`. Elections stay off until a refill has ended.
    fn switch_elections(&self, is_wanted: bool) {
        let is_on = is_wanted && self.refill_index.load(Ordering::Acquire) == 0;
        let switches = self.raft.runtime_config();
        if switches.is_elect_enabled() != is_on {
            switches.elect(is_on);
        }
    }

    /// Sends a heartbeat to each follower, if this replica leads and has any.
    pub(crate) async fn send_heartbeats(&self) {
        let has_followers = {
            let metrics = self.metrics.borrow_watched();
            let mut replicas = metrics.replication.iter().flat_map(BTreeMap::keys);
            replicas.any(|node| *node != self.node)
        };
        if has_followers {
            // `failure` reports a group that has ended.
            let _ = self.raft.trigger().heartbeat().await;
        }
    }

    /// Whether this replica has promised its leader to elect no other.
    pub(crate) fn is_promised(&self) -> bool {
        fault!(self.faults, breaks_promises => return false);
        self.heartbeats.is_promised()
    }

    /// Ends the promise to a leader that transfers its leadership.
    pub(crate) fn release(&self, leader: Vote) {
        self.heartbeats.release(leader);
    }

    /// Handles a chunk of a snapshot, and installs the snapshot after the last one.
    pub(crate) async fn receive_chunk(&self, chunk: SnapshotChunk) -> Result<SnapshotProgress, ReplicaError> {
        let over = |vote| SnapshotProgress {
            vote: Some(vote),
            ..SnapshotProgress::default()
        };
        let term = |vote: Vote| vote.leader.unwrap_or_default().term;
        let vote = chunk.vote.unwrap_or_default();
        if let Some(own) = self.vote().filter(|own| term(*own) > term(vote)) {
            return Ok(over(own));
        }
        let receiver = self.snapshot.clone();
        let machine = self.machine.clone();
        let now = Instant::now();
        let received = simulation_env::blocking(move || receiver.receive(&*machine, chunk, now)).await;
        match received?? {
            Received::Progress(progress) => Ok(progress),
            Received::Complete(snapshot) => self.install(vote, *snapshot).await.map(over),
        }
    }

    /// Installs a snapshot. The caller must have checked it, because an error here ends the group.
    async fn install(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, ReplicaError> {
        tracing::debug!(group = self.id, "installing a snapshot");
        let vote = convert::vote(&vote);
        let response = self.raft.install_full_snapshot(vote, snapshot).await?;
        Ok(convert::vote_to_proto(&response.vote))
    }

    /// Drops the chunks of a snapshot that will not be completed.
    pub(crate) fn drop_stale_snapshot(&self) {
        self.snapshot.drop_stale(self.machine.applied_index().0);
    }

    /// Tells a candidate whether it would get this replica's vote.
    pub(crate) async fn grant_pre_vote(&self, request: &RequestVote) -> Result<VoteAnswer, ReplicaError> {
        let answer = self
            .raft
            .pre_vote(rpc::vote_request(request, self.vote()))
            .await?;
        let candidate = request.vote.and_then(|vote| vote.leader).unwrap_or_default();
        if answer.vote_granted && NodeId(candidate.node) < self.node {
            self.rival_term.fetch_max(candidate.term, Ordering::Relaxed);
        }
        Ok(rpc::voted_to_proto(&answer))
    }

    /// Handles a candidate's request for this replica's vote.
    pub(crate) async fn grant_vote(&self, request: &RequestVote) -> Result<VoteAnswer, ReplicaError> {
        let mut ends_promise = request.leadership_transfer;
        fault!(self.faults, breaks_promises => ends_promise = true);
        let _ballot = self
            .heartbeats
            .ballot(ends_promise)
            .ok_or(ReplicaError::Promised)?;
        let answer = self.raft.vote(rpc::vote_request(request, self.vote())).await?;
        Ok(rpc::voted_to_proto(&answer))
    }

    /// The error that ended the group, or `None` if it runs or was stopped on purpose.
    pub(crate) fn failure(&self) -> Option<String> {
        if self.has_diverged.load(Ordering::Acquire) {
            return Some(DIVERGED.to_owned());
        }
        match &self.metrics.borrow_watched().running_state {
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(failure) => Some(failure.to_string()),
        }
    }

    /// Whether this replica has neither log entries nor a vote.
    pub(crate) async fn is_pristine(&self) -> Result<bool, StartError> {
        // Asking openraft would wake the group.
        if self.log.state().last.is_some() {
            return Ok(false);
        }
        let initialized = self.raft.is_initialized().await;
        initialized.map(|is| !is).map_err(|error| self.failed(error))
    }

    /// Gives a new group its first membership. All nodes that call this must name the same voters.
    pub(crate) async fn initialize(&self, voters: BTreeMap<NodeId, String>) -> Result<(), StartError> {
        let members: BTreeMap<NodeId, BasicNode> = voters
            .into_iter()
            .map(|(id, address)| (id, BasicNode::new(address)))
            .collect();
        self.raft
            .initialize(members)
            .await
            .map_err(|error| self.failed(error))
    }

    /// Makes the only voter the leader at once, without an election timeout.
    pub(crate) async fn lead_if_alone(&self) -> Result<(), StartError> {
        if self.is_only_replica().await? && !self.leads() {
            let elected = self.raft.trigger().elect(false).await;
            elected.map_err(|error| self.failed(error))?;
        }
        Ok(())
    }

    /// Whether no other node has the group's log.
    pub(crate) async fn is_only_replica(&self) -> Result<bool, StartError> {
        let membership = self.effective_membership().await?;
        Ok(membership.nodes().map(|(id, _)| *id).eq([self.node]))
    }

    /// Whether this replica elects itself without asking another node.
    pub(crate) async fn is_only_voter(&self) -> Result<bool, StartError> {
        Ok(self.effective_membership().await?.voter_ids().eq([self.node]))
    }

    /// Asks openraft for the membership. Its metrics may lag behind, just after a start.
    async fn effective_membership(&self) -> Result<Membership, StartError> {
        let asked = self
            .raft
            .with_raft_state(|state| state.membership_state.effective().membership().clone());
        asked.await.map_err(|error| self.failed(error))
    }

    /// Waits until this node leads and has applied its log.
    pub(crate) async fn wait_for_lead(&self) -> Result<(), StartError> {
        let wait = self.raft.wait(Some(WAIT_MAX));
        let leads = wait.metrics(
            |metrics| {
                metrics.state == ServerState::Leader
                    && metrics.last_applied.as_ref().map(|id| id.index) >= metrics.last_log_index
            },
            "this node leads and has applied its log",
        );
        leads.await.map(drop).map_err(|error| self.failed(error))
    }

    fn failed(&self, error: impl ToString) -> StartError {
        StartError::of_group(self.id, error)
    }

    /// Whether this node leads the group, as far as it knows.
    pub(crate) fn leads(&self) -> bool {
        self.raft.is_leader()
    }

    /// Whether this node leads and has applied an entry of its own term, and thereby everything
    /// committed before.
    pub(crate) fn is_established_leader(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let applied = metrics.last_applied.as_ref();
        metrics.state == ServerState::Leader
            && applied.is_some_and(|id| id.committed_leader_id().term == metrics.current_term)
    }

    pub(crate) fn term(&self) -> u64 {
        self.metrics.borrow_watched().current_term
    }

    /// The group's leader, as far as this replica knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.metrics.borrow_watched().current_leader
    }

    /// Waits until this replica follows a leader that is none of these.
    pub(crate) async fn wait_for_other_leader(&self, known: [Option<NodeId>; 2]) {
        let mut metrics = self.raft.server_metrics();
        loop {
            let leader = metrics.borrow_watched().current_leader;
            if leader.is_some() && !known.contains(&leader) || metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Whether this node leads, and a quorum has answered it recently.
    pub(crate) fn has_quorum(&self) -> bool {
        self.since_quorum()
            .is_some_and(|since| since <= times::QUORUM_AGE_MAX)
    }

    /// Time since a quorum last answered this leader; none if this node does not lead. A transfer
    /// ends the leadership at once: the successor is elected without a delay, and its calls may
    /// never arrive here.
    fn since_quorum(&self) -> Option<Duration> {
        let metrics = self.metrics.borrow_watched();
        let is_transferred = self.transferred_term.load(Ordering::Acquire) == metrics.current_term;
        if metrics.state != ServerState::Leader || is_transferred {
            return None;
        }
        if metrics.membership_config.membership().voter_ids().count() == 1 {
            return Some(Duration::ZERO);
        }
        metrics
            .last_quorum_acked
            .as_ref()
            .map(|acked| openraft::Instant::elapsed(&**acked))
    }

    /// Begins to transfer the leadership to a voter. This replica does not lead again in its term.
    pub(crate) async fn transfer_leadership(&self, successor: NodeId) {
        self.transferred_term.store(self.term(), Ordering::Release);
        fault!(self.faults, grants_after_transfer => self.transferred_term.store(0, Ordering::Release));
        if let Err(error) = self.raft.trigger().transfer_leader(successor).await {
            tracing::warn!(%error, group = self.id, "transferring the leadership failed");
        }
    }

    /// The membership. It is committed unless a change is under way.
    pub(crate) fn members(&self) -> Members {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Members {
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            is_joint: membership.get_joint_config().len() > 1 || !is_membership_committed(&metrics),
            index: membership_index(&metrics),
        }
    }

    /// The replicas' addresses in the group's membership.
    pub(crate) fn addresses(&self) -> Vec<(NodeId, String)> {
        let metrics = self.metrics.borrow_watched();
        let nodes = metrics.membership_config.membership().nodes();
        nodes
            .filter(|(_, node)| !node.addr.is_empty())
            .map(|(id, node)| (*id, node.addr.clone()))
            .collect()
    }

    /// This replica's vote, which names the leader that it follows.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.log.vote()
    }

    /// Whether this leader may change the voters to these: every new one is complete, and so is a
    /// majority of all. A voter that is down does not hold up a change that others can carry.
    pub(crate) fn may_change_to(&self, voters: &BTreeSet<NodeId>, is_live: impl Fn(NodeId) -> bool) -> bool {
        let present = self.members().voters;
        let is_complete = |node: &NodeId| *node == self.node || is_live(*node) && self.is_caught_up(*node);
        voters.difference(&present).all(is_complete)
            && voters.iter().filter(|node| is_complete(node)).count() * 2 > voters.len()
    }

    /// Whether a replica has nearly all of this leader's log, and its last membership. A replica
    /// that was being filled is complete by then.
    pub(crate) fn is_caught_up(&self, node: NodeId) -> bool {
        let metrics = self.metrics.borrow_watched();
        let Some(last) = metrics.last_log_index else {
            return true;
        };
        let matched = metrics
            .replication
            .as_ref()
            .and_then(|replication| replication.get(&node));
        matched
            .and_then(Option::as_ref)
            .is_some_and(|id| id.index + CAUGHT_UP_LAG_MAX >= last && id.index >= membership_index(&metrics))
    }

    /// The highest index that this replica knows to be committed.
    pub(crate) fn committed_index(&self) -> LogIndex {
        let metrics = self.metrics.borrow_watched();
        metrics
            .cluster_committed
            .as_ref()
            .map_or(LogIndex(0), |id| LogIndex(id.index))
    }

    /// Number of entries that the slowest replica lacks; none if this node does not lead.
    pub(crate) fn lag(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        let last = metrics.last_log_index?;
        let behind = replication
            .values()
            .map(|matched| last.saturating_sub(matched.as_ref().map_or(0, |id| id.index)));
        behind.max()
    }

    /// Index up to which a replica has this leader's log; none if this node does not lead, or the
    /// replica does not belong to the group.
    fn matched(&self, node: NodeId) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let matched = metrics.replication.as_ref()?.get(&node)?;
        Some(matched.as_ref().map_or(0, |id| id.index))
    }

    /// Adds a replica without a vote, which starts to catch up.
    pub(crate) async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), ReplicaError> {
        let log = LogStore::new(self.log.clone());
        let synced = log.flushed(|log, flushed| log.end_transient(flushed));
        in_time(synced).await?;
        let adding = self.raft.add_learner(node, BasicNode::new(address), false);
        in_time(adding).await
    }

    /// Replaces the voters. They must be voters or learners already; all others leave the group.
    pub(crate) async fn set_voters(&self, voters: BTreeSet<NodeId>) -> Result<(), ReplicaError> {
        let change = ChangeMembers::ReplaceAllVoters(voters);
        in_time(self.raft.change_membership(change, false)).await
    }

    /// Removes replicas without a vote from the group.
    pub(crate) async fn remove_learners(&self, nodes: BTreeSet<NodeId>) -> Result<(), ReplicaError> {
        let change = ChangeMembers::RemoveNodes(nodes);
        in_time(self.raft.change_membership(change, false)).await
    }

    /// Replaces the voters and keeps the former ones as learners.
    pub(crate) async fn set_voters_retaining(&self, voters: BTreeSet<NodeId>) -> Result<(), ReplicaError> {
        let change = ChangeMembers::ReplaceAllVoters(voters);
        in_time(self.raft.change_membership(change, true)).await
    }

    /// Completes a change of the voters that an earlier leader has left in its joint configuration.
    /// openraft does not do that by itself, and no other change can follow. The change is undone if
    /// it would remove this leader. The former voters stay as learners.
    pub(crate) async fn finish_abandoned_change(&self) {
        fault!(self.faults, leaves_changes_joint => return);
        if !self.has_quorum() || !self.is_established_leader() {
            return;
        }
        let Some(voters) = self.abandoned_change() else {
            return;
        };
        tracing::info!(
            group = self.id,
            "finishing an earlier leader's change of the voters"
        );
        if let Err(error) = self.set_voters_retaining(voters).await {
            tracing::warn!(%error, group = self.id, "finishing the change of the voters failed");
        }
    }

    /// The voters that end a committed joint configuration.
    fn abandoned_change(&self) -> Option<BTreeSet<NodeId>> {
        let metrics = self.metrics.borrow_watched();
        let [old, new] = &metrics.membership_config.membership().get_joint_config()[..] else {
            return None;
        };
        let voters = if new.contains(&self.node) { new } else { old };
        is_membership_committed(&metrics).then(|| voters.clone())
    }

    /// The index committed now, once this leader has verified that it still leads. The error names
    /// the leader, if it is known.
    pub(crate) async fn read_index(&self) -> Result<LogIndex, Option<NodeId>> {
        match self.raft.get_read_log_id(ReadPolicy::LeaseRead).await {
            Ok((read, _)) => Ok(LogIndex(read.index())),
            Err(error) => Err(error.forward_to_leader().and_then(|forward| forward.leader_id)),
        }
    }

    /// Like `read_index`, for a reader that may wait until a follower has applied the index.
    pub(crate) async fn read_index_for_followers(&self) -> Result<LogIndex, Option<NodeId>> {
        // Boxed, because the callers' futures would be nested too deeply for the compiler.
        let index = Box::pin(self.read_index()).await?;
        self.notices.send(index.0, &Readers::All);
        Ok(index)
    }

    /// Waits until this replica has applied its log up to an index. Returns false on a timeout.
    pub(crate) async fn wait_applied(&self, index: LogIndex, within: Duration) -> bool {
        if self.machine.applied_index() >= index {
            return true;
        }
        let wait = self.raft.wait(Some(within));
        wait.applied_index_at_least(Some(index.0), "a read index is applied")
            .await
            .is_ok()
    }

    /// Writes a durable checkpoint. Returns false if nothing has changed since the last one.
    pub(crate) async fn checkpoint(&self) -> Result<bool, ReplicaError> {
        let applied = self.machine.applied().log_id;
        let Some(target) = applied.as_ref().map(|id| id.index) else {
            return Ok(false);
        };
        if self
            .machine
            .checkpointed()
            .and_then(|checkpointed| checkpointed.log_id)
            == applied
        {
            return Ok(false);
        }
        self.raft.trigger().snapshot().await?;
        let wait = self.raft.wait(Some(WAIT_MAX));
        let taken = wait.metrics(
            |metrics| metrics.snapshot.as_ref().is_some_and(|id| id.index >= target),
            "the checkpoint is durable",
        );
        taken.await?;
        Ok(true)
    }

    /// Purges the log up to an index that a checkpoint covers. Keeps entries that followers need
    /// after a snapshot.
    pub(crate) async fn purge(&self, covered: u64) {
        let mut index = self
            .kept_log
            .purgeable(covered, |follower| self.matched(follower));
        fault!(self.faults, keeps_no_log => index = covered);
        if index > 0
            && let Err(error) = self.raft.trigger().purge_log(index).await
        {
            tracing::warn!(%error, group = self.id, "purging the log failed");
        }
    }

    pub(crate) async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%error, group = self.id, "stopping the raft group failed");
        }
    }

    /// Stops the replica, and waits until its files can be removed. After a stop, openraft still
    /// reads and applies the entries that were committed.
    pub(crate) async fn stop_for_removal(&self) {
        self.stop().await;
        if timeout(WAIT_MAX, self.machine_users.closed()).await.is_err() {
            tracing::warn!(group = self.id, "removing a replica that is still at work");
        }
    }
}

fn has_index(log: &GroupLog, index: u64) -> bool {
    log.state().last.is_some_and(|last| last.index >= index)
}

fn is_membership_committed(metrics: &RaftMetrics<TypeConfig>) -> bool {
    metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
}

fn membership_index(metrics: &RaftMetrics<TypeConfig>) -> u64 {
    let id = metrics.membership_config.log_id();
    id.as_ref().map_or(0, |id| id.index)
}

async fn in_time<T, E: ToString>(change: impl Future<Output = Result<T, E>>) -> Result<(), ReplicaError> {
    match timeout(CHANGE_MAX, change).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(ReplicaError::Other(error.to_string())),
        Err(_) => Err(ReplicaError::Other("the membership change timed out".to_owned())),
    }
}

/// The configuration of openraft. It differs from the defaults in two ways that matter for safety.
///
/// `enable_leader_restore` is off. With it, a restarted leader campaigns at once, and its followers
/// vote in spite of their lease. It may have lost unsynced entries, and has to wait for its
/// `VotePause` like any other replica.
///
/// `allow_log_reversion` is on for every `durability.ack`. A follower may have lost entries that it
/// acknowledged: unsynced ones in a power failure (`quorum`, `received`), or all recent ones if its
/// volume was replaced by an older copy (also `quorum-synced`). Without the option, its leader
/// would send the same request again and again, and a debug build would panic. With it, the leader
/// searches for the last common entry. Entries that a quorum has accepted stay committed;
/// `VotePause` prevents that a replica without them is elected meanwhile.
fn config(id: GroupId) -> openraft::Config {
    openraft::Config {
        cluster_name: format!("group-{id}"),
        heartbeat_interval: times::BEAT.as_millis() as u64,
        heartbeat_min_interval: Some(times::RECENT_REQUEST.as_millis() as u64),
        election_timeout_min: times::ELECTION_MIN.as_millis() as u64,
        election_timeout_max: times::ELECTION_MAX.as_millis() as u64,
        install_snapshot_timeout: 300_000,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(true),
        // The node triggers checkpoints itself, and purges the log one checkpoint later.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        ..openraft::Config::default()
    }
}

/// The number of the meta group. Shard n is group n + 1.
pub(crate) const META_GROUP: u64 = 0;

/// The number of a shard's group.
pub(crate) fn group_of(shard: ShardId) -> u64 {
    u64::from(shard.0) + 1
}

#[cfg(test)]
mod tests;
