//! Divides disk space by max-min fairness: among tenants, then among a tenant's streams. With a
//! budget of 80, streams of 90 and 10 bytes may keep 70 and 10.
//!
//! A stream above its share is trimmed as a whole, whichever partitions its messages are in. It
//! loses finished messages first, then dead letters, then the rest, each from the oldest on.

use std::collections::BTreeMap;

use cluster_proto::{PartitionFacts, TrimClass};

/// A partition's stream and shard.
pub(super) type PartitionId = (u64, u32);

pub(super) fn id_of(facts: &PartitionFacts) -> PartitionId {
    (facts.stream, facts.shard)
}

/// A replica of a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage<'a> {
    pub(super) tenant: &'a str,
    pub(super) facts: &'a PartitionFacts,
    /// The bytes that count against the budget.
    pub(super) bytes: u64,
}

/// The size to which a partition has to shrink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) bytes_max: u64,
    /// Whether only finished messages may go. Messages that arrive before the `Trim` would
    /// otherwise push out unfinished ones, while other partitions still have finished ones.
    pub(super) spares_unfinished: bool,
}

impl Limit {
    /// A limit that applies to messages of any kind.
    pub(super) fn strict(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            spares_unfinished: false,
        }
    }
}

pub(super) type Limits = BTreeMap<PartitionId, Limit>;

/// A stream that exceeds its share of a budget.
pub(super) struct FullStream<'a> {
    pub(super) id: u64,
    pub(super) partitions: Vec<Usage<'a>>,
    pub(super) share: u64,
}

/// A slice of one partition's `TrimOrder`. Slices sort in the order in which a stream loses them.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct RankedSlice {
    class: TrimClass,
    last_ms: u64,
    /// The index in the `TrimOrder`. It decides among dead letters, which have no time.
    place: usize,
    /// An index into `FullStream::partitions`.
    partition: usize,
    /// `None` stands for the blocks that the partition has not listed.
    bytes: Option<u64>,
}

/// The streams that have to shrink to bring these partitions within a budget.
pub(super) fn divide(mut usage: Vec<Usage<'_>>, budget: u64) -> Vec<FullStream<'_>> {
    let mut full = Vec::new();
    if size(&usage) <= budget {
        return full;
    }
    usage.sort_unstable_by_key(|usage| (usage.tenant, id_of(usage.facts)));
    let tenants = usage.chunk_by(|one, other| one.tenant == other.tenant);
    for (tenant, budget) in above_their_share(tenants, budget) {
        let streams = tenant.chunk_by(|one, other| one.facts.stream == other.facts.stream);
        for (partitions, share) in above_their_share(streams, budget) {
            full.push(FullStream {
                id: partitions[0].facts.stream,
                partitions: partitions.to_vec(),
                share,
            });
        }
    }
    full
}

impl FullStream<'_> {
    /// The limits that bring the stream within its share. A group that `refuses` new messages loses
    /// only finished ones. If that is not enough, its largest partitions refuse.
    pub(super) fn limits(&self, refuses: bool) -> Limits {
        let mut limits = Limits::new();
        let mut kept = self.partitions.clone();
        let mut excess = size(&kept) - self.share;
        for slice in self.ranked_slices() {
            let is_finished = slice.class == TrimClass::Finished;
            if refuses && !is_finished {
                limits.extend(equal_limits(&kept, self.share));
                break;
            }
            // Blocks that are not listed may be next, so the rest waits for the next check.
            let Some(bytes) = slice.bytes else { break };
            let partition = &mut kept[slice.partition];
            let freed = bytes.min(excess);
            partition.bytes = partition.bytes.saturating_sub(freed);
            let limit = Limit {
                bytes_max: partition.bytes,
                spares_unfinished: is_finished,
            };
            limits.insert(id_of(partition.facts), limit);
            excess -= freed;
            if excess == 0 {
                break;
            }
        }
        limits
    }

    /// The slices of all partitions, sorted.
    fn ranked_slices(&self) -> Vec<RankedSlice> {
        let mut ranked = Vec::new();
        let stored = self.partitions.iter().enumerate();
        for (partition, usage) in stored.filter(|(_, usage)| usage.bytes > 0) {
            let order = usage.facts.trim_order.as_ref();
            let slices = order.map_or(&[][..], |order| &order.slices);
            let mut last = RankedSlice::default();
            for (place, slice) in slices.iter().enumerate() {
                last = RankedSlice {
                    class: slice.class(),
                    last_ms: slice.last_ms,
                    place,
                    partition,
                    bytes: Some(slice.bytes),
                };
                ranked.push(last);
            }
            if slices.iter().map(|slice| slice.bytes).sum::<u64>() < usage.bytes {
                ranked.push(RankedSlice {
                    place: slices.len(),
                    bytes: None,
                    ..last
                });
            }
        }
        ranked.sort_unstable();
        ranked
    }
}

/// The limits for the partitions that exceed an equal share of a budget.
pub(super) fn equal_limits(partitions: &[Usage<'_>], budget: u64) -> Limits {
    let too_large = above_their_share(partitions.chunks(1), budget).into_iter();
    too_large
        .map(|(partition, share)| (id_of(partition[0].facts), Limit::strict(share)))
        .collect()
}

fn size(partitions: &[Usage<'_>]) -> u64 {
    partitions.iter().map(|usage| usage.bytes).sum()
}

/// The holders (tenants, streams or partitions) that exceed an equal share, each with that share.
/// The space that smaller holders leave unused raises the share.
fn above_their_share<'a, 'b>(
    holders: impl Iterator<Item = &'a [Usage<'b>]>,
    mut budget: u64,
) -> Vec<(&'a [Usage<'b>], u64)> {
    let mut holders: Vec<_> = holders.map(|holder| (holder, size(holder))).collect();
    holders.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    while let Some((_, bytes)) = holders.last()
        && *bytes <= budget / holders.len() as u64
    {
        budget -= bytes;
        holders.pop();
    }
    let share = budget / holders.len().max(1) as u64;
    holders.into_iter().map(|(holder, _)| (holder, share)).collect()
}

#[cfg(test)]
mod tests {
    use TrimClass::{DeadLetters, Finished, Unfinished};
    use cluster_proto::{TrimOrder, TrimSlice};
    use proptest::prelude::*;

    use super::*;

    /// The share of each full stream, from the tenant, stream and size of each partition.
    fn shares(partitions: &[(&str, u64, u64)], budget: u64) -> Vec<(u64, u64)> {
        let facts = partitions.iter().map(|&(_, stream, _)| PartitionFacts {
            stream,
            ..PartitionFacts::default()
        });
        let facts: Vec<_> = facts.collect();
        let usage = partitions.iter().zip(&facts);
        let usage = usage.map(|(&(tenant, _, bytes), facts)| Usage { tenant, facts, bytes });
        let full = divide(usage.collect(), budget);
        full.iter().map(|stream| (stream.id, stream.share)).collect()
    }

    /// A partition, from the class, time and size of each slice.
    fn partition(shard: u32, slices: &[(TrimClass, u64, u64)]) -> PartitionFacts {
        let slices = slices.iter().map(|&(class, last_ms, bytes)| TrimSlice {
            class: class.into(),
            bytes,
            last_ms,
        });
        let slices: Vec<_> = slices.collect();
        PartitionFacts {
            shard,
            bytes: slices.iter().map(|slice| slice.bytes).sum(),
            trim_order: Some(TrimOrder { slices }),
            ..PartitionFacts::default()
        }
    }

    /// The shard, size and `spares_unfinished` of each limit.
    fn limits(partitions: &[PartitionFacts], budget: u64, refuses: bool) -> Vec<(u32, u64, bool)> {
        let usage = partitions.iter().map(|facts| Usage {
            tenant: "",
            facts,
            bytes: facts.bytes,
        });
        let full = divide(usage.collect(), budget);
        let limits = full.iter().flat_map(|stream| stream.limits(refuses));
        limits
            .map(|((_, shard), limit)| (shard, limit.bytes_max, limit.spares_unfinished))
            .collect()
    }

    #[test]
    fn one_stream_may_use_the_whole_budget() {
        let usage = [("", 1, 90), ("", 1, 0), ("", 2, 10)];
        assert_eq!(shares(&usage, 100), []);
        assert_eq!(shares(&usage, 80), [(1, 70)]);
    }

    #[test]
    fn a_tenant_gains_nothing_by_having_many_streams() {
        let usage = [("a", 1, 30), ("a", 2, 30), ("a", 3, 30), ("b", 4, 40)];
        assert_eq!(shares(&usage, 100), [(1, 20), (2, 20), (3, 20)]);
    }

    #[test]
    fn a_refusing_group_gives_up_all_finished_messages_before_its_largest_partition_refuses() {
        let partitions = [
            partition(0, &[(Finished, 9, 30), (DeadLetters, 0, 10)]),
            partition(1, &[(Unfinished, 1, 60)]),
        ];
        assert_eq!(limits(&partitions, 70, true), [(0, 10, true)]);
        assert_eq!(limits(&partitions, 60, true), [(0, 10, true), (1, 50, false)]);
    }

    #[test]
    fn nothing_goes_ahead_of_blocks_that_are_not_listed() {
        let mut partitions = [
            partition(0, &[(Finished, 9, 10)]),
            partition(1, &[(Unfinished, 1, 60)]),
        ];
        partitions[0].bytes = 40;
        for refuses in [false, true] {
            assert_eq!(limits(&partitions, 50, refuses), [(0, 30, true)]);
        }
        partitions[0].trim_order = Some(TrimOrder::default());
        assert_eq!(limits(&partitions, 50, false), []);
    }

    fn any_slices() -> impl Strategy<Value = Vec<(TrimClass, u64, u64)>> {
        let class = prop::sample::select(vec![Finished, DeadLetters, Unfinished]);
        prop::collection::vec((class, 0..20_u64, 1..50_u64), 0..8).prop_map(|mut slices| {
            slices.sort_unstable();
            slices
        })
    }

    proptest! {
        #[test]
        fn a_stream_loses_only_its_excess_and_keeps_nothing_that_ranks_lower(
            slices in prop::collection::vec(any_slices(), 1..6),
            budget in 0..600_u64,
        ) {
            let partitions: Vec<_> = (0..).zip(&slices).map(|(shard, one)| partition(shard, one)).collect();
            let mut cuts = vec![0; partitions.len()];
            for (shard, bytes_max, _) in limits(&partitions, budget, false) {
                cuts[shard as usize] = partitions[shard as usize].bytes - bytes_max;
            }
            let stored: u64 = partitions.iter().map(|facts| facts.bytes).sum();
            prop_assert_eq!(cuts.iter().sum::<u64>(), stored.saturating_sub(budget));

            let mut lost = Vec::new();
            let mut kept = Vec::new();
            for (slices, mut cut) in slices.iter().zip(cuts) {
                for &(class, last_ms, bytes) in slices {
                    if cut > 0 {
                        lost.push((class, last_ms));
                    }
                    if cut < bytes {
                        kept.push((class, last_ms));
                    }
                    cut = cut.saturating_sub(bytes);
                }
            }
            prop_assert!(lost.iter().all(|lost| kept.iter().all(|kept| lost <= kept)));
        }
    }
}
