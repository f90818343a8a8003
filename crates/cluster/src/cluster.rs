//! The handle that the broker uses to propose commands to shards, read their state and reach other
//! nodes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster_proto::{
    FetchQueue, ForwardMessage, Owner, Publication, ShardCommand, ShardResponse, ShareMember,
};
use cluster_state::{ShardState, shard_of, source_number};
use tokio::time::timeout;
use transport::PeerError;

use crate::Status;
use crate::group::Group;
use crate::node::Inner;
use crate::proposer::BatchDone;
use crate::protocol::since;
use crate::raft::Machine;
use crate::shard::Shard;
use crate::slot::Slot;
use crate::view::sum;
use crate::{Clock, ClusterClock, Fetch, Outboxed, ProposeError, SessionInfo, SessionWaker, ShardId, Totals};

/// Called once with the response to a command, after the command is committed and applied.
pub type Done = Box<dyn FnOnce(Result<ShardResponse, ProposeError>) + Send>;
/// Called once when another node has received the messages, or when it is certain that it never
/// will.
pub type ForwardDone = Box<dyn FnOnce(Result<(), ProposeError>) + Send>;

/// Time limit for announcing a subscription. Longer than it takes to declare a silent node down.
const ANNOUNCE_WITHIN: Duration = Duration::from_secs(20);

/// Most messages of an outbox that are sent before the first of them is marked as done.
pub const OUTBOX_BATCH_MAX: usize = 256;

/// A running node's part in the cluster. Cheap to clone.
#[derive(Clone)]
pub struct Cluster(pub(crate) Arc<Inner>);

/// Another node to which a topic's messages are forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeRoute {
    /// The node's id.
    pub node: u64,
    /// The node only has subscribers whose sessions are kept in shards. It needs QoS 0 messages
    /// only: the shards deliver the others.
    pub qos_0_only: bool,
}

/// Filters whose route to a shard is not announced yet, from the response to a `Subscribe`.
#[derive(Clone, Debug, Default)]
pub struct Unannounced {
    /// The shard.
    pub shard: ShardId,
    /// Topic filters without `$share`.
    pub filters: Vec<String>,
    /// Index of the log entry that made the subscriptions.
    pub version: u64,
}

impl Cluster {
    /// This node's id, a random number.
    pub fn node_id(&self) -> u64 {
        self.0.node_id
    }

    /// Number of times that this node was started, or returned after it was declared down. It may
    /// grow while the node runs.
    pub fn incarnation(&self) -> u64 {
        self.0.identity.incarnation()
    }

    /// The id of this node's cluster; empty until the node belongs to one.
    pub fn cluster_id(&self) -> String {
        self.0.identity.cluster_id()
    }

    /// The number of shards.
    pub fn shards(&self) -> u16 {
        self.0.groups.slots.len() as u16
    }

    /// Whether this node may serve clients: it is a member, has caught up, holds its lease and is
    /// not stopping.
    pub fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    /// Whether this node holds its lease. Without it, messages above QoS 0 must not be
    /// acknowledged.
    pub fn may_acknowledge(&self) -> bool {
        self.0.membership.lease.is_held()
    }

    /// Whether this node is its cluster's only member. Then nothing needs to be announced or
    /// forwarded.
    pub fn is_alone(&self) -> bool {
        self.0.is_alone()
    }

    /// The cluster's clock.
    pub fn clock(&self) -> Arc<ClusterClock> {
        self.0.clock.clone()
    }

    /// State of the cluster as this node sees it.
    pub fn status(&self) -> Status {
        self.0.status()
    }

    /// The group, last applied index and state digest of each replica on this node, for tests.
    /// Replicas with the same index have the same digest. Shard n is group n + 1.
    #[doc(hidden)]
    pub fn digests(&self) -> Vec<(u64, u64, u64)> {
        let meta = self.0.groups.meta.machine.digest();
        let meta = (0, meta.0, meta.1);
        let shards = self.0.groups.slots.iter().filter_map(|slot| {
            let replica = slot.replica()?;
            let group = u64::from(slot.id) + 1;
            Some(
                replica
                    .machine
                    .read_applied(|state, index| (group, index, state.digest())),
            )
        });
        std::iter::once(meta).chain(shards).collect()
    }

    /// Number of shards that this node leads.
    pub fn leads_count(&self) -> usize {
        self.0
            .groups
            .slots
            .iter()
            .filter(|slot| slot.led_here().is_some())
            .count()
    }

    /// The shard that keeps a client's session.
    pub fn shard_of_client(&self, client: &str) -> ShardId {
        shard_of(client, self.shards())
    }

    /// The shard that keeps a topic's retained message.
    pub fn shard_of_topic(&self, topic: &str) -> ShardId {
        shard_of(topic, self.shards())
    }

    /// Proposes a command without blocking. `done` runs after the command is committed and applied,
    /// or at once if it is refused. It must not block.
    pub fn propose(&self, shard: ShardId, command: ShardCommand, done: Done) {
        self.propose_batch(
            shard,
            vec![command],
            Box::new(move |responses| {
                done(
                    responses
                        .and_then(|responses| responses.into_iter().next().ok_or(ProposeError::NoQuorum)),
                );
            }),
        );
    }

    /// Proposes a command without a response, after earlier commands. It may wait `within` this
    /// time to share a log entry with others. It is never refused for lack of room, so use it for
    /// few commands. A node that is stopping drops it.
    pub fn propose_soon(&self, shard: ShardId, command: ShardCommand, within: Duration) {
        if let Some(slot) = self.0.groups.slot(shard) {
            slot.proposer.propose_soon(command, within);
        }
    }

    /// Proposes commands in one log entry. They are applied in this order.
    pub fn propose_batch(&self, shard: ShardId, commands: Vec<ShardCommand>, done: BatchDone) {
        match self.0.groups.slot(shard) {
            Some(slot) => slot.proposer.propose(commands, done),
            None => done(Err(ProposeError::NoQuorum)),
        }
    }

    /// Proposes a command and waits for its response.
    pub async fn request(
        &self,
        shard: ShardId,
        command: ShardCommand,
    ) -> Result<ShardResponse, ProposeError> {
        self.0.shard_request(shard, command).await
    }

    /// Whether the shard's queue of proposals is above its limit. Connections then stop reading
    /// until their own proposals are complete.
    pub fn is_congested(&self, shard: ShardId) -> bool {
        self.0
            .groups
            .slot(shard)
            .is_some_and(|slot| slot.proposer.is_congested())
    }

    /// Registers the waker of a connection. It is called when the queue of the client's session
    /// grows.
    pub fn attach(&self, client: &str, epoch: u64, waker: Arc<dyn SessionWaker>) {
        let replica = self.slot_with(client).and_then(|slot| slot.replica());
        if let Some(replica) = &replica {
            replica.machine.attach(client, epoch, waker.clone());
        }
        // A replica that is behind does not know this connection yet. The shard's leader does.
        if replica.is_none_or(|replica| !replica.machine.is_owner(client, epoch)) {
            self.0.remote_queues.attach(client, epoch, waker);
        }
    }

    /// Removes the waker that was registered with this epoch.
    pub fn detach(&self, client: &str, epoch: u64) {
        if let Some(replica) = self.slot_with(client).and_then(|slot| slot.replica()) {
            replica.machine.detach(client, epoch);
        }
        self.0.remote_queues.detach(client, epoch);
    }

    /// The unacknowledged messages of a session from a sequence number on, oldest first.
    pub fn fetch(
        &self,
        client: &str,
        epoch: u64,
        from_sequence: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Fetch {
        let Some(slot) = self.slot_with(client) else {
            return Fetch::Gone;
        };
        if let Some(replica) = slot.replica() {
            let fetched = replica
                .machine
                .fetch(client, epoch, from_sequence, messages_max, bytes_max);
            if !matches!(fetched, Fetch::Gone)
                || replica.leads_surely()
                || !self.0.remote_queues.has(client, epoch)
            {
                return fetched;
            }
            // This replica leads but may not have applied the connection's CONNECT yet. It wakes
            // the session when it has.
            if replica.leads() {
                return Fetch::Loading;
            }
        }
        let request = FetchQueue {
            shard: u32::from(slot.id),
            client: client.to_owned(),
            epoch,
            from_sequence,
            messages_max: u32::try_from(messages_max).unwrap_or(u32::MAX),
            bytes_max: bytes_max as u64,
        };
        self.0.fetch_remote(slot, request)
    }

    /// Adds the other nodes and the shards to which a topic's messages go, each once.
    pub fn destinations(&self, topic: &str, nodes: &mut Vec<NodeRoute>, shards: &mut Vec<ShardId>) {
        // Check the lease before the table: once `is_growing` is false, the table contains all
        // routes.
        let alone = self.is_alone();
        let from_replicas = alone || self.0.membership.lease.is_growing();
        if !alone {
            self.0.groups.meta.machine.destinations(topic, nodes, shards);
        }
        if !from_replicas {
            return;
        }
        for slot in self.0.groups.slots.iter() {
            let has_route = |group: Arc<Group<Shard>>| group.machine.read(|state| state.has_route_for(topic));
            let wanted = !shards.contains(&slot.id) && slot.replica().is_some_and(has_route);
            if wanted {
                shards.push(slot.id);
            }
        }
    }

    /// A number that changes whenever the result of `destinations` may have changed.
    pub fn routes_generation(&self) -> u64 {
        self.0
            .groups
            .shard_context
            .routes_generation
            .load(Ordering::Acquire)
    }

    /// Counts another connected subscriber of a filter on this node. `durable`: a shard keeps its
    /// session.
    pub fn want(&self, filter: &str, durable: bool) {
        self.0.announcer.want(filter, durable);
    }

    /// Reverts one `want`.
    pub fn unwant(&self, filter: &str, durable: bool) {
        self.0.announcer.unwant(filter, durable);
    }

    /// Announces a client that is connected here as a member of a shared subscription. `filter` is
    /// the whole `$share/…`.
    pub fn join_share(&self, filter: &str, member: ShareMember) {
        let version = self.applied_of(&member.client);
        self.0.announcer.join_share(filter, member, version);
    }

    /// Removes a member of a shared subscription, or with `stays` keeps it as a member that is not
    /// connected.
    pub fn leave_share(&self, filter: &str, client: &str, stays: bool) {
        let version = self.applied_of(client);
        self.0.announcer.leave_share(filter, client, stays, version);
    }

    fn applied_of(&self, client: &str) -> u64 {
        let replica = self.slot_with(client).and_then(|slot| slot.replica());
        replica.map_or(0, |replica| replica.machine.applied_index())
    }

    /// Returns when every live node routes by the subscriptions made on this node before the call,
    /// and by the given routes to a shard. Returns at once on a node that is alone.
    ///
    /// # Errors
    /// The meta group has no leader with a quorum, so the state of the routing table is unknown.
    pub async fn announced(&self, shard: Option<Unannounced>) -> Result<(), ProposeError> {
        if self.is_alone() || self.0.config.faults.no_route_wait() {
            return Ok(());
        }
        let announcing = async {
            let mut index = self.0.announcer.announced().await;
            if let Some(Unannounced {
                shard,
                filters,
                version,
            }) = shard.filter(|shard| !shard.filters.is_empty())
            {
                index = index.max(self.0.announce_shard(shard, filters, version).await?);
            }
            // Include routes that existed before this call: other nodes may not have applied them
            // yet.
            let index = index.max(self.0.groups.meta_applied());
            self.0.barrier.wait(&self.0.groups, &self.0.links, index).await
        };
        timeout(ANNOUNCE_WITHIN, announcing)
            .await
            .unwrap_or(Err(ProposeError::NoQuorum))
    }

    /// Sends a publisher's messages to another node. `done` runs when that node has received them,
    /// or with `Gone` when it is declared down.
    ///
    /// # Errors
    /// The queue to that node is far above its limit. The messages are returned.
    pub fn forward(
        &self,
        node: u64,
        publisher: &str,
        messages: Vec<ForwardMessage>,
        done: ForwardDone,
    ) -> Result<(), Vec<ForwardMessage>> {
        let Some(peers) = &self.0.links.peers else {
            done(Err(ProposeError::Gone));
            return Ok(());
        };
        if !self.0.groups.is_live(node) {
            done(Err(ProposeError::Gone));
            return Ok(());
        }
        let done = Box::new(move |result: Result<(), PeerError>| {
            done(result.map_err(|_| ProposeError::Gone));
        });
        peers.forward(node, lane_of(publisher), messages, done)
    }

    /// Whether the queue to a node is above its limit. Then QoS 0 messages are dropped and
    /// publishers are paused.
    pub fn is_forward_congested(&self, node: u64, publisher: &str) -> bool {
        self.0
            .links
            .peers
            .as_ref()
            .is_some_and(|peers| peers.is_congested(node, lane_of(publisher)))
    }

    /// The lowest `source_number` that an outbox may still repeat while it sends this message.
    /// `None`: some members do not know `Append.source_floor` yet.
    pub fn source_floor(&self, outbox_number: u64) -> Option<u64> {
        let first = outbox_number.saturating_sub(OUTBOX_BATCH_MAX as u64);
        let is_known = self.protocol() >= since::SOURCE_FLOOR && !self.0.config.faults.shares_in_order();
        is_known.then(|| source_number(first))
    }

    /// Whether all members support the assignment of an outbox's messages to members of shared
    /// subscriptions.
    pub fn records_assignments(&self) -> bool {
        self.protocol() >= since::ASSIGNMENTS && !self.0.config.faults.chooses_again()
    }

    /// The pending messages of a shard's outbox with their numbers, oldest first. Empty unless this
    /// node leads the shard and is ready: otherwise its routes may be out of date. May read from
    /// disk.
    ///
    /// # Errors
    /// The oldest message cannot be read.
    pub fn outbox(&self, shard: ShardId, max: usize) -> Result<Vec<Outboxed>, ProposeError> {
        if !self.0.membership.lease.serves() {
            return Ok(Vec::new());
        }
        let group = self.0.groups.slot(shard).and_then(|slot| slot.led_here());
        let messages = group.map_or_else(|| Ok(Vec::new()), |group| group.machine.outbox(max));
        messages.map_err(|error| ProposeError::Storage(error.to_string()))
    }

    /// The current retained messages that match a filter.
    ///
    /// # Errors
    /// A shard that may keep some of them has no leader with a quorum.
    pub async fn retained(&self, filter: &str, limit: usize) -> Result<Vec<Publication>, ProposeError> {
        let shards = self.shards_of_filter(filter);
        let mut found = self.0.read_all_retained(shards, filter, "", limit).await?;
        found.truncate(limit);
        Ok(found)
    }

    /// A page of retained messages in the order of their topics, starting after the topic `behind`.
    ///
    /// # Errors
    /// The same as for `retained`.
    pub async fn retained_page(
        &self,
        filter: &str,
        behind: &str,
        limit: usize,
    ) -> Result<Vec<Publication>, ProposeError> {
        let shards = self.shards_of_filter(filter);
        let mut found = self.0.read_all_retained(shards, filter, behind, limit).await?;
        found.sort_by(|a, b| a.topic.cmp(&b.topic));
        found.truncate(limit);
        Ok(found)
    }

    /// Visits matching retained messages in this node's replicas. Complete only on a node that is
    /// alone.
    pub fn retained_local(&self, filter: &str, limit: usize, visit: &mut dyn FnMut(&Publication)) {
        let now_ms = self.0.clock.now_ms();
        let mut left = limit;
        for shard in self.shards_of_filter(filter) {
            if let Some(replica) = self.0.groups.slot(shard).and_then(|slot| slot.replica()) {
                replica.machine.retained(filter, now_ms, &mut left, visit);
            }
        }
    }

    fn shards_of_filter(&self, filter: &str) -> Vec<ShardId> {
        match filter.contains(['+', '#']) {
            true => (0..self.shards()).collect(),
            false => vec![self.shard_of_topic(filter)],
        }
    }

    /// The connection that owns a client's session, according to this node's replica of its shard.
    pub fn owner(&self, client: &str) -> Option<Owner> {
        self.0
            .groups
            .slot_of_client(client)?
            .replica()?
            .machine
            .owner(client)
    }

    /// The connection that owns a client's session, if it is on another node.
    pub fn owner_elsewhere(&self, client: &str) -> Option<Owner> {
        if self.is_alone() {
            return None;
        }
        let owner = self.owner(client)?;
        (owner.node != self.0.node_id).then_some(owner)
    }

    /// State of a client's session, according to this node's replica of its shard.
    pub fn session_info(&self, client: &str) -> Option<SessionInfo> {
        self.slot_with(client)?.replica()?.machine.session_info(client)
    }

    /// Totals of the shards that this node leads.
    pub fn totals(&self) -> Totals {
        let led = self.0.groups.led_here();
        sum(led.map(|group| group.machine.totals()))
    }

    /// Number of sessions with a nearly full queue, in the shards that this node leads. Visits
    /// every session.
    pub fn queues_near_limit(&self) -> u64 {
        let led = self.0.groups.led_here();
        led.map(|group| group.machine.read(ShardState::queues_near_limit))
            .sum()
    }

    fn slot_with(&self, client: &str) -> Option<&Arc<Slot>> {
        self.0.groups.slot_of_client(client)
    }
}

/// The stream for a publisher's messages. A publisher always uses the same one, which keeps its
/// messages in order.
fn lane_of(publisher: &str) -> u32 {
    u32::from(cluster_state::placement::slot_of(publisher)) % transport::LANES
}
