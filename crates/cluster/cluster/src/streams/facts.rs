//! Collects the *facts* of streams: the sizes, rates and consumers of their partitions. Operators
//! see them, and the cluster uses them to decide which streams are trimmed to fit the disk budget.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use cluster_proto::{AskStreams, NodeStreams, PartitionFacts, Stream};
use cluster_state::{Partition, ShardState};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Streams;
use crate::base::Ask;

/// Rates are averaged over the time since the oldest of this many samples.
const SAMPLES: usize = 6;
/// Deleted messages may occupy at least 1/16 of the disk budget before files are compacted.
const DELETED_BYTES_DIVISOR: u64 = 16;

/// A partition is busy if it gets this many messages a second.
const BUSY_PER_SECOND: f64 = 250.0;

/// A stream and the facts of its partitions.
#[derive(Clone, Debug)]
pub struct StreamStatus {
    /// The definition.
    pub stream: Arc<Stream>,
    /// The facts of each partition, or `None` if its leader has not answered.
    pub partitions: Vec<Option<PartitionFacts>>,
}

/// The numbers of appended and of finished messages, by stream and shard.
type Totals = BTreeMap<(u64, u32), (u64, u64)>;

/// Measurements that are taken every second.
#[derive(Default)]
pub(super) struct Samples {
    totals: Mutex<VecDeque<(Instant, Totals)>>,
    /// The ids of the streams with a partition that reaches `BUSY_PER_SECOND`.
    busy: Mutex<Vec<u64>>,
}

impl Streams {
    /// The facts of this node's replicas.
    pub fn local_facts(&self) -> NodeStreams {
        let streams = self.all();
        let budget = self.shards.room.stream_budget();
        let is_above_budget = self.stored_bytes() > budget.present_bytes();
        let limited = streams.iter().filter(|stream| stream.bytes_max > 0);
        let limited: BTreeSet<u64> = limited.map(|stream| stream.id).collect();
        let facts_of = |partition: &Partition| {
            // Listing the blocks takes time, and is done only if a limit may apply.
            let may_be_trimmed = is_above_budget || limited.contains(&partition.plan().stream);
            let order = may_be_trimmed.then(|| partition.trim_order());
            PartitionFacts {
                trim_order: Some(order.unwrap_or_default()),
                ..partition.facts()
            }
        };
        let mut partitions = Vec::new();
        for slot in &self.shards.slots {
            let Some(replica) = slot.replica() else { continue };
            let (mut facts, version): (Vec<_>, _) = replica.machine.read(|state| {
                let facts = state.partitions().map(facts_of).collect();
                (facts, state.streams_version())
            });
            // A partition that the shard has not created yet is reported as empty.
            for stream in streams
                .iter()
                .filter(|stream| stream.id > version && stream.shards.contains(&slot.id.into()))
            {
                if facts.iter().all(|known| known.stream != stream.id) {
                    facts.push(PartitionFacts {
                        stream: stream.id,
                        ..PartitionFacts::default()
                    });
                }
            }
            partitions.extend(facts.into_iter().map(|facts| PartitionFacts {
                shard: slot.id.into(),
                leads: replica.leads(),
                members: self.lenders.member_loans(slot.id, facts.stream),
                ..facts
            }));
        }
        self.add_elections(&streams, &mut partitions);
        if let Some((at, totals)) = self.samples.totals.lock().front() {
            let seconds = at.elapsed().as_secs_f64().max(1.0);
            for facts in partitions.iter_mut().filter(|facts| facts.leads) {
                let earlier = totals.get(&(facts.stream, facts.shard));
                let (appended, finished) = earlier.copied().unwrap_or_default();
                facts.appended_per_second = facts.appended_total.saturating_sub(appended) as f64 / seconds;
                facts.finished_per_second = facts.finished_total.saturating_sub(finished) as f64 / seconds;
            }
        }
        NodeStreams {
            bytes_max: budget.bytes_max,
            shrunk_bytes_max: budget.shrunk_bytes_max,
            partitions,
        }
    }

    /// The size of this node's replicas.
    fn stored_bytes(&self) -> u64 {
        let bytes_of = |state: &ShardState| state.partitions().map(Partition::bytes).sum::<u64>();
        let replicas = self.shards.replicas();
        replicas.map(|replica| replica.machine.read(bytes_of)).sum()
    }

    /// The ids of the streams that have a busy partition led by this node.
    pub fn busy_here(&self) -> Vec<u64> {
        self.samples.busy.lock().clone()
    }

    /// Records which node runs each integration (a connector to another system) in the facts of its
    /// first partition, if this node leads that partition.
    fn add_elections(&self, streams: &[Arc<Stream>], partitions: &mut [PartitionFacts]) {
        let is_first = |stream: &Stream, facts: &PartitionFacts| {
            facts.leads && (stream.id, stream.shards.first()) == (facts.stream, Some(&facts.shard))
        };
        let integrations = streams.iter().filter(|stream| stream.integration().is_some());
        let mut led = Vec::new();
        for stream in integrations {
            if let Some(index) = partitions.iter().position(|facts| is_first(stream, facts)) {
                led.push((stream, index));
            }
        }
        let mut elections = self.elections_of(led.iter().map(|(stream, _)| *stream));
        for (stream, index) in led {
            partitions[index].election = elections.remove(&stream.id);
        }
    }

    /// All streams and groups, with the facts of their partitions' leaders.
    pub async fn status(&self) -> Vec<StreamStatus> {
        let nodes = self.ask_nodes().await;
        let replicas = nodes.into_iter().flat_map(|node| node.partitions);
        let led = replicas.filter(|facts| facts.leads);
        let mut led: BTreeMap<_, _> = led.map(|facts| ((facts.stream, facts.shard), facts)).collect();
        let status = |stream: Arc<Stream>| StreamStatus {
            partitions: stream
                .shards
                .iter()
                .map(|shard| led.remove(&(stream.id, *shard)))
                .collect(),
            stream,
        };
        self.all().into_iter().map(status).collect()
    }

    /// The facts of all nodes that answer.
    pub(super) async fn ask_nodes(&self) -> Vec<NodeStreams> {
        let has_streams = self.meta.read(|state| state.streams().iter().len() > 0);
        let Some(peers) = self.local.links.peers.as_ref().filter(|_| has_streams) else {
            return vec![self.local_facts()];
        };
        let ask = |node| peers.ask(node, AskStreams {});
        let answers = join_all(self.meta.live_members().into_iter().map(ask)).await;
        let others = answers.into_iter().flatten();
        others.chain([self.local_facts()]).collect()
    }

    /// Lets deleted messages stay in the files only as far as the disk and its budget have room.
    fn limit_files(&self, facts: &NodeStreams) {
        // The node has not measured its volume yet.
        if facts.bytes_max == 0 {
            return;
        }
        let used: u64 = facts.partitions.iter().map(|facts| facts.bytes).sum();
        let budget = facts.shrunk_bytes_max.unwrap_or(facts.bytes_max);
        let free = budget.saturating_sub(used);
        let room = if self.shards.room.needs_cleanup() {
            0
        } else {
            free.max(budget / DELETED_BYTES_DIVISOR)
        };
        let replicas: Vec<_> = self.shards.replicas().collect();
        for replica in &replicas {
            replica.machine.limit_dead_bytes(room / replicas.len() as u64);
        }
    }

    /// Renews `Samples`, and the limit for deleted messages in files. It is called every second.
    pub(super) fn sample(&self) {
        let facts = self.local_facts();
        self.limit_files(&facts);
        let partitions = facts.partitions;
        let busy = partitions
            .iter()
            .filter(|facts| facts.appended_per_second >= BUSY_PER_SECOND);
        *self.samples.busy.lock() = busy.map(|facts| facts.stream).collect();
        let total = |facts: PartitionFacts| {
            let partition = (facts.stream, facts.shard);
            (partition, (facts.appended_total, facts.finished_total))
        };
        let mut samples = self.samples.totals.lock();
        samples.push_back((Instant::now(), partitions.into_iter().map(total).collect()));
        if samples.len() > SAMPLES {
            samples.pop_front();
        }
    }
}
