//! Ends *forgotten* sessions, whose clients have been away for over seven days, so that they cannot
//! fill the cluster.
//!
//! They may always hold a tenth of the room, and of each quota. Once less than a tenth of it is left,
//! the excess is ended: the largest sessions for room, and the oldest for a limit on their number.
//! Each node judges its own replicas. Nodes with the same replicas choose the same sessions.

use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{Amount, Measure, Space};
use cluster_state::protocol::KEPT_MESSAGES;
use cluster_state::{FORGOTTEN_AFTER_MS, ForgottenSession, MetaState, space_of};
use futures_util::future::join_all;
use tokio::time::sleep_until;

use super::Ops;
use crate::local::LocalNode;
use crate::meta::MetaGroup;
use crate::room::Resource;
use crate::sessions::Sessions;
use crate::shard::Shards;
use crate::time::{Clock, next_tick};

/// The pause between two passes, for each `SESSIONS_PER_PAUSE` sessions that a pass has to visit.
const PAUSE: Duration = Duration::from_secs(5);
const SESSIONS_PER_PAUSE: u64 = 100_000;
/// Divisor of a limit. Forgotten sessions may hold that part, and are ended when less is left.
const PART: u64 = 10;
/// Number of sessions that are ended at the same time.
const ENDED_AT_ONCE: usize = 64;

/// The amount that a session takes of a limit.
type Weight = fn(&ForgottenSession) -> u64;
/// The part of a measured amount that a quota limits.
type Usage = fn(Amount) -> u64;

pub(crate) struct ForgottenSessions<'a> {
    pub(crate) local: &'a LocalNode,
    pub(crate) meta: &'a MetaGroup,
    pub(crate) shards: &'a Shards,
    pub(crate) sessions: &'a Sessions,
    pub(crate) ops: &'a Ops,
}

impl ForgottenSessions<'_> {
    pub(crate) async fn run(&self) {
        loop {
            let pauses = 1 + self.shards.local_totals().sessions / SESSIONS_PER_PAUSE;
            sleep_until(next_tick(PAUSE * pauses as u32)).await;
            if !self.local.is_ready() || self.meta.awaits_restore() || !self.meta.uses_protocol(KEPT_MESSAGES)
            {
                continue;
            }
            let by_tenant = self.scan().await;
            let all = Vec::from_iter(by_tenant.values().flatten());
            // Ending sessions outdates the scan, so further limits wait for the next pass.
            if self.relieve_room(&all).await || self.relieve_quotas("", &all).await {
                continue;
            }
            for (tenant, sessions) in by_tenant.iter().filter(|(tenant, _)| !tenant.is_empty()) {
                self.relieve_quotas(tenant, &Vec::from_iter(sessions)).await;
            }
        }
    }

    /// The absence that ends no session. The operator's limit on the expiry is honoured in full.
    fn protected_ms(&self) -> u64 {
        let limit_ms = self.local.observer.session_expiry_max_ms();
        limit_ms.unwrap_or(0).max(FORGOTTEN_AFTER_MS)
    }

    /// The forgotten sessions in this node's replicas, by tenant. It locks a shard only for moments.
    async fn scan(&self) -> BTreeMap<String, Vec<ForgottenSession>> {
        let now_ms = self.local.clock.now_ms();
        let protected_ms = self.protected_ms();
        let has_tenants = self.meta.read(MetaState::has_tenants);
        let mut by_tenant = BTreeMap::<_, Vec<_>>::new();
        for replica in self.shards.replicas() {
            let mut next = Some(Arc::from(""));
            while let Some(after) = next {
                let found;
                (found, next) = replica
                    .machine
                    .read(|state| state.forgotten_after(&after, now_ms));
                for session in found.into_iter().filter(|session| session.away_ms > protected_ms) {
                    let tenant = match space_of(&session.client) {
                        Some(tenant) if has_tenants => tenant.to_owned(),
                        _ => String::new(),
                    };
                    by_tenant.entry(tenant).or_default().push(session);
                }
                tokio::task::yield_now().await;
            }
        }
        by_tenant
    }

    /// Ends the excess if this node's disk or memory is nearly tight. Returns whether there was any.
    async fn relieve_room(&self, sessions: &[&ForgottenSession]) -> bool {
        let report = self.shards.room.own_report().unwrap_or_default();
        let until_tight = self.shards.room.verdict().until_tight;
        let resources: [(_, _, Weight); _] = [
            (Resource::Disk, "the disk space", |one| one.held.disk_bytes),
            (Resource::Memory, "the memory", |one| one.held.memory_bytes),
        ];
        for (resource, limit, weight) in resources {
            if let Some(space) = resource.space(&report)
                && let Some(kept) = kept_of_short_room(space, resource.bytes(until_tight))
                && holds_more(sessions, weight, kept)
            {
                self.end_excess(sessions, weight, kept, limit).await;
                return true;
            }
        }
        false
    }

    /// The same for the quotas of a tenant, or for that of the cluster if `tenant` is empty.
    async fn relieve_quotas(&self, tenant: &str, sessions: &[&ForgottenSession]) -> bool {
        let observer = &self.local.observer;
        let (max, count_key) = if tenant.is_empty() {
            let count = observer.stored_limits().sessions;
            (Amount { count, bytes: 0 }, "limits.sessions_max")
        } else {
            (observer.tenant_quota(tenant), "tenants.sessions_max")
        };
        let quotas: [(_, _, _, Weight, Usage); _] = [
            (
                count_key,
                max.count,
                Measure::sessions(tenant),
                |_| 1,
                |used| used.count,
            ),
            (
                "tenants.stored_bytes_max",
                max.bytes,
                Measure::stored(tenant),
                |one| one.queued_bytes,
                |used| used.bytes,
            ),
        ];
        let replicas = self.shards.replicas().count() as u64;
        for (limit, max, measure, weight, amount) in quotas {
            let kept = max / PART * replicas / u64::from(self.shards.count());
            if max > 0
                && holds_more(sessions, weight, kept)
                && let [Some(used)] = self.ops.amounts(&[measure]).await[..]
                && amount(used) >= max - max / PART
            {
                self.end_excess(sessions, weight, kept, limit).await;
                return true;
            }
        }
        false
    }

    /// Ends the excess of sessions. After a failure, the rest is left to the next pass.
    async fn end_excess(
        &self,
        sessions: &[&ForgottenSession],
        weight: Weight,
        kept: u64,
        limit: &'static str,
    ) {
        let mut excess = excess(sessions, weight, kept);
        loop {
            let ends = Vec::from_iter(
                excess
                    .by_ref()
                    .take(ENDED_AT_ONCE)
                    .map(|client| self.end(client, limit)),
            );
            if ends.is_empty() || join_all(ends).await.contains(&false) {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Ends a session unless its client has been back since the scan. Returns false after a failure.
    async fn end(&self, client: &str, limit: &'static str) -> bool {
        let Some(replica) = self.shards.complete_replica(self.shards.shard_of_client(client)) else {
            return true;
        };
        // An absence looks too long until the shard has learned of the cluster's last downtime.
        if !self.local.is_ready() || self.shards.pending_downtime(&replica).is_some() {
            return false;
        }
        let now_ms = self.local.clock.now_ms();
        let away_ms = replica.machine.read(|state| state.absence_ms(client, now_ms));
        if away_ms <= self.protected_ms() {
            return true;
        }
        let has_ended = self.sessions.end_forgotten_session(client).await;
        if matches!(has_ended, Ok(true)) {
            self.local.observer.session_forgotten(client, away_ms, limit);
        }
        has_ended.is_ok()
    }
}

/// The room that forgotten sessions keep, if both this node and the cluster are nearly tight. Other
/// programs do not lower it, so a foreign file cannot cost a few absent devices their sessions.
fn kept_of_short_room(space: Space, cluster_left_bytes: u64) -> Option<u64> {
    let left_bytes = space.tight.saturating_sub(space.used).max(cluster_left_bytes);
    (left_bytes < space.tight / PART).then_some(space.tight / PART)
}

fn holds_more(sessions: &[&ForgottenSession], weight: Weight, kept: u64) -> bool {
    sessions.iter().copied().map(weight).sum::<u64>() > kept
}

/// The clients to end so that the rest weighs at most `kept`: the heaviest first, then the oldest.
fn excess<'a>(
    sessions: &[&'a ForgottenSession],
    weight: Weight,
    kept: u64,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let mut held: u64 = sessions.iter().copied().map(weight).sum();
    // Unlike a sort, a heap of a million sessions is built in milliseconds.
    let mut ranked = BinaryHeap::from_iter(
        sessions
            .iter()
            .map(|&one| (weight(one), one.away_ms, &*one.client)),
    );
    std::iter::from_fn(move || {
        if held <= kept {
            return None;
        }
        let (weight, _, client) = ranked.pop()?;
        held -= weight;
        Some(client)
    })
}

#[cfg(test)]
mod tests {
    use cluster_proto::Size;

    use super::*;

    #[test]
    fn the_largest_go_for_room_and_the_oldest_for_the_count() {
        let sessions = [
            ("seasonal", 200, 10),
            ("huge", 8, 900),
            ("large", 9, 500),
            ("small", 30, 90),
        ];
        let sessions = sessions.map(|(client, away_ms, bytes)| ForgottenSession {
            client: client.into(),
            away_ms,
            held: Size::new(bytes, 0),
            queued_bytes: bytes,
        });
        let ended = |weight: Weight, kept| Vec::from_iter(excess(&sessions.each_ref(), weight, kept));
        assert!(ended(|one| one.held.disk_bytes, 1500).is_empty());
        assert_eq!(ended(|one| one.held.disk_bytes, 600), ["huge"]);
        assert_eq!(ended(|one| one.held.disk_bytes, 100), ["huge", "large"]);
        assert_eq!(ended(|_| 1, 2), ["seasonal", "small"]);
    }

    #[test]
    fn room_is_short_only_if_the_node_and_the_cluster_agree() {
        let space = |used, foreign| Space {
            tight: 1000,
            used,
            foreign,
            ..Space::default()
        };
        assert_eq!(kept_of_short_room(space(900, 0), 100), None);
        assert_eq!(kept_of_short_room(space(901, 0), 99), Some(100));
        assert_eq!(
            kept_of_short_room(space(200, 0), 50),
            None,
            "another node is smaller"
        );
        assert_eq!(
            kept_of_short_room(space(1200, 1190), 990),
            None,
            "a foreign file on one node"
        );
        assert_eq!(
            kept_of_short_room(space(1200, 1190), 0),
            Some(100),
            "foreign files on all"
        );
    }
}
