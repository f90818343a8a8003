//! The shards as this node sees them: its replicas, and proposals and reads that reach every shard.
//!
//! A shard is a Raft group that stores a part of the sessions, retained messages and streams,
//! selected by a hash. A node has a `Slot` for every shard, but may have replicas of only some. The
//! meta group is the Raft group that records the cluster's members and the placement of shards.

mod body_cache;
mod cache;
mod counts;
mod fetch_answers;
mod fetch_calls;
mod forecast;
mod intake;
mod machine;
mod named_bodies;
mod outbox;
mod outbox_waiters;
mod proposals;
mod publish_order;
mod queue_end;
mod queue_notices;
mod queues;
mod reads;
mod remote_queues;
mod retained;
mod retained_barrier;
mod retained_pages;
mod retained_questions;
mod slot;
mod topic_locks;
mod topic_turns;

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use cluster_proto::{ShardId, StreamRecord};
use cluster_state::shard_of;
use storage::{GroupId, GroupLog, RaftLog};
use tokio::sync::Semaphore;

use crate::base::{NodeQueues, StartError, fault, simulation_env};
use crate::local::LocalNode;
use crate::meta::MetaGroup;
use crate::raft::{Machine, RaftGroup, group_of};
use crate::room::Room;
use crate::time::{Clock, Rounds, Usage};

pub(crate) use body_cache::Bodies;
pub(crate) use intake::{Arrival, propose_here};
pub(crate) use machine::{RemoteOwners, Shard, ShardContext, StoppedShard};
pub use named_bodies::NamedBody;
pub(crate) use outbox_waiters::OutboxProgress;
pub use proposals::{Done, command};
pub use publish_order::{ForwardedRetained, retained_source};
pub(crate) use reads::{PAUSE, READ_TIMEOUT, voters_in};
pub(crate) use remote_queues::RemoteQueues;
pub use retained_barrier::RetainedBarrier;
pub use retained_pages::{RetainedRead, RetainedRoom};
pub(crate) use slot::{ShardTarget, Slot};
pub use topic_locks::TopicLock;
pub use topic_turns::{TopicTurn, name_hash};

/// All shards of the cluster.
pub struct Shards {
    local: Arc<LocalNode>,
    meta: Arc<MetaGroup>,
    /// One for each shard, whether it is placed here or not.
    pub(crate) slots: Vec<Arc<Slot>>,
    /// The log that all groups share.
    pub(crate) log: Arc<RaftLog>,
    pub(crate) context: ShardContext,
    pub(crate) room: Room,
    pub(crate) remote_queues: RemoteQueues,
    pub(crate) rounds: Arc<Rounds>,
    /// The unsent questions for the ends of session queues, by shard.
    end_questions: Vec<NodeQueues<queue_end::EndQuestion>>,
    /// The tasks that wait until a shard has published a message of its outbox, by shard.
    outbox_waiters: Vec<Arc<outbox_waiters::OutboxWaiters>>,
    /// The permits of this node's clients to release QoS 2 messages, by shard.
    outbox_permits: Vec<Arc<Semaphore>>,
    queue_notices: queue_notices::QueueNotices,
    named_bodies: named_bodies::NamedBodies,
    retained_questions: NodeQueues<retained_questions::Question>,
    topic_turns: Arc<topic_turns::TopicTurns>,
    /// The protocol version when the meta group was last asked.
    protocol: AtomicU32,
}

/// Reads the usage of this node. Calls to other nodes may outlive it, so this keeps no log open.
fn usage_reader(local: &LocalNode, log: &Arc<RaftLog>) -> impl Fn() -> Usage + use<> {
    let cores = tokio::runtime::Handle::current().metrics().num_workers();
    let (clock, log) = (local.clock.clone(), Arc::downgrade(log));
    move || {
        let (entries, sync) = log.upgrade().map(|log| log.pace()).unwrap_or_default();
        Usage {
            cores,
            sync,
            cpu_time: clock.cpu_time(),
            entries,
        }
    }
}

impl Shards {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        meta: &Arc<MetaGroup>,
        slots: Vec<Arc<Slot>>,
        log: RaftLog,
        context: ShardContext,
    ) -> Self {
        let log = Arc::new(log);
        let rounds = Rounds::new(
            local.clock.clone(),
            usage_reader(local, &log),
            local.config.has_rounds,
            local.config.faults,
        );
        Self {
            local: local.clone(),
            meta: meta.clone(),
            end_questions: slots.iter().map(|_| NodeQueues::default()).collect(),
            outbox_waiters: slots.iter().map(|_| Arc::default()).collect(),
            outbox_permits: slots.iter().map(|_| outbox::new_permits()).collect(),
            remote_queues: RemoteQueues::new(slots.len()),
            slots,
            log,
            context,
            room: Room::new(local, meta),
            rounds: Arc::new(rounds),
            queue_notices: queue_notices::QueueNotices::default(),
            named_bodies: named_bodies::NamedBodies::default(),
            retained_questions: NodeQueues::default(),
            topic_turns: Arc::default(),
            protocol: AtomicU32::new(0),
        }
    }

    /// The version of the protocol in use. Once that is this node's latest, it takes no lock.
    fn protocol(&self) -> u32 {
        if self.protocol.load(Ordering::Relaxed) < self.local.config.protocol {
            self.protocol.fetch_max(self.meta.protocol(), Ordering::Relaxed);
        }
        self.protocol.load(Ordering::Relaxed)
    }

    /// Gives a record of a stream the present time and date.
    pub fn stamp(&self, record: &mut StreamRecord) {
        self.stamp_at(record, self.local.clock.dated_now_ms());
    }

    /// Gives a record of a stream this time, and the date that belongs to it.
    pub fn stamp_at(&self, record: &mut StreamRecord, time_ms: u64) {
        record.stamp(time_ms, self.local.clock.date_of(time_ms));
    }

    /// The number of shards.
    pub fn count(&self) -> u16 {
        self.slots.len() as u16
    }

    /// The shard that keeps a client's session.
    pub fn shard_of_client(&self, client: &str) -> ShardId {
        ShardId(shard_of(client, self.count()))
    }

    /// The shard that keeps a topic's retained message.
    pub fn shard_of_topic(&self, topic: &str) -> ShardId {
        ShardId(shard_of(topic, self.count()))
    }

    pub(crate) fn slot(&self, shard: ShardId) -> Option<&Arc<Slot>> {
        self.slots.get(usize::from(shard))
    }

    pub(crate) fn slot_of_client(&self, client: &str) -> Option<&Arc<Slot>> {
        self.slot(self.shard_of_client(client))
    }

    /// The shard that a peer names by its number.
    pub(crate) fn slot_of_number(&self, shard: u32) -> Option<&Arc<Slot>> {
        self.slot(ShardId::decode(shard)?)
    }

    /// The shard that a peer names by its group.
    pub(crate) fn slot_of_group(&self, group: GroupId) -> Option<&Arc<Slot>> {
        self.slots.get(usize::try_from(group.checked_sub(1)?).ok()?)
    }

    pub(crate) fn replicas(&self) -> impl Iterator<Item = Arc<RaftGroup<Shard>>> + '_ {
        self.slots.iter().filter_map(|slot| slot.replica())
    }

    /// The replicas of the shards that this node leads.
    pub(crate) fn led_here(&self) -> impl Iterator<Item = Arc<RaftGroup<Shard>>> + '_ {
        self.slots.iter().filter_map(|slot| slot.led_here())
    }

    /// The error that ended one of the groups.
    pub(crate) fn failure(&self) -> Option<String> {
        let shard = self.replicas().find_map(|group| group.failure());
        shard.or_else(|| self.meta.group.failure())
    }

    /// The most that the next checkpoints of this node's groups will write.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        let shards = self.replicas().map(|replica| replica.machine.unwritten_bytes());
        shards.sum::<u64>() + self.meta.group.machine.unwritten_bytes()
    }

    /// A number that changes whenever a replica on this node applies an entry.
    pub(crate) fn progress(&self) -> u64 {
        let shards = self.replicas().map(|replica| replica.machine.applied_index().0);
        shards.fold(self.meta.applied_index().0, u64::wrapping_add)
    }

    /// The empty log of a shard whose earlier replica was removed from this node.
    pub(crate) fn erased_log(&self, shard: ShardId) -> Result<Option<GroupLog>, StartError> {
        fault!(self.local.config.faults, founds_again => return Ok(None));
        let log = &self.log;
        let id = group_of(shard);
        if !log.was_removed(id) {
            return Ok(None);
        }
        let log = log.group(id)?;
        Ok(log.state().last.is_none().then_some(log))
    }

    /// Starts this node's replica of a shard from the disk.
    pub(crate) async fn start_replica(&self, slot: &Arc<Slot>) -> Result<Arc<RaftGroup<Shard>>, StartError> {
        let id = group_of(slot.id);
        let shard = slot.id;
        let context = self.context.clone();
        let log = self.log.group(id)?;
        let bodies_log = log.clone();
        let machine = simulation_env::blocking(move || Shard::open(shard, id, context, bodies_log)).await;
        let machine = machine.map_err(|error| StartError::Storage(error.to_string()))?;
        let machine = Arc::new(machine.inspect_err(|error| log.note_damage(error))?);
        let (peers, faults) = (self.local.links.peers.clone(), self.local.config.faults);
        let group =
            Arc::new(RaftGroup::start(id, log, machine, peers, self.local.volume.clone(), faults).await?);
        slot.set_replica(Some(group.clone()));
        self.forecast_memory();
        for (client, epoch, waker) in self.remote_queues.wakers(slot.id) {
            group.machine.attach(&client, epoch, waker);
        }
        group.machine.enable_effects(self.local.is_alone());
        Ok(group)
    }

    /// The shards whose replicas on this node have a route for a topic.
    pub(crate) fn with_route_for(&self, topic: &str) -> impl Iterator<Item = ShardId> {
        let slots = self.slots.iter().zip(&*self.context.has_filters);
        // The flag spares a lock for each shard without subscriptions.
        slots
            .filter(move |(slot, has_filters)| {
                has_filters.load(Ordering::Acquire) && slot.has_route_for(topic)
            })
            .map(|(slot, _)| slot.id)
    }
}
