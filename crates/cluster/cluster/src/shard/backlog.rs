//! Memory used by queued messages of disconnected clients. Message bodies can move to disk, but the
//! index of the queues cannot, so the longest queues are shortened when memory runs out.
//!
//! The tenants that hold most lose first, and among their queues the longest. For example, dropping
//! 6 deliveries from a tenant's queues of 10, 6 and 2 leaves 5, 5 and 2. A delivery (one message in
//! one queue) is dropped by acknowledging it in the client's name. The session's limits decide
//! whether the oldest or the newest go.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_proto::{ShardCommand, shard_command::Command, shard_response::Response};
use cluster_state::{DropReason, DropReceiver, MetaState, QueueLengths, Surplus, WorkLimit};
use tokio::sync::oneshot;

use super::Shards;
use super::machine::Shard;
use super::slot::Slot;
use crate::base::Observer;
use crate::raft::RaftGroup;

/// Sessions and deliveries handled at once. The shard may apply other entries between two slices.
const SLICE: WorkLimit = WorkLimit {
    sessions: 1000,
    deliveries: 10_000,
};

impl Shards {
    /// Memory that the queues of this node's replicas take, without message bodies.
    pub fn index_bytes(&self) -> u64 {
        let replicas = self.replicas();
        let bytes = replicas.map(|replica| replica.machine.read(|state| state.index_bytes()));
        bytes.sum()
    }

    /// Drops messages from the longest queues of disconnected clients, in the shards that this node
    /// leads. `thousandths` is the share of those clients' deliveries to drop on this node. A
    /// shard is skipped if its index takes at most `kept_bytes` divided by this node's number of
    /// replicas. Returns the number of dropped deliveries.
    pub async fn shorten_queues(&self, thousandths: u64, kept_bytes: u64) -> u64 {
        let replicas = self.slots.iter().filter(|slot| slot.replica().is_some()).count();
        let kept_bytes = kept_bytes / replicas.max(1) as u64;
        let lengths = self.queue_lengths();
        let kept = kept_lengths(&lengths, thousandths);
        let length_of = |client: &str| kept.get(lengths.tenant_of(client)).copied().unwrap_or(u64::MAX);
        let mut dropped = 0;
        for slot in self.slots.iter() {
            if let Some(group) = slot.led_here()
                && group.machine.read(|state| state.index_bytes()) > kept_bytes
            {
                dropped += shorten(slot, &group, length_of, &*self.local.observer).await;
            }
        }
        dropped
    }

    /// The lengths of the disconnected clients' queues in all replicas of this node.
    fn queue_lengths(&self) -> QueueLengths {
        let mut lengths = QueueLengths {
            has_tenants: self.meta.read(MetaState::has_tenants),
            ..QueueLengths::default()
        };
        for replica in self.replicas() {
            let mut behind = Some(Arc::from(""));
            while let Some(client) = behind {
                behind = replica
                    .machine
                    .read(|state| state.queue_lengths(&client, SLICE, &mut lengths));
            }
        }
        lengths
    }
}

/// The length to which each tenant's queues are cut, so that this part of all deliveries goes.
fn kept_lengths(lengths: &QueueLengths, thousandths: u64) -> BTreeMap<&str, u64> {
    let totals: Vec<u64> = lengths
        .by_tenant
        .values()
        .map(|queues| queues.iter().sum())
        .collect();
    let surplus = totals
        .iter()
        .sum::<u64>()
        .saturating_mul(thousandths)
        .div_ceil(1000);
    let total_max = length_without(totals.clone(), surplus);
    let tenants = lengths
        .by_tenant
        .iter()
        .zip(totals)
        .filter(|(_, total)| *total > total_max);
    tenants
        .map(|((tenant, queues), total)| (tenant.as_str(), length_without(queues.clone(), total - total_max)))
        .collect()
}

async fn shorten(
    slot: &Slot,
    group: &RaftGroup<Shard>,
    length_of: impl Fn(&str) -> u64 + Copy,
    observer: &dyn Observer,
) -> u64 {
    let mut behind = Some(Arc::from(""));
    let mut dropped = 0;
    while let Some(client) = behind {
        let surplus = group
            .machine
            .read(|state| state.surplus(&client, length_of, SLICE));
        behind = surplus.behind.clone();
        match drop_surplus(slot, surplus, observer).await {
            Some(count) => dropped += count,
            // The shard is busy or has another leader. The next call starts over.
            None => break,
        }
    }
    dropped
}

/// The queue length to cut to, so that at least `surplus` deliveries go.
fn length_without(mut lengths: Vec<u64>, surplus: u64) -> u64 {
    lengths.sort_unstable_by(|one, other| other.cmp(one));
    let mut longer = 0;
    for (count, length) in (1..).zip(&lengths) {
        longer += length;
        let next = lengths.get(count as usize).copied().unwrap_or(0);
        if longer - next * count >= surplus {
            return (longer - surplus) / count;
        }
    }
    0
}

async fn drop_surplus(slot: &Slot, surplus: Surplus, observer: &dyn Observer) -> Option<u64> {
    let commands = surplus.commands.iter().map(|command| ShardCommand {
        fence: None,
        command: Some(Command::Acknowledge(command.clone())),
    });
    let (answer, answered) = oneshot::channel();
    let done = Box::new(move |responses| {
        // The receiver is dropped only when the node stops.
        let _ = answer.send(responses);
    });
    slot.proposer.propose(commands.collect(), done);
    let responses = answered.await.ok()?.ok()?;
    let mut dropped = 0;
    for ((response, command), count) in responses.iter().zip(&surplus.commands).zip(&surplus.deliveries) {
        if matches!(response.response, Some(Response::Done(_))) {
            let receiver = DropReceiver::Client(command.client.as_str().into());
            observer.dropped(DropReason::QueueFull, &receiver, *count);
            dropped += *count;
        }
    }
    Some(dropped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tenant_that_holds_most_loses_even_if_its_queues_are_shorter() {
        let by_tenant = [("fleet", vec![100; 1000]), ("shop", vec![20_000])];
        let lengths = QueueLengths {
            has_tenants: true,
            by_tenant: by_tenant
                .map(|(tenant, queues)| (tenant.to_owned(), queues))
                .into(),
        };
        assert_eq!(kept_lengths(&lengths, 500), [("fleet", 40)].into());
        assert_eq!(
            kept_lengths(&lengths, 750),
            [("fleet", 15), ("shop", 15_000)].into()
        );
    }

    #[test]
    fn only_the_longest_queues_are_shortened() {
        let without = |surplus| length_without(vec![5, 100, 0, 40, 100], surplus);
        assert_eq!(without(0), 100);
        assert_eq!(without(10), 95);
        assert_eq!(without(11), 94, "one more rather than one less");
        assert_eq!(without(120), 40);
        assert_eq!(without(123), 39);
        assert_eq!(without(245), 0);
        assert_eq!(length_without(Vec::new(), 1), 0);
    }
}
