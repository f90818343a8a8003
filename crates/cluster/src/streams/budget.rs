//! Divides disk space by max-min fairness: among tenants, then among a tenant's streams, then among
//! a stream's partitions. With a budget of 80, streams of 90 and 10 bytes may keep 70 and 10.

use std::collections::BTreeMap;

/// A replica of a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage<'a> {
    pub(super) tenant: &'a str,
    pub(super) stream: u64,
    pub(super) shard: u32,
    pub(super) bytes: u64,
}

/// The size to which partitions have to shrink, by stream and shard.
pub(super) type Limits = BTreeMap<(u64, u32), u64>;

/// The limits that bring these partitions within a budget.
pub(super) fn divide(usage: &mut [Usage<'_>], budget: u64) -> Limits {
    let mut limits = Limits::new();
    usage.sort_unstable_by_key(|usage| (usage.tenant, usage.stream, usage.shard));
    let tenants = usage.chunk_by(|one, other| one.tenant == other.tenant);
    for (tenant, budget) in above_their_share(tenants, budget) {
        let streams = tenant.chunk_by(|one, other| one.stream == other.stream);
        for (stream, budget) in above_their_share(streams, budget) {
            for (partition, budget) in above_their_share(stream.chunks(1), budget) {
                limits.insert((partition[0].stream, partition[0].shard), budget);
            }
        }
    }
    limits
}

/// The holders (tenants, streams or partitions) that exceed an equal share, each with that share.
/// The space that smaller holders leave unused raises the share.
fn above_their_share<'a, 'b>(
    holders: impl Iterator<Item = &'a [Usage<'b>]>,
    mut budget: u64,
) -> Vec<(&'a [Usage<'b>], u64)> {
    let size = |holder: &[Usage<'_>]| holder.iter().map(|usage| usage.bytes).sum::<u64>();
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
    use super::*;

    fn limits(usage: &[(&str, u64, u32, u64)], budget: u64) -> Vec<((u64, u32), u64)> {
        let usage = usage.iter().map(|&(tenant, stream, shard, bytes)| Usage {
            tenant,
            stream,
            shard,
            bytes,
        });
        divide(&mut usage.collect::<Vec<_>>(), budget)
            .into_iter()
            .collect()
    }

    #[test]
    fn one_partition_may_use_the_whole_budget() {
        let usage = [("", 1, 0, 90), ("", 1, 1, 0), ("", 2, 0, 10)];
        assert_eq!(limits(&usage, 100), []);
        assert_eq!(limits(&usage, 80), [((1, 0), 70)]);
    }

    #[test]
    fn a_tenant_gains_nothing_by_having_many_streams() {
        let usage = [("a", 1, 0, 30), ("a", 2, 0, 30), ("a", 3, 0, 30), ("b", 4, 0, 40)];
        assert_eq!(limits(&usage, 100), [((1, 0), 20), ((2, 0), 20), ((3, 0), 20)]);
    }
}
