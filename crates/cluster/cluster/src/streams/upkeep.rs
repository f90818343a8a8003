//! The background task for streams. A shard's leader keeps its partitions in line with their
//! definitions and age limits. The meta group's leader enforces the limits of size.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    PartitionPlan, ShardCommand, ShardId, Stream, SyncPartitions, Trim, partition_command::Action,
    shard_command::Command,
};
use cluster_state::MetaState;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Streams;
use super::drops::Drops;
use super::limits::{Ceiling, Sizes};
use crate::shard::{Shard, Slot, command};
use crate::time::{Clock, Ticks};

const INTERVAL: Duration = Duration::from_secs(1);

impl Streams {
    /// Runs until the node stops.
    pub(crate) async fn run_upkeep(&self) {
        let mut ticks = Ticks::new(INTERVAL);
        let mut ceiling = Ceiling::default();
        let mut drops = Drops::new();
        loop {
            let generation = self.generation();
            let streams = self.all();
            drops.report(&streams, &self.shards, &self.names);
            let slots = self.shards.slots.iter();
            let commands = slots.filter_map(|slot| Some((slot.id, self.due_commands(slot, &streams)?)));
            self.propose_all(commands).await;
            tokio::select! {
                biased;
                () = ticks.tick() => {
                    self.sample();
                    self.limit_sizes(&mut ceiling).await;
                }
                () = self.changed(generation) => {}
            }
        }
    }

    /// Proposes commands to their shards, and ignores failures: the next pass proposes them again.
    async fn propose_all(&self, batches: impl Iterator<Item = (ShardId, Vec<ShardCommand>)>) {
        let requests = batches.map(|(shard, commands)| self.shards.request_batch(shard, commands));
        let _ = timeout(INTERVAL, join_all(requests)).await;
    }

    /// The settings of all partitions that a shard should have, by this node's definitions.
    fn plans(&self, shard: ShardId) -> SyncPartitions {
        self.meta.read(|state| {
            let streams = state
                .streams()
                .iter()
                .filter(|stream| stream.shards.contains(&shard.into()));
            let mut plans: Vec<PartitionPlan> = streams.map(|stream| stream.plan()).collect();
            plans.sort_unstable_by_key(|plan| plan.stream);
            let version = state.streams().version();
            SyncPartitions { version, plans }
        })
    }

    /// The command that gives a shard the partitions that this node knows for it.
    pub(super) fn sync_command(&self, shard: ShardId) -> ShardCommand {
        command(Command::SyncPartitions(self.plans(shard)))
    }

    /// Like `sync_command`, but only if that would change the shard's partitions.
    pub(crate) fn due_sync(&self, id: ShardId, shard: &Shard) -> Option<ShardCommand> {
        let sync = self.plans(id);
        let is_due = shard.read(|state| {
            let plans = state.partitions().map(|partition| partition.plan());
            sync.version > state.streams_version() && plans.ne(&sync.plans)
        });
        is_due.then(|| command(Command::SyncPartitions(sync)))
    }

    /// The commands that a shard needs, if this node leads it.
    fn due_commands(&self, slot: &Slot, streams: &[Arc<Stream>]) -> Option<Vec<ShardCommand>> {
        if !self.local.clock.is_known() {
            return None;
        }
        let group = slot.led_here()?;
        let now_ms = self.local.clock.now_ms();
        let mut commands = Vec::from_iter(self.due_sync(slot.id, &group.machine));
        group.machine.read(|state| {
            for stream in streams.iter().filter(|stream| stream.keep_for_ms > 0) {
                let before_ms = now_ms.saturating_sub(stream.keep_for_ms);
                let partition = state.partition(stream.id);
                if partition.is_some_and(|partition| partition.has_expired(before_ms)) {
                    let trim = Trim {
                        before_ms,
                        ..Trim::default()
                    };
                    commands.push(Action::Trim(trim).command(stream.id, 0, None));
                }
            }
        });
        (!commands.is_empty()).then_some(commands)
    }

    /// The time before which a stream's messages are too old for readers, even if they share a
    /// block with younger ones. A group keeps unfinished messages at any age.
    pub(super) fn oldest_readable_ms(&self, stream: u64) -> u64 {
        let keep_for_ms = self.meta.read(|state| {
            let found = state
                .streams()
                .iter()
                .find(|known| known.id == stream && !known.is_group());
            found.map_or(0, |known| known.keep_for_ms)
        });
        if keep_for_ms == 0 {
            0
        } else {
            self.local.clock.now_ms().saturating_sub(keep_for_ms)
        }
    }

    /// Enforces the limits of size, if this node manages the streams.
    async fn limit_sizes(&self, ceiling: &mut Ceiling) {
        let streams = self.all();
        if streams.is_empty() || !self.are_managed_here() {
            *ceiling = Ceiling::default();
            if self.are_managed_here() {
                self.shards.room.set_refusing(Vec::new());
            }
            return;
        }
        let nodes = self.ask_nodes().await;
        let sizes = Sizes {
            streams: streams.iter().map(|stream| (stream.id, &**stream)).collect(),
            nodes: &nodes,
            has_tenants: self.meta.read(MetaState::has_tenants),
            when_full: self.local.observer.queue_policy().full_backlogs,
            now_ms: self.local.clock.now_ms(),
            faults: self.faults(),
        };
        self.shards.room.set_rotating(sizes.rotating());
        let trims = sizes.trims(ceiling);
        self.shards.room.set_refusing(sizes.refusing(&trims));
        let commands = trims.into_iter().filter_map(|((stream, shard), trim)| {
            let command = Action::Trim(trim).command(stream, 0, None);
            Some((ShardId::decode(shard)?, vec![command]))
        });
        self.propose_all(commands).await;
    }
}
