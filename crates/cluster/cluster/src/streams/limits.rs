//! Decides which partitions have to shrink or to refuse messages. Disks differ between nodes, so
//! replicas cannot decide this while they apply. One node computes `Trim` commands for all of them.
//!
//! Three limits apply: a stream's own `bytes_max`, its part of each node's disk budget, and
//! the *ceiling*. The ceiling matters only if full groups refuse new messages instead of dropping
//! old ones. For example, one group fills a budget of 100 GB and keeps all of it, while a second
//! may still grow to its share of 50 GB. At 125 GB, the node is at its ceiling. From then on, a
//! group that falls behind may not grow beyond the backlog that it had at that moment.
//!
//! If other files make a node's default budget shrink, a stream above its new share keeps the size
//! that it has: it drops an old message for each new one, or refuses if it is a group.
//!
//! A refusal lapses by itself, unless the next check renews it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::identity;

use cluster_proto::{NodeStreams, PartitionFacts, SizeLimit, Stream, Trim};
use cluster_state::Block;
use cluster_state::meta::tenant_of;

use super::budget::{FullStream, Limit, Limits, PartitionId, Usage, divide, equal_limits, id_of};
use crate::base::{FaultInjection, FullBacklogs, fault};

/// A full group refuses messages for this long after it was last found full.
const REFUSAL_MS: u64 = 2500;
/// The ceiling exceeds the budget by the budget divided by this.
const CEILING_DIVISOR: u64 = 4;
/// A group keeps up if its unfinished messages are younger than this.
const KEEPING_UP_MS: u64 = 3000;
/// Small backlogs may together take the budget divided by this, even at the ceiling. So a few long
/// jobs do not make a group refuse messages.
const SMALL_BACKLOGS_DIVISOR: u64 = 16;
/// A refusal that has lapsed. A `Trim` with it neither drops nor refuses unfinished messages.
const LAPSED_REFUSAL_MS: u64 = 1;
/// A stream counts as being at its limit if it lacks at most the limit divided by this, or a block.
const AT_LIMIT_DIVISOR: u64 = 8;
/// The largest size of a block of joined messages: the last one may almost double `Block::BYTES`.
/// A trim drops whole blocks, so it can leave a stream this far below its limit.
const JOINED_BYTES_MAX: u64 = 2 * Block::BYTES;

/// The facts of partitions, as their leaders report them.
type LedPartitions<'a> = BTreeMap<PartitionId, &'a PartitionFacts>;
/// Gives the bytes of a partition that count against a limit.
type SizeOf<'a> = &'a dyn Fn(&PartitionFacts) -> u64;

/// Each partition's numbers of (unfinished messages, dead letters) at the moment when one of its
/// nodes reached the ceiling.
#[derive(Default)]
pub(super) struct Ceiling {
    backlogs: BTreeMap<PartitionId, (u64, u64)>,
    /// Each partition's size at the moment when it exceeded its share of a shrunk budget.
    kept_bytes: BTreeMap<PartitionId, u64>,
}

/// The sizes of all partitions at one moment, and the settings that limit them.
pub(super) struct Sizes<'a> {
    pub(super) streams: BTreeMap<u64, &'a Stream>,
    pub(super) nodes: &'a [NodeStreams],
    pub(super) has_tenants: bool,
    pub(super) when_full: FullBacklogs,
    pub(super) now_ms: u64,
    pub(super) faults: FaultInjection,
}

impl Sizes<'_> {
    /// The commands that bring each stream and each node within its limit.
    pub(super) fn trims(&self, ceiling: &mut Ceiling) -> Vec<(PartitionId, Trim)> {
        let led = self.led();
        let above_own_limit = self.above_own_limit(&led, &|facts| facts.bytes, identity);
        let mut limits = vec![(
            SizeLimit::Stream,
            self.limits(&above_own_limit, SizeLimit::Stream),
        )];
        let mut at_ceiling = BTreeMap::new();
        let shrunk = self.shrunk_limits(&mut ceiling.kept_bytes);
        limits.push((SizeLimit::Disk, shrunk.clone()));
        for node in self
            .measured_nodes()
            .filter(|node| node.shrunk_bytes_max.is_none())
        {
            let full = self.divide(node.partitions.iter(), &|facts| facts.bytes, node.bytes_max);
            if self.refuses_at(SizeLimit::Disk)
                && self.kept_bytes(node, &full) > node.bytes_max + node.bytes_max / CEILING_DIVISOR
            {
                let groups = self.groups_on(node);
                let small_bytes = node.bytes_max / SMALL_BACKLOGS_DIVISOR / groups.len().max(1) as u64;
                at_ceiling.extend(groups.into_iter().map(|id| (id, small_bytes)));
            }
            limits.push((SizeLimit::Disk, self.disk_limits(node, &full)));
        }
        let mut lowest = lowest(limits);
        let mut trims = Vec::new();
        let mut full_of_letters = self.full_of_dead_letters(&led);
        ceiling.backlogs.retain(|id, _| at_ceiling.contains_key(id));
        for (id, small_bytes) in at_ceiling {
            let Some(facts) = led.get(&id) else { continue };
            let present = (facts.backlog, facts.dead_letters);
            let (backlog_max, letters_max) = *ceiling.backlogs.entry(id).or_insert(present);
            let keeps_up =
                facts.oldest_ms + KEEPING_UP_MS > self.now_ms || facts.backlog_bytes() <= small_bytes;
            let letters_grow = facts.bytes_of(facts.dead_letters.saturating_sub(letters_max)) > small_bytes;
            if letters_grow && self.drops_dead_letters(id) {
                full_of_letters.insert(id);
            }
            if letters_grow && !self.drops_dead_letters(id) || !keeps_up && facts.backlog >= backlog_max {
                // A trim without a size makes the group refuse messages, and deletes nothing.
                trims.push((id, self.trim(id, None, SizeLimit::Ceiling, true)));
                // A lapsed refusal would replace this one.
                if let Some((size, _)) = lowest.get_mut(&id) {
                    size.spares_unfinished = false;
                }
            }
        }
        for (id, (size, limit)) in lowest {
            let refuses =
                self.refuses_at(limit) || shrunk.contains_key(&id) || self.refuses_when_full(id.0, limit);
            trims.push((id, self.trim(id, Some(size), limit, refuses)));
        }
        // The last refusal counts, and only that of the ceiling stops the messages of outboxes.
        if self.when_full == FullBacklogs::Keep {
            trims.sort_by_key(|(_, trim)| trim.limit() == SizeLimit::Ceiling);
        }
        let drops = Trim {
            drops_dead_letters_until_ms: self.now_ms + REFUSAL_MS,
            ..Trim::default()
        };
        trims.extend(full_of_letters.into_iter().map(|id| (id, drops)));
        trims
    }

    /// The ids of the streams that further messages do not enlarge, because they are at a limit and
    /// drop their oldest messages there. That has to hold for each of a stream's partitions.
    pub(super) fn rotating(&self) -> Vec<u64> {
        let nearly = |limit: u64| limit.saturating_sub((limit / AT_LIMIT_DIVISOR).max(JOINED_BYTES_MAX));
        // A trim that drops one large message frees more than `nearly` allows for. So each
        // partition is counted with one more message of its average size.
        let with_next = |facts: &PartitionFacts| facts.bytes + facts.bytes_of(1);
        let mut full = self.above_own_limit(&self.led(), &with_next, nearly);
        full.retain(|stream| !self.refuses_when_full(stream.id, SizeLimit::Stream));
        for node in self.measured_nodes() {
            let budget = node.shrunk_bytes_max.unwrap_or(node.bytes_max);
            let mut on_node = self.divide(node.partitions.iter(), &with_next, nearly(budget));
            on_node.retain(|stream| node.shrunk_bytes_max.is_none() || !self.streams[&stream.id].is_group());
            on_node.retain(|stream| !self.refuses_when_full(stream.id, SizeLimit::Disk));
            full.extend(on_node);
        }
        let partitions = full.iter().flat_map(|stream| &stream.partitions);
        let at_limit: BTreeSet<_> = partitions.map(|usage| id_of(usage.facts)).collect();
        let is_at_limit = |stream: &Stream| {
            let mut shards = stream.shards.iter();
            shards.all(|shard| at_limit.contains(&(stream.id, *shard)))
        };
        let streams = self.streams.values();
        let rotating = streams.filter(|stream| is_at_limit(stream));
        rotating.map(|stream| stream.id).collect()
    }

    /// The ids of the backlogs that these commands stop at the nodes' budget, in any partition.
    pub(super) fn refusing(&self, trims: &[(PartitionId, Trim)]) -> Vec<u64> {
        let mut ids = BTreeSet::new();
        for ((stream, _), trim) in trims {
            let refuses = trim.refuses_until_ms > LAPSED_REFUSAL_MS && trim.limit() != SizeLimit::Stream;
            if refuses && self.when_full == FullBacklogs::Keep && self.streams[stream].is_group() {
                ids.insert(*stream);
            }
        }
        Vec::from_iter(ids)
    }

    /// The limits that stop the growth of streams above their share of a shrunk budget.
    fn shrunk_limits(&self, kept_bytes: &mut BTreeMap<PartitionId, u64>) -> Limits {
        let earlier = std::mem::take(kept_bytes);
        let mut limits = Limits::new();
        for node in self.nodes {
            let Some(budget) = node.shrunk_bytes_max else {
                continue;
            };
            for mut stream in self.divide(node.partitions.iter(), &|facts| facts.bytes, budget) {
                let (mut present, mut kept) = (0, 0);
                for usage in &stream.partitions {
                    let id = id_of(usage.facts);
                    present += usage.bytes;
                    kept += *kept_bytes
                        .entry(id)
                        .or_insert(*earlier.get(&id).unwrap_or(&usage.bytes));
                }
                stream.share = stream.share.max(kept);
                if present > stream.share {
                    limits.extend(stream.limits(self.streams[&stream.id].is_group()));
                }
            }
        }
        limits
    }

    fn led(&self) -> LedPartitions<'_> {
        let replicas = self.nodes.iter().flat_map(|node| &node.partitions);
        let led = replicas.filter(|facts| facts.leads && self.streams.contains_key(&facts.stream));
        led.map(|facts| (id_of(facts), facts)).collect()
    }

    /// The nodes with a budget. A node reports 0 until it has measured its volume.
    fn measured_nodes(&self) -> impl Iterator<Item = &NodeStreams> {
        self.nodes.iter().filter(|node| node.bytes_max > 0)
    }

    /// Whether groups refuse new messages at a limit. Otherwise they drop the oldest.
    fn refuses_at(&self, limit: SizeLimit) -> bool {
        match self.when_full {
            FullBacklogs::Keep => limit != SizeLimit::Stream,
            FullBacklogs::DropNew => true,
            FullBacklogs::DropOldest => false,
        }
    }

    fn refuses_when_full(&self, stream: u64, limit: SizeLimit) -> bool {
        let refuses =
            |stream: &&Stream| self.refuses_at(limit) && stream.is_group() || stream.is_of_consumer();
        self.streams.get(&stream).is_some_and(refuses)
    }

    /// Whether a full partition drops new dead letters instead of refusing new messages. Otherwise
    /// the dead letters of one broken device could shut all devices out of an integration.
    fn drops_dead_letters(&self, (stream, _): PartitionId) -> bool {
        let stream = self.streams.get(&stream);
        self.when_full == FullBacklogs::DropNew
            && stream.is_some_and(|stream| stream.integration().is_some() && !stream.is_of_consumer())
    }

    /// The partitions of integrations whose dead letters take over half of the available room. They
    /// are found by checking twice the size of their dead letters against the limits.
    fn full_of_dead_letters(&self, led: &LedPartitions<'_>) -> BTreeSet<PartitionId> {
        if self.when_full != FullBacklogs::DropNew {
            return BTreeSet::new();
        }
        let size = |facts: &PartitionFacts| {
            if self.drops_dead_letters(id_of(facts)) {
                2 * facts.dead_letter_bytes
            } else {
                facts.bytes
            }
        };
        let mut full = self.above_own_limit(led, &size, identity);
        for node in self.measured_nodes() {
            full.extend(self.divide(node.partitions.iter(), &size, node.bytes_max));
        }
        let too_large = full
            .iter()
            .flat_map(|stream| equal_limits(&stream.partitions, stream.share).into_keys());
        too_large.filter(|id| self.drops_dead_letters(*id)).collect()
    }

    /// The streams that have to shrink to bring partitions of these sizes within a budget.
    fn divide<'a>(
        &'a self,
        partitions: impl Iterator<Item = &'a PartitionFacts>,
        size: SizeOf<'_>,
        budget: u64,
    ) -> Vec<FullStream<'a>> {
        let usage = partitions.filter_map(|facts| self.usage(facts, size(facts)));
        divide(usage.collect(), budget)
    }

    fn usage<'a>(&'a self, facts: &'a PartitionFacts, bytes: u64) -> Option<Usage<'a>> {
        let filter = self.streams.get(&facts.stream)?.filters.first();
        Some(Usage {
            tenant: match filter {
                Some(filter) if self.has_tenants => tenant_of(filter),
                _ => "",
            },
            facts,
            bytes,
        })
    }

    /// The streams that exceed the `threshold` of their `bytes_max`.
    fn above_own_limit<'a>(
        &'a self,
        led: &LedPartitions<'a>,
        size: SizeOf<'_>,
        threshold: fn(u64) -> u64,
    ) -> Vec<FullStream<'a>> {
        let mut full = Vec::new();
        for stream in self.streams.values().filter(|stream| stream.bytes_max > 0) {
            let partitions = led.range((stream.id, 0)..=(stream.id, u32::MAX));
            full.extend(self.divide(
                partitions.map(|(_, facts)| *facts),
                size,
                threshold(stream.bytes_max),
            ));
        }
        full
    }

    /// The limits for the partitions of these streams.
    fn limits(&self, full: &[FullStream<'_>], limit: SizeLimit) -> Limits {
        let limits_of = |stream: &FullStream<'_>| stream.limits(self.refuses_when_full(stream.id, limit));
        full.iter().flat_map(limits_of).collect()
    }

    /// The limits for the partitions of the streams that exceed their share of a node's budget.
    fn disk_limits(&self, node: &NodeStreams, full: &[FullStream<'_>]) -> Limits {
        let halves = node
            .partitions
            .iter()
            .map(|facts| (id_of(facts), Limit::strict(facts.bytes / 2)));
        fault!(self.faults, ignores_shares => if !full.is_empty() { return halves.collect() });
        self.limits(full, SizeLimit::Disk)
    }

    /// The size of a node's partitions after the limits, if groups keep backlogs and dead letters.
    fn kept_bytes(&self, node: &NodeStreams, full: &[FullStream<'_>]) -> u64 {
        let known = node
            .partitions
            .iter()
            .filter(|facts| self.streams.contains_key(&facts.stream));
        let mut kept: u64 = known.map(|facts| facts.bytes).sum();
        for stream in full
            .iter()
            .filter(|stream| self.streams[&stream.id].plan().keeps_finished)
        {
            let mut needed = 0;
            for Usage { facts, .. } in &stream.partitions {
                kept -= facts.bytes;
                needed += facts.bytes_of(facts.backlog + facts.dead_letters);
            }
            kept += needed.max(stream.share);
        }
        kept
    }

    fn groups_on(&self, node: &NodeStreams) -> BTreeSet<PartitionId> {
        let is_group = |facts: &&PartitionFacts| {
            self.streams
                .get(&facts.stream)
                .is_some_and(|stream| stream.is_group())
        };
        node.partitions.iter().filter(is_group).map(id_of).collect()
    }

    fn trim(&self, id: PartitionId, size: Option<Limit>, limit: SizeLimit, refuses: bool) -> Trim {
        let mut trim = Trim {
            bytes_max: size.map(|size| size.bytes_max),
            keeps_room_for_backlog: self.drops_dead_letters(id),
            ..Trim::default()
        };
        if size.is_some_and(|size| size.spares_unfinished) {
            trim.refuses_until_ms = LAPSED_REFUSAL_MS;
        } else if refuses {
            trim.refuses_until_ms = self.now_ms + REFUSAL_MS;
        }
        trim.set_limit(limit);
        trim
    }
}

/// The lowest size for each partition, and the limit that it comes from.
fn lowest(limits: Vec<(SizeLimit, Limits)>) -> BTreeMap<PartitionId, (Limit, SizeLimit)> {
    let mut lowest = BTreeMap::new();
    for (limit, sizes) in limits {
        for (id, size) in sizes {
            let (known, source) = lowest.entry(id).or_insert((size, limit));
            (known.bytes_max, *source) = (size.bytes_max, limit).min((known.bytes_max, *source));
            known.spares_unfinished &= size.spares_unfinished;
        }
    }
    lowest
}

#[cfg(test)]
mod tests {
    use cluster_proto::{TrimClass, TrimOrder, TrimSlice};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// A stream with partitions in the shards 0 and 1.
    fn stream(id: u64, name: &str, bytes_max: u64) -> Stream {
        Stream {
            id,
            name: name.to_owned(),
            shards: vec![0, 1],
            keep_for_ms: 1000,
            bytes_max,
            ..Stream::default()
        }
    }

    /// A node that leads these partitions, each with one message of the given class and size.
    fn node(bytes_max: u64, partitions: &[(PartitionId, TrimClass, u64)]) -> NodeStreams {
        let facts = |&((stream, shard), class, bytes): &(PartitionId, TrimClass, u64)| {
            let slices = vec![TrimSlice {
                class: class.into(),
                bytes,
                last_ms: 1,
            }];
            PartitionFacts {
                stream,
                shard,
                leads: true,
                bytes,
                messages: 1,
                backlog: u64::from(class == TrimClass::Unfinished),
                trim_order: Some(TrimOrder { slices }),
                ..PartitionFacts::default()
            }
        };
        NodeStreams {
            bytes_max,
            shrunk_bytes_max: None,
            partitions: partitions.iter().map(facts).collect(),
        }
    }

    /// A node whose partitions hold messages of this size.
    fn node_with(message_bytes: u64, bytes_max: u64, partitions: &[(PartitionId, u64)]) -> NodeStreams {
        let unfinished = |&(id, bytes)| (id, TrimClass::Unfinished, bytes);
        let mut node = node(bytes_max, &Vec::from_iter(partitions.iter().map(unfinished)));
        for facts in &mut node.partitions {
            facts.messages = facts.bytes / message_bytes;
        }
        node
    }

    fn sizes<'a>(streams: &'a [Stream], nodes: &'a [NodeStreams], refuses: bool) -> Sizes<'a> {
        Sizes {
            streams: streams.iter().map(|stream| (stream.id, stream)).collect(),
            nodes,
            has_tenants: false,
            when_full: if refuses {
                FullBacklogs::DropNew
            } else {
                FullBacklogs::DropOldest
            },
            now_ms: 10_000,
            faults: FaultInjection::default(),
        }
    }

    #[test]
    fn a_group_neither_drops_nor_refuses_while_another_partition_has_finished_messages() {
        let partitions = [
            ((1, 0), TrimClass::Finished, 70),
            ((1, 1), TrimClass::Unfinished, 75),
        ];
        for (own_limit, budget) in [(80, 1000), (0, 80), (80, 90)] {
            let streams = [stream(1, "$share/g/#", own_limit)];
            let nodes = [node(budget, &partitions)];
            for refuses in [false, true] {
                let trims = sizes(&streams, &nodes, refuses).trims(&mut Ceiling::default());
                let [(id, trim)] = &trims[..] else {
                    panic!("{trims:?}")
                };
                assert_eq!((*id, trim.bytes_max), ((1, 0), Some(5)));
                assert_eq!(trim.refuses_until_ms, LAPSED_REFUSAL_MS);
            }
        }
    }

    #[test]
    fn a_shrunk_budget_keeps_the_present_sizes_and_makes_backlogs_refuse() {
        let streams = [stream(1, "log", 0), stream(2, "$share/g/#", 0)];
        let mut ceiling = Ceiling::default();
        let mut trims = |bytes| {
            let nodes = [NodeStreams {
                shrunk_bytes_max: Some(20),
                ..node(
                    1000,
                    &[(1, 0), (2, 0)].map(|id| (id, TrimClass::Unfinished, bytes)),
                )
            }];
            let trims = sizes(&streams, &nodes, false).trims(&mut ceiling).into_iter();
            Vec::from_iter(trims.map(|(id, trim)| (id, trim.bytes_max, trim.refuses_until_ms > 10_000)))
        };
        assert_eq!(trims(300), []);
        assert_eq!(trims(310), [((1, 0), Some(300), true), ((2, 0), Some(300), true)]);
    }

    #[test]
    fn a_stream_rotates_near_its_own_limit_unless_it_refuses() {
        let streams = [stream(1, "log", 8 * MIB), stream(2, "$share/g/#", 8 * MIB)];
        let rotating = |bytes, refuses| {
            let ids = [(1, 0), (1, 1), (2, 0), (2, 1)];
            let nodes = [node_with(1, 100 * MIB, &ids.map(|id| (id, bytes / 2)))];
            sizes(&streams, &nodes, refuses).rotating()
        };
        assert_eq!(rotating(7 * MIB - 2, false), [0_u64; 0]);
        assert_eq!(rotating(7 * MIB, false), [1, 2]);
        assert_eq!(rotating(9 * MIB, true), [1]);
    }

    #[test]
    fn a_small_stream_still_rotates_after_it_has_dropped_its_largest_block() {
        let streams = [stream(1, "log", MIB)];
        let largest_block = 2 * (Block::BYTES - 1);
        let left = (MIB + 1 - largest_block).div_ceil(2);
        let nodes = [node_with(1, 100 * MIB, &[((1, 0), left), ((1, 1), left)])];
        assert_eq!(sizes(&streams, &nodes, false).rotating(), [1]);
    }

    #[test]
    fn a_stream_still_rotates_after_it_has_dropped_a_large_message() {
        for (own_limit, budget) in [(11 * MIB, 100 * MIB), (0, 11 * MIB)] {
            let streams = [stream(1, "log", own_limit)];
            let rotating = |message_bytes| {
                let partitions = [((1, 0), 4 * MIB), ((1, 1), 4 * MIB)];
                sizes(&streams, &[node_with(message_bytes, budget, &partitions)], false).rotating()
            };
            assert_eq!(rotating(4 * MIB), [1]);
            assert_eq!(rotating(100), [0_u64; 0]);
        }
    }

    #[test]
    fn a_stream_rotates_at_its_disk_share_only_if_no_partition_has_room() {
        let streams = [stream(1, "large", 0), stream(2, "small", 0)];
        let rotating = |second_budget| {
            let on = |shard| [((1, shard), 7 * MIB), ((2, shard), MIB)];
            let nodes = [node_with(1, 8 * MIB, &on(0)), node_with(1, second_budget, &on(1))];
            sizes(&streams, &nodes, false).rotating()
        };
        assert_eq!(rotating(9 * MIB), [1]);
        assert_eq!(rotating(16 * MIB), [0_u64; 0]);
    }

    #[test]
    fn a_group_at_the_ceiling_refuses_only_after_many_further_dead_letters() {
        let group = Stream {
            name: "$share/g/#".to_owned(),
            ..Stream::default()
        };
        let mut ceiling = Ceiling::default();
        for (dead_letters, refuses) in [(300, false), (301, false), (310, false), (311, true)] {
            let partition = ((0, 0), TrimClass::DeadLetters, dead_letters * 100);
            let mut nodes = [node(1000 * SMALL_BACKLOGS_DIVISOR, &[partition])];
            nodes[0].partitions[0].dead_letters = dead_letters;
            nodes[0].partitions[0].messages = 0;
            let trims = sizes(std::slice::from_ref(&group), &nodes, true).trims(&mut ceiling);
            let is_refusing = trims.iter().any(|(_, trim)| trim.limit() == SizeLimit::Ceiling);
            assert_eq!(is_refusing, refuses, "{dead_letters}");
        }
    }
}
