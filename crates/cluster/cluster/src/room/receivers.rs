//! The receivers that fill a node: its long queues, and its largest backlog.
//!
//! A tenant's long queues count as one. Only a node sees them together, since they are in different
//! shards. So it names the tenants that have to stop in the entries of the shards that it leads.

use std::collections::BTreeMap;

use cluster_proto::Size;
use cluster_state::{ShardState, TenantKey, space_of};

use super::{Headroom, Resource};

/// The name of the limit at which a long queue stops.
pub(crate) const QUEUE_LIMIT: &str = "queue";

/// The sums over the replicas of this node.
#[derive(Default)]
pub(crate) struct Receivers {
    by_tenant: BTreeMap<String, Size>,
    /// The sessions that hold most on disk, and in memory.
    largest: [(String, Size); 2],
    /// The unfinished bytes of each group with a backlog, by the id of its stream.
    backlogs: BTreeMap<u64, u64>,
}

impl Receivers {
    /// Adds a replica. Returns true if one of its queues is nearly full.
    pub(crate) fn add(&mut self, state: &ShardState, has_tenants: bool) -> bool {
        let mut has_full_queue = false;
        for queue in state.growing_queues() {
            has_full_queue |= queue.is_nearly_full;
            if let Some(tenant) = space_of(queue.client)
                && has_tenants
            {
                let sum = self.by_tenant.entry(tenant.to_owned()).or_default();
                *sum = *sum + queue.held;
            }
            for resource in [Resource::Disk, Resource::Memory] {
                let largest = &mut self.largest[resource as usize];
                if resource.bytes(queue.held) > resource.bytes(largest.1) {
                    *largest = (queue.client.to_string(), queue.held);
                }
            }
        }
        for partition in state.partitions().filter(|one| one.backlog_bytes() > 0) {
            *self.backlogs.entry(partition.plan().stream).or_default() += partition.backlog_bytes();
        }
        has_full_queue
    }

    /// The hashes of the tenants that hold more than is left.
    pub(crate) fn full_tenants(&self, left: Size) -> Vec<u32> {
        let tenants = self.by_tenant.iter();
        let full = tenants
            .filter(|(_, held)| held.disk_bytes >= left.disk_bytes || held.memory_bytes >= left.memory_bytes);
        full.map(|(tenant, _)| TenantKey::of(Some(tenant)).0).collect()
    }

    /// The session or tenant whose queues stop first, and their distance from that.
    pub(crate) fn fullest_queue(&self, resource: Resource, left: Size) -> Option<(String, Headroom)> {
        let (client, held) = &self.largest[resource as usize];
        let mut fullest = (format!("session {client}"), resource.bytes(*held));
        for (tenant, held) in &self.by_tenant {
            if resource.bytes(*held) > fullest.1 {
                fullest = (format!("tenant {tenant}"), resource.bytes(*held));
            }
        }
        let (name, used_bytes) = fullest;
        let headroom = Headroom {
            limit: QUEUE_LIMIT,
            used_bytes,
            // Each byte that it takes is one less that is left.
            left_bytes: resource.bytes(left).saturating_sub(used_bytes) / 2,
        };
        (used_bytes > 0).then_some((name, headroom))
    }

    /// The unfinished bytes of all groups.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.backlogs.values().sum()
    }

    /// The id of the stream with the largest backlog.
    pub(crate) fn largest_backlog(&self) -> Option<u64> {
        let largest = self.backlogs.iter().max_by_key(|(_, bytes)| **bytes);
        largest.map(|(stream, _)| *stream)
    }
}
