//! Counts of sessions and messages in this node's replicas, for quotas and metrics.
//!
//! A `Measure` selects what to count: sessions, retained messages or timers (delayed messages). It
//! may be narrowed to one owner (for sessions, a tenant) or topic. A single timer is selected by
//! its id together with its topic.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use cluster_proto::measure::Kind;
use cluster_proto::{
    Amount, Counts, CountsOf, Measure, PartitionBacklog, Publication, ShardCounts, ShardId, Totals,
};
use cluster_state::shard::TenantKey;
use cluster_state::{Partition, ShardState};
use mqtt_topic::TopicSpace;

use super::{Shard, Shards};
use crate::base::sum;
use crate::raft::RaftGroup;
use crate::time::Clock;

impl Shards {
    /// This node's replica of a shard, unless it is still being filled or has left its group.
    pub(crate) fn complete_replica(&self, shard: ShardId) -> Option<Arc<RaftGroup<Shard>>> {
        let replica = self.slot(shard)?.replica()?;
        let is_complete = !replica.is_filling() && replica.members().voters.contains(&self.local.id);
        is_complete.then_some(replica)
    }

    /// Whether this node has a complete replica of every shard.
    pub fn are_all_here(&self) -> bool {
        self.slots
            .iter()
            .all(|slot| self.complete_replica(slot.id).is_some())
    }

    /// Totals of the shards with a replica on this node.
    pub fn local_totals(&self) -> Totals {
        let held = self.replicas();
        sum(held.map(|replica| replica.machine.totals()))
    }

    /// The receipts that wait outside the outboxes of this node's replicas, by tenant.
    pub fn deferred_receipts(&self) -> BTreeMap<TenantKey, u64> {
        let mut by_tenant = BTreeMap::new();
        for replica in self.replicas() {
            replica.machine.read(|state| {
                for (tenant, count) in state.deferred_receipts() {
                    *by_tenant.entry(tenant).or_default() += count;
                }
            });
        }
        by_tenant
    }

    /// The shards that contribute to a measure.
    pub(crate) fn shards_of_measure(&self, measure: &Measure) -> Range<u16> {
        match measure.topic.as_str() {
            "" => 0..self.count(),
            _ if measure.kind() == Kind::Receivers => 0..self.count(),
            topic => self.shards_of_filter(topic),
        }
    }

    /// The amount in the whole cluster, or `None` if this node lacks a shard that contributes.
    pub fn amount_here(&self, measure: &Measure) -> Option<Amount> {
        let mut shards = self.shards_of_measure(measure).map(ShardId);
        let streams = self.streams_of(measure);
        shards.try_fold(Amount::default(), |sum, shard| {
            let replica = self.complete_replica(shard)?;
            Some(sum + self.amount_in(shard, &replica.machine, measure, &streams))
        })
    }

    /// Sums each measure over the requested shards. Skips those without a complete replica here.
    pub(crate) fn count_here(&self, question: &CountsOf) -> Counts {
        let mut counts = Counts {
            shards: Vec::new(),
            amounts: vec![Amount::default(); question.measures.len()],
        };
        let streams: Vec<_> = question.measures.iter().map(|one| self.streams_of(one)).collect();
        for shard in question.shards.iter().copied().filter_map(ShardId::decode) {
            let Some(replica) = self.complete_replica(shard) else {
                continue;
            };
            for ((sum, measure), streams) in counts.amounts.iter_mut().zip(&question.measures).zip(&streams) {
                *sum = *sum + self.amount_in(shard, &replica.machine, measure, streams);
            }
            counts.shards.push(ShardCounts {
                shard: shard.into(),
                totals: Some(replica.machine.totals()),
                leader: replica.leader().map_or(0, |leader| leader.0),
                backlogs: if question.with_backlogs {
                    replica.machine.read(backlogs)
                } else {
                    Vec::new()
                },
            });
        }
        counts
    }

    /// The ids of the streams and groups that a measure counts.
    fn streams_of(&self, measure: &Measure) -> Vec<u64> {
        if measure.kind() != Kind::Stored {
            return Vec::new();
        }
        let Ok(space) = TopicSpace::new(&measure.owner) else {
            return Vec::new();
        };
        self.meta.read(|state| {
            let all = state.streams().iter();
            let own = all.filter(|stream| space.owns_stream(&stream.name, &stream.filters));
            own.map(|stream| stream.id).collect()
        })
    }

    fn amount_in(&self, shard: ShardId, machine: &Shard, measure: &Measure, streams: &[u64]) -> Amount {
        let (count, bytes) = match (measure.kind(), measure.owner.as_str(), measure.topic.as_str()) {
            (_, "", "") => return measure.of_totals(&machine.totals()),
            (Kind::Receivers, _, topic) => {
                let share = self.room.fair_share();
                let now_ms = self.local.clock.now_ms();
                return machine
                    .read(|state| state.receivers(topic, measure.message_bytes, share.as_ref(), now_ms));
            }
            (Kind::Sessions, tenant, _) => (machine.read(|state| state.sessions_in(tenant)), 0),
            (Kind::UserSessions, user, _) => (machine.read(|state| state.sessions_of_user(user)), 0),
            (Kind::Stored, tenant, _) => return machine.read(|state| state.stored_of(tenant, streams)),
            (Kind::Timers, owner, "") => return machine.read(|state| state.timers_of(owner)),
            (Kind::Retained, ..) if !measure.timer.is_empty() => (
                machine
                    .read(|state| state.is_retaining_timer(&measure.timer))
                    .into(),
                0,
            ),
            (Kind::Timers, ..) => return machine.read(|state| state.timer_amount(&measure.timer)),
            (Kind::Retained, owner, "") => machine.read(|state| state.retained_of(owner)),
            (Kind::Retained, _, topic) if self.shard_of_topic(topic) != shard => (0, 0),
            (Kind::Retained, owner, topic) => {
                let mut found = (0, 0);
                let mut visit = |known: &Publication| {
                    // A tenant has all messages on its topics.
                    if owner.is_empty() || known.owner == owner || owner.starts_with("tenant:") {
                        let bytes = known.topic.len() + known.properties.len() + known.payload.len();
                        found = (1, bytes as u64);
                    }
                    ControlFlow::Break(())
                };
                let now_ms = self.local.clock.now_ms();
                machine.read(|state| state.retained_matching(topic, now_ms, &mut visit));
                found
            }
        };
        Amount { count, bytes }
    }

    /// Number of shards that this node leads.
    pub fn leads_count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.led_here().is_some()).count()
    }

    /// Totals of the shards that this node leads.
    pub fn totals(&self) -> Totals {
        let led = self.led_here();
        sum(led.map(|group| group.machine.totals()))
    }

    /// Number of sessions with a nearly full queue, in the shards that this node leads.
    pub fn queues_near_limit(&self) -> u64 {
        let led = self.led_here();
        led.map(|group| group.machine.read(ShardState::queues_near_limit))
            .sum()
    }
}

fn backlogs(state: &ShardState) -> Vec<PartitionBacklog> {
    let partitions = state.partitions().map(Partition::facts);
    let backlogs = partitions.map(|facts| PartitionBacklog {
        stream: facts.stream,
        messages: facts.backlog,
    });
    backlogs.filter(|backlog| backlog.messages > 0).collect()
}
