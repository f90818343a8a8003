//! The background task for streams. A shard's leader keeps its partitions in line with their
//! definitions and age limits. The meta group's leader enforces the limits of size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    NodeStreams, PartitionFacts, PartitionPlan, ShardCommand, ShardId, Stream, SyncPartitions, Trim,
    partition_command::Action, shard_command::Command,
};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::Streams;
use super::budget::{Limits, Usage, divide};
use crate::shard::{Slot, command};
use crate::time::{Clock, Ticks};

const INTERVAL: Duration = Duration::from_secs(1);
/// A full group refuses messages for this long after it was last found full.
const REFUSAL_MS: u64 = 2500;
/// While full groups keep their messages, small ones grow to their share. All stop growing when the
/// budget is exceeded by this part.
const OVERDRAFT_PART: u64 = 4;

impl Streams {
    /// Runs until the node stops.
    pub(crate) async fn run_upkeep(&self) {
        let mut ticks = Ticks::new(INTERVAL);
        let upkeep = async {
            loop {
                let generation = self.generation();
                let streams = self.all();
                let commands = self
                    .shards
                    .slots
                    .iter()
                    .filter_map(|slot| Some((slot.id, self.due(slot, &streams)?)));
                self.propose_all(commands).await;
                tokio::select! {
                    biased;
                    () = ticks.tick() => {
                        self.sample().await;
                        self.limit_sizes().await;
                    }
                    () = self.changed(generation) => {}
                }
            }
        };
        self.local.lifecycle.stop.run_until_cancelled(upkeep).await;
    }

    /// Commands that fail are proposed again in the next round.
    async fn propose_all(&self, batches: impl Iterator<Item = (ShardId, Vec<ShardCommand>)>) {
        let requests = batches.map(|(shard, commands)| self.shards.request_batch(shard, commands));
        let _ = timeout(INTERVAL, join_all(requests)).await;
    }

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

    /// The commands that a shard needs, if this node leads it.
    fn due(&self, slot: &Slot, streams: &[Arc<Stream>]) -> Option<Vec<ShardCommand>> {
        if !self.local.clock.is_known() {
            return None;
        }
        let group = slot.led_here()?;
        let sync = self.plans(slot.id);
        let now_ms = self.local.clock.now_ms();
        let mut commands = Vec::new();
        group.machine.read(|state| {
            let is_planned = state
                .partitions()
                .map(|partition| partition.plan())
                .eq(&sync.plans);
            if !is_planned && sync.version > state.streams_version() {
                commands.push(command(Command::SyncPartitions(sync)));
            }
            for stream in streams.iter().filter(|stream| stream.keep_for_ms > 0) {
                let before_ms = now_ms.saturating_sub(stream.keep_for_ms);
                if state
                    .partition(stream.id)
                    .is_some_and(|partition| partition.has_expired(before_ms))
                {
                    commands.push(
                        Action::Trim(Trim {
                            before_ms,
                            ..Trim::default()
                        })
                        .command(stream.id, 0, None),
                    );
                }
            }
        });
        (!commands.is_empty()).then_some(commands)
    }

    async fn limit_sizes(&self) {
        let streams = self.all();
        if streams.is_empty() || !self.are_managed_here() {
            return;
        }
        let refuses = self.local.observer.stream_policy().refuses;
        let has_tenants = self
            .meta
            .read(|state| state.tenants().is_some_and(|tenants| !tenants.from.is_empty()));
        let streams = streams.iter().map(|stream| (stream.id, &**stream)).collect();
        let limits = limits(&streams, &self.ask_nodes().await, has_tenants, refuses);
        let refuses_until_ms = if refuses {
            self.local.clock.now_ms() + REFUSAL_MS
        } else {
            0
        };
        let trim = |((stream, shard), bytes_max)| {
            let trim = Trim {
                before_ms: 0,
                bytes_max: Some(bytes_max),
                refuses_until_ms,
            };
            Some((
                ShardId::decode(shard)?,
                vec![Action::Trim(trim).command(stream, 0, None)],
            ))
        };
        self.propose_all(limits.into_iter().filter_map(trim)).await;
    }
}

/// The limits that bring each node and each stream within its budget.
fn limits(
    streams: &BTreeMap<u64, &Stream>,
    nodes: &[NodeStreams],
    has_tenants: bool,
    refuses: bool,
) -> Limits {
    let usage = |facts: &PartitionFacts| {
        let stream = streams.get(&facts.stream)?;
        Some(Usage {
            tenant: if has_tenants { tenant_of(stream) } else { "" },
            stream: facts.stream,
            shard: facts.shard,
            bytes: facts.bytes,
        })
    };
    let (mut limits, mut led) = (Limits::new(), BTreeMap::<u64, BTreeMap<u32, Usage<'_>>>::new());
    for node in nodes {
        for usage in node
            .partitions
            .iter()
            .filter(|facts| facts.leads)
            .filter_map(usage)
        {
            led.entry(usage.stream).or_default().insert(usage.shard, usage);
        }
        let mut replicas: Vec<_> = node.partitions.iter().filter_map(usage).collect();
        // The node has not measured its volume yet.
        if node.bytes_max == 0 {
            continue;
        }
        let bytes: u64 = replicas.iter().map(|usage| usage.bytes).sum();
        if refuses && bytes > node.bytes_max + node.bytes_max / OVERDRAFT_PART {
            for usage in &replicas {
                divide(&mut [*usage], usage.bytes.saturating_sub(1), &mut limits);
            }
        }
        divide(&mut replicas, node.bytes_max, &mut limits);
    }
    for (stream, partitions) in led
        .into_iter()
        .filter(|(stream, _)| streams[stream].bytes_max > 0)
    {
        divide(
            &mut Vec::from_iter(partitions.into_values()),
            streams[&stream].bytes_max,
            &mut limits,
        );
    }
    limits
}

/// The first level of a stream's filter, in a cluster with tenants.
fn tenant_of(stream: &Stream) -> &str {
    let filter = stream.filters.first().map_or("", String::as_str);
    let filter = filter.strip_prefix("$tenant/").unwrap_or(filter);
    filter.split('/').next().unwrap_or_default()
}
