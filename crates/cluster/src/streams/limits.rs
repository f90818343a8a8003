//! Decides which partitions have to shrink or to refuse messages. Disks differ between nodes, so
//! replicas cannot decide this while they apply. One node computes `Trim` commands for all of them.
//!
//! Three limits apply: a stream's own `bytes_max`, its fair share of each node's disk budget, and
//! the *ceiling*. The ceiling matters only if full groups refuse new messages instead of dropping
//! old ones. For example, one group fills a budget of 100 GB and keeps all of it, while a second
//! may still grow to its share of 50 GB. At 125 GB, the node is at its ceiling. From then on, a
//! group that falls behind may not grow beyond the backlog that it had at that moment.
//!
//! A refusal lapses by itself, unless the next check renews it.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{NodeStreams, PartitionFacts, SizeLimit, Stream, Trim};
use cluster_state::meta::tenant_of;

use super::budget::{Limits, Usage, divide};
use crate::base::{FaultInjection, fault};

/// A full group refuses messages for this long after it was last found full.
const REFUSAL_MS: u64 = 2500;
/// The ceiling exceeds the budget by the budget divided by this.
const CEILING_DIVISOR: u64 = 4;
/// A group keeps up if its unfinished messages are younger than this.
const KEEPING_UP_MS: u64 = 3000;
/// Small backlogs may together take the budget divided by this, even at the ceiling. So a few long
/// jobs do not make a group refuse messages.
const SMALL_BACKLOGS_DIVISOR: u64 = 16;

/// A partition's stream and shard.
type PartitionId = (u64, u32);
/// Gives the bytes of a partition that count against a limit.
type SizeOf<'a> = &'a dyn Fn(&PartitionFacts) -> u64;

/// Each partition's numbers of (unfinished messages, dead letters) at the moment when one of its
/// nodes reached the ceiling.
#[derive(Default)]
pub(super) struct Ceiling {
    backlogs: BTreeMap<PartitionId, (u64, u64)>,
}

/// The sizes of all partitions at one moment, and the settings that limit them.
pub(super) struct Sizes<'a> {
    pub(super) streams: BTreeMap<u64, &'a Stream>,
    pub(super) nodes: &'a [NodeStreams],
    pub(super) has_tenants: bool,
    /// Whether a full group refuses new messages. Otherwise it drops the oldest.
    pub(super) refuses: bool,
    /// Whether all nodes can drop an integration's dead letters to leave room for its backlog.
    pub(super) has_backlog_room: bool,
    pub(super) now_ms: u64,
    pub(super) faults: FaultInjection,
}

fn id_of(facts: &PartitionFacts) -> PartitionId {
    (facts.stream, facts.shard)
}

impl Sizes<'_> {
    /// The commands that bring each stream and each node within its limit.
    pub(super) fn trims(&self, ceiling: &mut Ceiling) -> Vec<(PartitionId, Trim)> {
        let replicas = self.nodes.iter().flat_map(|node| &node.partitions);
        let led = replicas.filter(|facts| facts.leads && self.streams.contains_key(&facts.stream));
        let led: BTreeMap<_, _> = led.map(|facts| (id_of(facts), facts)).collect();
        let mut limits = vec![(SizeLimit::Stream, self.own_limits(&led, &|facts| facts.bytes))];
        let mut at_ceiling = BTreeMap::new();
        // A node reports a budget of 0 until it has measured its volume.
        for node in self.nodes.iter().filter(|node| node.bytes_max > 0) {
            let shares = self.shares(node);
            if self.refuses
                && self.kept_bytes(node, &shares) > node.bytes_max + node.bytes_max / CEILING_DIVISOR
            {
                let groups = self.groups_on(node);
                let small_bytes = node.bytes_max / SMALL_BACKLOGS_DIVISOR / groups.len().max(1) as u64;
                at_ceiling.extend(groups.into_iter().map(|id| (id, small_bytes)));
            }
            limits.push((SizeLimit::Disk, shares));
        }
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
                trims.push((id, self.trim(id, None, SizeLimit::Ceiling)));
            }
        }
        let lowest = lowest(limits).into_iter();
        trims.extend(lowest.map(|(id, (bytes_max, limit))| (id, self.trim(id, Some(bytes_max), limit))));
        let drops = Trim {
            drops_dead_letters_until_ms: self.now_ms + REFUSAL_MS,
            ..Trim::default()
        };
        trims.extend(full_of_letters.into_iter().map(|id| (id, drops)));
        trims
    }

    /// Whether a full partition drops new dead letters instead of refusing new messages. Otherwise
    /// the dead letters of one broken device could shut all devices out of an integration.
    fn drops_dead_letters(&self, (stream, _): PartitionId) -> bool {
        let stream = self.streams.get(&stream);
        let is_integration = stream.is_some_and(|stream| stream.integration().is_some());
        self.refuses && self.has_backlog_room && is_integration
    }

    /// The partitions of integrations whose dead letters take over half of the available room. They
    /// are found by checking twice the size of their dead letters against the limits.
    fn full_of_dead_letters(&self, led: &BTreeMap<PartitionId, &PartitionFacts>) -> BTreeSet<PartitionId> {
        if !self.refuses {
            return BTreeSet::new();
        }
        let size = |facts: &PartitionFacts| {
            if self.drops_dead_letters(id_of(facts)) {
                2 * facts.dead_letter_bytes
            } else {
                facts.bytes
            }
        };
        let mut limits = self.own_limits(led, &size);
        for node in self.nodes.iter().filter(|node| node.bytes_max > 0) {
            limits.extend(self.divide(node.partitions.iter(), &size, node.bytes_max));
        }
        let too_large = limits.into_keys();
        too_large.filter(|id| self.drops_dead_letters(*id)).collect()
    }

    /// The limits that bring partitions of these sizes within a budget.
    fn divide<'a>(
        &self,
        partitions: impl Iterator<Item = &'a PartitionFacts>,
        size: SizeOf<'_>,
        budget: u64,
    ) -> Limits {
        let mut usage: Vec<_> = partitions
            .filter_map(|facts| self.usage(facts, size(facts)))
            .collect();
        divide(&mut usage, budget)
    }

    fn usage(&self, facts: &PartitionFacts, bytes: u64) -> Option<Usage<'_>> {
        let filter = self.streams.get(&facts.stream)?.filters.first();
        Some(Usage {
            tenant: match filter {
                Some(filter) if self.has_tenants => tenant_of(filter),
                _ => "",
            },
            stream: facts.stream,
            shard: facts.shard,
            bytes,
        })
    }

    /// The limits for the partitions of streams that exceed their `bytes_max`.
    fn own_limits(&self, led: &BTreeMap<PartitionId, &PartitionFacts>, size: SizeOf<'_>) -> Limits {
        let mut limits = Limits::new();
        for stream in self.streams.values().filter(|stream| stream.bytes_max > 0) {
            let partitions = led.range((stream.id, 0)..=(stream.id, u32::MAX));
            limits.extend(self.divide(partitions.map(|(_, facts)| *facts), size, stream.bytes_max));
        }
        limits
    }

    /// The limits for the partitions of streams that exceed their share of a node's budget.
    fn shares(&self, node: &NodeStreams) -> Limits {
        let shares = self.divide(node.partitions.iter(), &|facts| facts.bytes, node.bytes_max);
        let halves = node
            .partitions
            .iter()
            .map(|facts| (id_of(facts), facts.bytes / 2));
        fault!(self.faults, ignores_shares => if !shares.is_empty() { return halves.collect() });
        shares
    }

    /// The size of a node's partitions after the limits, if groups keep backlogs and dead letters.
    fn kept_bytes(&self, node: &NodeStreams, shares: &Limits) -> u64 {
        let kept = |facts: &PartitionFacts| {
            let keeps_finished = self.streams.get(&facts.stream)?.plan().keeps_finished;
            Some(match shares.get(&id_of(facts)) {
                Some(share) if keeps_finished => {
                    facts.bytes_of(facts.backlog + facts.dead_letters).max(*share)
                }
                _ => facts.bytes,
            })
        };
        node.partitions.iter().filter_map(kept).sum()
    }

    fn groups_on(&self, node: &NodeStreams) -> BTreeSet<PartitionId> {
        let is_group = |facts: &&PartitionFacts| {
            self.streams
                .get(&facts.stream)
                .is_some_and(|stream| stream.is_group())
        };
        node.partitions.iter().filter(is_group).map(id_of).collect()
    }

    fn trim(&self, id: PartitionId, bytes_max: Option<u64>, limit: SizeLimit) -> Trim {
        let mut trim = Trim {
            bytes_max,
            keeps_room_for_backlog: self.drops_dead_letters(id),
            ..Trim::default()
        };
        if self.refuses {
            trim.refuses_until_ms = self.now_ms + REFUSAL_MS;
        }
        trim.set_limit(limit);
        trim
    }
}

/// The lowest size for each partition, and the limit that it comes from.
fn lowest(limits: Vec<(SizeLimit, Limits)>) -> BTreeMap<PartitionId, (u64, SizeLimit)> {
    let mut lowest = BTreeMap::new();
    for (limit, sizes) in limits {
        for (id, bytes_max) in sizes {
            let known = lowest.entry(id).or_insert((bytes_max, limit));
            *known = (bytes_max, limit).min(*known);
        }
    }
    lowest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_at_the_ceiling_refuses_only_after_many_further_dead_letters() {
        let group = Stream {
            name: "$share/g/#".to_owned(),
            ..Stream::default()
        };
        let mut ceiling = Ceiling::default();
        for (dead_letters, refuses) in [(300, false), (301, false), (310, false), (311, true)] {
            let facts = PartitionFacts {
                leads: true,
                dead_letters,
                bytes: dead_letters * 100,
                ..PartitionFacts::default()
            };
            let nodes = [NodeStreams {
                bytes_max: 1000 * SMALL_BACKLOGS_DIVISOR,
                partitions: vec![facts],
            }];
            let sizes = Sizes {
                streams: BTreeMap::from([(group.id, &group)]),
                nodes: &nodes,
                has_tenants: false,
                refuses: true,
                has_backlog_room: true,
                now_ms: 10_000,
                faults: FaultInjection::default(),
            };
            let trims = sizes.trims(&mut ceiling);
            let is_refusing = trims.iter().any(|(_, trim)| trim.limit() == SizeLimit::Ceiling);
            assert_eq!(is_refusing, refuses, "{dead_letters}");
        }
    }
}
