//! Answers requests from other nodes.
//!
//! `hello` and `adopt` serve nodes that look for a cluster or found one. All other requests arrive
//! on a stream, which `check_peer` accepts only from a node of this cluster with a matching
//! protocol and certificate. `Node::answer` then passes each request to the layer that handles it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use cluster_proto::{
    AdoptRequest, AdoptResponse, AppendEntries, Barrier, BarrierAnswer, Empty, Epoch, Failed, ForwardMessage,
    HeartbeatsRepeated, HelloRequest, HelloResponse, Introduction, JoinCluster, Kick, Kicked, LogIndex,
    Member, NodeId, Opening, Proposed, RenewLease, Sighting, TransferLeader, TransferLeaderAnswer,
    call_request, call_response, failed::Reason, kick,
};
use cluster_state::MetaState;
use futures_util::future::BoxFuture;
use metrics::{Counter, counter, describe_counter};
use tracing::{debug, warn};
use transport::{PeerService, Proof, Reply};

use super::Node;
use crate::base::times::TAKEOVER_WAIT;
use crate::base::{KickedBy, fault};
use crate::local::failed;
use crate::raft::{META_GROUP, Machine, RaftGroup, ReplicaError, rpc};

/// Time limit for a barrier. The node that asks repeats its request.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(900);
/// Interval for checking whether all routes of a node that was alone are announced.
const GROWN_PAUSE: Duration = Duration::from_millis(10);

/// The service for peers. It refuses requests once the node stops.
pub(super) struct Service {
    node: Weak<Node>,
    calls: Counter,
}

impl Service {
    pub(super) fn new(node: Weak<Node>) -> Self {
        describe_counter!(
            "flotilla_cluster_calls_received_total",
            "Calls and batches of forwarded messages that this node has received from other nodes"
        );
        let calls = counter!("flotilla_cluster_calls_received_total");
        Self { node, calls }
    }

    fn node(&self) -> Result<Arc<Node>, Failed> {
        self.node
            .upgrade()
            .filter(|node| !node.local.lifecycle.stop.is_cancelled())
            .ok_or(Failed::new(Reason::Stopping, ""))
    }
}

fn refused(detail: impl Into<String>) -> Failed {
    Failed::new(Reason::Refused, detail)
}

fn refusal(detail: &str) -> call_response::Body {
    call_response::Body::Failed(refused(detail))
}

/// Whether a node asks to join for itself. The address that it announces is the one that its
/// certificate was checked for.
fn is_from(member: Option<&Member>, from: &Introduction) -> bool {
    member.is_none_or(|member| (member.node, &member.address) == (from.node, &from.address))
}

impl Node {
    /// Checks a peer's certificate. It must be valid for the host at which the members know the
    /// peer, and for the one that it announces. A stolen certificate is thus of use for its own
    /// node only. The operator can confirm a move to another host by changing the seeds.
    fn check_certificate(&self, from: &Introduction, proof: &Proof) -> Result<(), Failed> {
        let known = self.meta.read(|state| {
            let member = state.member(from.node);
            member.map(|member| member.address.clone())
        });
        let known =
            known.filter(|address| !address.is_empty() && !self.is_seed_moved(address, &from.address));
        let mut addresses = known.iter().chain([&from.address]);
        let Some(address) = addresses.find(|address| !proof.covers(address)) else {
            return Ok(());
        };
        counter!("flotilla_cluster_peers_refused_total").increment(1);
        // Limit the warnings for all peers together: a refused peer tries again and again.
        let refused_certificates = &self.local.links.refused_certificates;
        if refused_certificates
            .lock()
            .should_log("a certificate of another node")
        {
            warn!(
                target: "audit",
                event = "peer refused",
                node = format!("{:016x}", from.node),
                name = from.name,
                address,
                "a peer is refused: its certificate is not valid for its address. Issue each node a certificate for the host in \
                 its cluster.advertise. If it has one, its key may have been stolen"
            );
        }
        Err(refused(format!(
            "the certificate is not valid for the host of {address}, this node's known address: check cluster.tls and cluster.advertise"
        )))
    }

    /// Whether this node's seeds name a member's new address and no longer its old one. The new one
    /// must be free, so that no member's certificate can stand in for another member.
    fn is_seed_moved(&self, old: &str, new: &str) -> bool {
        let is_seed = |address: &str| {
            let seeds = self.local.peer_config().map_or(&[][..], |config| &config.seeds);
            seeds.iter().any(|seed| seed == address)
        };
        let is_taken = |state: &MetaState| state.members().any(|member| member.address == new);
        is_seed(new) && !is_seed(old) && !self.meta.read(is_taken)
    }

    /// Remembers a caller whose cluster may have a member in this node's place.
    fn record_foreign_caller(&self, from: &Introduction, proof: &Proof) {
        fault!(self.local.config.faults, ignores_other_clusters => return);
        let is_foreign = !self.meta.is_founded() || from.cluster_id != self.local.identity.cluster_id();
        if from.founded && is_foreign && proof.covers(&from.address) && !self.meta.is_retired(from.node_id())
        {
            self.membership.other_cluster.note_caller(&from.address);
        }
    }
}

impl PeerService for Service {
    fn hello(&self, request: HelloRequest, proof: Proof) -> BoxFuture<'_, HelloResponse> {
        Box::pin(async move {
            let Ok(node) = self.node() else {
                return HelloResponse::default();
            };
            let mut refill_refusal = None;
            if let Some(other) = request.introduction {
                debug!(address = other.address, name = other.name, "hello");
                node.record_foreign_caller(&other, &proof);
                if node.membership.is_peer(&other) && node.check_certificate(&other, &proof).is_ok() {
                    node.membership.record_introduction(&other);
                    if request.asks_to_refill {
                        refill_refusal = Some(refusal_text(node.ops.can_refill(other.node_id()).await));
                    }
                }
            }
            let resize_refusal = match request.resize {
                Some(resize) => Some(refusal_text(node.ops.resize(resize, &proof).await)),
                None => None,
            };
            let mut members = node.meta.members();
            members
                .iter_mut()
                .for_each(|member| node.local.links.update_address(member));
            HelloResponse {
                introduction: Some(node.membership.introduction()),
                meta_leader: node.meta.leader().map_or(0, |leader| leader.0),
                members,
                refill_refusal,
                resize_refusal,
            }
        })
    }

    fn adopt(&self, request: AdoptRequest, proof: Proof) -> BoxFuture<'_, AdoptResponse> {
        Box::pin(async move {
            let judged = match self.node() {
                Ok(node) => match request.members.first() {
                    Some(founder) if !proof.covers(&founder.address) => {
                        Err("the founding node's certificate is not valid for its host".to_owned())
                    }
                    _ => node.membership.check_adoption(&request),
                },
                Err(_) => Err("this node is stopping".to_owned()),
            };
            AdoptResponse {
                accepted: judged.is_ok(),
                reason: judged.err().unwrap_or_default(),
            }
        })
    }

    fn check_peer(&self, opening: &Opening, proof: &Proof) -> Result<(), Failed> {
        let node = self.node()?;
        let from = opening
            .from
            .as_ref()
            .ok_or_else(|| refused("the request does not name its node"))?;
        node.record_foreign_caller(from, proof);
        if NodeId(opening.to) != node.local.id {
            return Err(refused(format!(
                "the request is for node {:016x}, but this is node {}",
                opening.to, node.local.id
            )));
        }
        let oldest = node.membership.oldest_protocol();
        let latest = node.local.config.protocol;
        if from.protocol_min > latest || from.protocol_max < oldest {
            return Err(refused(format!(
                "this node speaks versions {oldest} to {latest} of the peers' protocol, not {} to {}: start the later version of \
                 flotilla on both",
                from.protocol_min, from.protocol_max
            )));
        }
        let own = node.local.identity.cluster_id();
        if own.is_empty() || from.cluster_id != own {
            return Err(refused(
                "the node is not of this cluster: their cluster ids differ",
            ));
        }
        if node.meta.is_retired(from.node_id()) {
            let detail = "this node's id was retired: delete its data directory to join as a new node";
            return Err(Failed::new(Reason::Retired, detail));
        }
        node.check_certificate(from, proof)?;
        node.membership.record_introduction(from);
        if node.membership.cannot_catch_up() {
            let name = &node.local.config.name;
            return Err(refused(format!("{name} runs on an older copy: see its log")));
        }
        Ok(())
    }

    fn seen(&self, node: NodeId, from: &str, others: &[Sighting]) {
        if let Ok(own) = self.node()
            && let Some(peers) = &own.local.links.peers
        {
            peers.saw(node, from);
            peers.heard_of(others);
        }
    }

    fn call(&self, from: &Introduction, body: call_request::Body, reply: Reply) {
        self.calls.increment(1);
        match self.node() {
            Ok(node) => node.answer(from, body, reply),
            Err(stopping) => reply.send(call_response::Body::Failed(stopping)),
        }
    }

    fn forward(&self, from: &Introduction, messages: Vec<ForwardMessage>) {
        self.calls.increment(1);
        if let Ok(node) = self.node() {
            node.local.observer.forwarded(from.node_id(), messages);
        }
    }
}

impl Node {
    /// Answers a peer's request. Requests whose order matters are handled here; the others get a
    /// task each.
    fn answer(self: Arc<Self>, from: &Introduction, body: call_request::Body, reply: Reply) {
        use call_request::Body;
        if let Body::AppendEntries(AppendEntries {
            group: META_GROUP, ..
        })
        | Body::TransferLeader(TransferLeader {
            group: META_GROUP, ..
        }) = body
        {
            self.membership.heartbeats.note_leader(from.node_id());
        }
        match body {
            Body::AppendEntries(request) => {
                self.raft_call(request.group, RaftCall::Append(request), reply);
            }
            Body::RepeatHeartbeats(request) => reply.send(self.answer_heartbeats(from, &request.heartbeats)),
            Body::Vote(request) => self.raft_call(request.group, RaftCall::Vote(request), reply),
            Body::PreVote(request) => self.raft_call(request.group, RaftCall::PreVote(request), reply),
            Body::SnapshotChunk(chunk) => self.raft_call(chunk.group, RaftCall::Snapshot(chunk), reply),
            Body::TransferLeader(_) if self.local.lifecycle.is_stopping() => {
                reply.send(call_response::Body::TransferLeader(TransferLeaderAnswer {
                    accepted: false,
                    reason: "this node is stopping".to_owned(),
                }));
            }
            Body::TransferLeader(request) => {
                self.raft_call(request.group, RaftCall::Transfer(request), reply);
            }
            Body::Propose(propose) if propose.group != META_GROUP => {
                match self.shards.slot_of_group(propose.group) {
                    Some(slot) => slot.propose_forwarded(propose, reply),
                    None => reply.send(failed(Reason::NoReplica, None)),
                }
            }
            Body::PublishRetained(request) => self.shards.answer_retained_publish(request, reply),
            Body::LockTopics(request) => reply.send(self.shards.answer_lock(&request)),
            Body::QueuesGrew(grew) => {
                self.shards.queues_grew(NodeId(from.node), &grew);
                reply.send(call_response::Body::Done(Empty {}));
            }
            Body::Partition(request) => {
                let answer = self.streams.answer(request);
                tokio::spawn(async move { reply.send(answer.await) });
            }
            Body::KeyedRoutes(request) => self.routes.answer(request, reply),
            Body::AskStreams(_) => reply.send(call_response::Body::Streams(self.streams.local_facts())),
            Body::AskQueueEnds(ask) => reply.send(self.shards.answer_queue_ends(&ask)),
            Body::ShareTicketKeys(keys) => reply.send(self.key_sharing().answer(keys)),
            Body::Kick(kick) => self.answer_kick(kick, reply),
            Body::AskNumbers(_) => reply.send(call_response::Body::Numbers(self.local.observer.numbers())),
            Body::AskToMove(asked) => {
                reply.send(
                    if self.local.observer.move_clients(asked.count, asked.per_second) {
                        call_response::Body::Done(Empty {})
                    } else {
                        refusal("this node is already moving clients to other nodes")
                    },
                );
            }
            Body::RenewLease(request) => reply.send(self.answer_lease(from, &request)),
            Body::JoinCluster(join) if !is_from(join.member.as_ref(), from) => {
                reply.send(refusal(
                    "a node can only join for itself, with the address it announces",
                ));
            }
            waiting => {
                tokio::spawn(async move { reply.send(self.answer_later(waiting).await) });
            }
        }
    }

    /// Answers a request that may wait for a group, a disk or another node.
    async fn answer_later(self: Arc<Self>, body: call_request::Body) -> call_response::Body {
        use call_request::Body;
        match body {
            Body::Propose(propose) => match self.meta.write(propose.entry).await {
                Ok((index, meta)) => call_response::Body::Proposed(Proposed {
                    index: index.0,
                    meta: Some(meta),
                    ..Proposed::default()
                }),
                Err(failed) => call_response::Body::Failed(failed),
            },
            Body::ReadIndex(request) => self.shards.answer_read_index(request).await,
            Body::ReadRetained(request) => self.shards.answer_retained(request).await,
            Body::AwaitRouted(request) => self.shards.answer_routed(request).await,
            Body::SurveyRetained(request) => self.shards.answer_survey(request).await,
            Body::ReadRetainedPages(request) => self.shards.answer_retained_pages(request).await,
            Body::KeepBodies(request) => self.shards.answer_keep_bodies(request).await,
            Body::ReadSessions(request) => self.ops.answer_sessions(request).await,
            Body::AskCensus(request) => self.ops.answer_census(request).await,
            Body::Inspect(request) => self.ops.answer_inspect(request).await,
            Body::FetchQueues(request) => self.shards.answer_fetches(request).await,
            Body::FlushProposals(flush) => self.shards.answer_flush(flush).await,
            Body::AwaitOutbox(request) => self.shards.answer_outbox(request).await,
            Body::AskConnection(asked) => {
                call_response::Body::Connection(self.ops.observed_connection(asked.client).await)
            }
            Body::Barrier(barrier) => self.answer_barrier(barrier).await,
            Body::JoinCluster(join) => self.answer_join(join).await,
            _ => refusal("this request is not allowed on an open stream"),
        }
    }

    /// Closes a client's connection on this node. Answers once it has ended and its last commands
    /// are committed, or after `TAKEOVER_WAIT`.
    fn answer_kick(self: Arc<Self>, kick: Kick, reply: Reply) {
        let discards = kick.discards;
        let connection = |address| KickedBy::Connection { address, discards };
        let by = match kick.by {
            Some(kick::By::Operator(_)) => KickedBy::Operator,
            Some(kick::By::Address(address)) => connection(Some(address)),
            None => connection(None),
        };
        let kicked = self.local.observer.kick(&kick.client, Epoch(kick.epoch), by);
        tokio::spawn(async move {
            let gone = async {
                if let Some(kicked) = &kicked {
                    kicked.ended.wait().await;
                }
                // A connection that ended earlier may also have acknowledgements that are not
                // committed yet.
                if let Some(slot) = self.shards.slot_of_client(&kick.client) {
                    let _ = slot.proposer.flushed().await;
                }
            };
            // The answer is the same after a timeout: the caller does not wait longer either.
            let _ = tokio::time::timeout(TAKEOVER_WAIT, gone).await;
            let address = kicked.map(|kicked| kicked.address).unwrap_or_default();
            reply.send(call_response::Body::Kicked(Kicked { address }));
        });
    }

    fn answer_heartbeats(&self, from: &Introduction, heartbeats: &[AppendEntries]) -> call_response::Body {
        let repeat = |heartbeat: &AppendEntries| {
            if heartbeat.group == META_GROUP {
                self.membership.heartbeats.note_leader(from.node_id());
                return self.meta.group.repeat_heartbeat(heartbeat);
            }
            let slot = self.shards.slot_of_group(heartbeat.group);
            slot.and_then(|slot| slot.replica())
                .is_some_and(|replica| replica.repeat_heartbeat(heartbeat))
        };
        let accepted = heartbeats.iter().map(repeat).collect();
        call_response::Body::HeartbeatsRepeated(HeartbeatsRepeated { accepted })
    }

    fn answer_lease(&self, from: &Introduction, request: &RenewLease) -> call_response::Body {
        if request.node != from.node {
            return refusal("a node can only renew its own lease");
        }
        let heartbeats = &self.membership.heartbeats;
        heartbeats.note_protocol(from.node_id(), from.protocol_max);
        self.health.count_renewal(from.node_id());
        match self.membership.decide_lease(request) {
            Some(lease) => call_response::Body::Lease(lease),
            None => failed(Reason::NotLeader, self.meta.group.leader()),
        }
    }

    async fn answer_join(&self, join: JoinCluster) -> call_response::Body {
        let leads = self.meta.group.leads();
        let answer = match join.member {
            Some(member) if leads => self.membership.accept_join(member).await,
            _ => None,
        };
        match answer {
            Some(answer) => call_response::Body::Join(answer),
            None => failed(Reason::NotLeader, self.meta.group.leader()),
        }
    }

    /// Answers once this node has applied the meta group's log up to the caller's index. A node
    /// without clients only promises to do so before it serves. With `announced`, the caller is
    /// catching up: the answer then also waits until this node's routes are committed.
    async fn answer_barrier(&self, barrier: Barrier) -> call_response::Body {
        let serves = self.local.is_ready();
        let is_line_full = self.local.links.is_line_full();
        let answer = |meta_index| {
            call_response::Body::Barrier(BarrierAnswer {
                meta_index,
                serves,
                is_line_full,
            })
        };
        if !barrier.announced && self.membership.promise(LogIndex(barrier.meta_index)) {
            return answer(barrier.meta_index);
        }
        if !self
            .meta
            .wait_applied(LogIndex(barrier.meta_index), BARRIER_TIMEOUT)
            .await
        {
            return failed(Reason::Unknown, None);
        }
        if !barrier.announced {
            return answer(self.meta.applied_index().0);
        }
        // The caller may have just joined, so that this node is no longer alone.
        self.membership.refresh_members();
        let announced = async {
            while self.local.lease.is_growing() {
                tokio::time::sleep(GROWN_PAUSE).await;
            }
            self.routes.announcer.announced().await
        };
        match tokio::time::timeout(BARRIER_TIMEOUT, announced).await {
            Ok(index) => answer(index.max(LogIndex(barrier.meta_index)).0),
            Err(_) => failed(Reason::Unknown, None),
        }
    }

    fn raft_call(self: Arc<Self>, group: u64, call: RaftCall, reply: Reply) {
        if group == META_GROUP {
            return self.raft_call_of(self.meta.group.clone(), call, reply);
        }
        match self.shards.slot_of_group(group).and_then(|slot| slot.replica()) {
            Some(replica) => self.raft_call_of(replica, call, reply),
            None => reply.send(failed(Reason::NoReplica, None)),
        }
    }

    fn raft_call_of<M: Machine>(&self, replica: Arc<RaftGroup<M>>, call: RaftCall, reply: Reply) {
        let is_refused = match &call {
            // The leader transfers its leadership, which ends its lease, to a replica that has its
            // log. No vote pause is needed.
            RaftCall::Vote(request) if request.leadership_transfer => !replica.may_vote(request),
            RaftCall::Vote(request) | RaftCall::PreVote(request) => {
                replica.pauses_votes() || replica.is_promised() || !replica.may_vote(request)
            }
            RaftCall::Transfer(request) => NodeId(request.to) == self.local.id && replica.is_filling(),
            RaftCall::Append(_) | RaftCall::Snapshot(_) => false,
        };
        if is_refused {
            return reply.send(failed(Reason::NoReplica, None));
        }
        if let RaftCall::Transfer(request) = &call {
            replica.release(request.from.unwrap_or_default());
        }
        tokio::spawn(async move { reply.send(call.make(&replica).await.unwrap_or_else(raft_failure)) });
    }
}

/// A request of the Raft protocol.
enum RaftCall {
    Append(AppendEntries),
    Vote(cluster_proto::RequestVote),
    PreVote(cluster_proto::RequestVote),
    Transfer(TransferLeader),
    Snapshot(cluster_proto::SnapshotChunk),
}

impl RaftCall {
    async fn make<M: Machine>(self, group: &RaftGroup<M>) -> Result<call_response::Body, ReplicaError> {
        use call_response::Body;
        Ok(match self {
            RaftCall::Append(request) => Body::AppendEntries(group.append(request).await?),
            // Boxed, because every append would carry this large future.
            RaftCall::Snapshot(chunk) => Body::SnapshotProgress(Box::pin(group.receive_chunk(chunk)).await?),
            RaftCall::Vote(request) => Body::Vote(group.grant_vote(&request).await?),
            RaftCall::PreVote(request) => Body::Vote(group.grant_pre_vote(&request).await?),
            RaftCall::Transfer(request) => {
                let answer = group.raft.handle_transfer_leader(rpc::transfer(&request)).await?;
                Body::TransferLeader(TransferLeaderAnswer {
                    accepted: answer.is_ok(),
                    reason: refusal_text(answer),
                })
            }
        })
    }
}

fn raft_failure(error: ReplicaError) -> call_response::Body {
    if matches!(error, ReplicaError::Promised) {
        return failed(Reason::NoReplica, None);
    }
    let detail = error.to_string();
    // The sender repeats a snapshot often, and the full disk is in the log already.
    if !matches!(error, ReplicaError::NoRoom) {
        warn!(detail, "handling a raft request failed");
    }
    call_response::Body::Failed(Failed::new(Reason::Unknown, detail))
}

/// A result as peers expect it: the reason for a refusal, or the empty text for success.
fn refusal_text(result: Result<(), impl ToString>) -> String {
    result.err().map(|error| error.to_string()).unwrap_or_default()
}
