//! Background tasks against overload: one measures the memory in use and sets the overload level,
//! the other shortens the longest queues of disconnected clients.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

use crate::limits::overload::MEMORY_CHECK_INTERVAL;
use crate::limits::overload::account::{Account, Accountant};
use crate::node::Node;

/// Interval at which the longest queues are shortened while memory is short.
const SHORTEN_INTERVAL: Duration = Duration::from_secs(1);
/// Part of the budget, in percent, up to which messages that are only in memory may grow. The rest
/// is for packets in transit.
const WAITING_MAX: u64 = 90;
/// The same for heavy queues (see `limits::queue_memory`), and for cached data that is also on
/// disk. It is below the end of the first level, so these alone cannot keep the node overloaded.
const HEAVY_MAX: u64 = 70;
/// The same for incomplete packets. It is above the start of `Level::Refuse`, so that some large
/// packets can complete instead of all of them waiting.
const UNFINISHED_MAX: u64 = 95;
/// Part of the budget, in percent, that cached data may always use.
const CACHED_MIN: u64 = 5;

/// Checks memory regularly until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut accountant = Accountant::default();
    let mut ticks = tokio::time::interval(MEMORY_CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = node.stopping.cancelled() => return,
        }
        let held = known_usage(&node);
        let Some(account) = accountant.update(node.live().memory_max.get(), held.all) else {
            continue;
        };
        node.metrics
            .set_memory(account.kind, account.in_use, account.budget);
        let reserved = node.cluster.shards().checkpoint_reserve_bytes();
        limit_queue_growth(&node, account.in_use, account.budget);
        let cached_max = cache_limit(held.cached, account.in_use + reserved, account.budget);
        node.cluster.shards().limit_cache(cached_max);
        node.overload
            .surplus
            .update(account.in_use, held.references, account.budget);
        enter(&node, &account, reserved);
    }
}

/// Changes the level according to the memory in use, and logs the change.
fn enter(node: &Node, account: &Account, reserved: u64) {
    let Account { kind, in_use, budget } = *account;
    let previous = node.overload.level();
    let level = previous.next_with_reserve(in_use, reserved, budget);
    if level == previous {
        return;
    }
    node.overload.set(level);
    if level > previous && node.overload.refuses() {
        // Connections with large incomplete packets are closed.
        node.registry.recheck_all();
    }
    node.metrics.overload_level.set(f64::from(level as u8));
    let (number, counted, what) = (level as u8, kind.as_str(), level.consequence());
    match level > previous {
        true => warn!(level = number, in_use, counted, budget, reserved, "{what}"),
        false => info!(level = number, in_use, counted, budget, reserved, "{what}"),
    }
}

/// Limits how much waiting messages may grow until the next check. They get only a quarter of the
/// remaining room, because not all memory of a message is counted.
fn limit_queue_growth(node: &Node, in_use: u64, budget: u64) {
    let part = |percent: u64| budget / 100 * percent;
    let room = |percent| part(percent).saturating_sub(in_use) / 4;
    let [waiting, heavy] = [WAITING_MAX, HEAVY_MAX].map(room);
    node.quotas.memory.may_grow_by([waiting, heavy]);
    node.overload.set_unfinished_room(room(UNFINISHED_MAX));
}

/// Limit for cached data that is also on disk. It grows like heavy queues, and is evicted when the
/// node needs more than [`HEAVY_MAX`].
fn cache_limit(cached: u64, needed: u64, budget: u64) -> u64 {
    let part = |percent: u64| budget / 100 * percent;
    let room = part(HEAVY_MAX).saturating_sub(needed) / 4;
    let excess = needed.saturating_sub(part(HEAVY_MAX));
    let limit = cached.saturating_add(room).saturating_sub(excess);
    limit.max(part(CACHED_MIN))
}

/// Known uses of memory, in bytes.
struct KnownUsage {
    /// Message payloads and log entries that are also on disk.
    cached: u64,
    /// Queue entries of persistent sessions, without payloads.
    references: u64,
    /// Cached data, queue entries, retained messages, and messages that are only in memory.
    all: u64,
}

/// Measures the known uses of memory, and updates the totals of sessions and retained messages.
fn known_usage(node: &Node) -> KnownUsage {
    let totals = node.cluster.shards().local_totals();
    node.quotas.retained.update(&node.cluster, &totals);
    node.quotas.sessions.update(&node.cluster, &totals);
    let cached = node.cluster.shards().cached_bytes();
    let references = node.cluster.shards().index_bytes();
    KnownUsage {
        cached,
        references,
        all: node.quotas.memory.used() + cached + references + totals.retained_bytes,
    }
}

/// Shortens the longest queues of disconnected clients while memory is short.
pub(crate) async fn shorten_queues(node: Arc<Node>) {
    let mut looks = tokio::time::interval(SHORTEN_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = looks.tick() => {}
            () = node.stopping.cancelled() => return,
        }
        let excess = node.overload.surplus.excess();
        let Some((thousandths, kept_bytes)) = excess.filter(|_| node.overload.refuses_persistence()) else {
            continue;
        };
        let dropped = tokio::select! {
            dropped = node.cluster.shards().shorten_queues(thousandths, kept_bytes) => dropped,
            () = node.stopping.cancelled() => return,
        };
        if dropped > 0 {
            node.metrics.dropped_queue_full.increment(dropped);
            warn!(
                messages = dropped,
                "memory is running short: dropped messages from the longest queues of disconnected clients"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use mqtt_codec::QoS;

    use super::*;
    use crate::limits::overload::Level;
    use crate::limits::queue_memory::HeldMemory;
    use crate::routing::incoming::receive;
    use crate::testing::{grant, message, node, received, subscribe};

    #[tokio::test]
    async fn waiting_messages_share_the_remaining_room_and_heavy_sessions_stop_first() {
        let (_files, node) = node().await;
        let mut heavy = HeldMemory::new(&node.quotas.memory);
        assert!(heavy.try_add(64_000_000), "memory has not been checked yet");
        let may_add = |in_use: u64, bytes: usize| {
            limit_queue_growth(&node, in_use * 1_000_000, 1_000_000_000);
            let mut light = HeldMemory::new(&node.quotas.memory);
            light.try_add(bytes)
        };
        assert!(
            may_add(650, 12_500_000) && !may_add(650, 12_500_001),
            "a quarter of 50 MB"
        );
        assert!(heavy.try_add(12_500_000) && !heavy.try_add(1));
        assert!(
            may_add(750, 1_000_000),
            "up to a MiB of its own, a quarter of 150 MB"
        );
        assert!(!heavy.try_add(1));
        assert!(may_add(899, 250_000) && !may_add(899, 250_001));
        assert!(may_add(1_200, 64_000), "a minimum for each session");
        assert!(node.quotas.memory.is_short());
    }

    #[tokio::test]
    async fn incomplete_packets_share_the_remaining_room() {
        let (_files, node) = node().await;
        let overload = &node.overload;
        overload.take_unfinished_room(usize::MAX / 2);
        assert!(overload.has_unfinished_room(), "memory has not been checked yet");
        limit_queue_growth(&node, 750_000_000, 1_000_000_000);
        overload.take_unfinished_room(49_999_999);
        assert!(overload.has_unfinished_room());
        overload.take_unfinished_room(1_000_000);
        assert!(!overload.has_unfinished_room(), "a quarter of 200 MB");
        limit_queue_growth(&node, 950_000_000, 1_000_000_000);
        assert!(!overload.has_unfinished_room());
    }

    #[tokio::test]
    async fn last_level_drops_only_qos_0() {
        let (_files, node) = node().await;
        let above = subscribe(&node, "above", "t", grant(QoS::AtLeastOnce), false);
        let at_0 = subscribe(&node, "at-0", "t", grant(QoS::AtMostOnce), false);
        let mixed = || vec![message("p", "t", "live", 0), message("p", "t", "kept", 1)];
        node.overload.set(Level::Refuse);
        receive(&node.dispatcher, mixed());
        assert_eq!((received(&above).len(), received(&at_0).len()), (2, 2));
        node.overload.set(Level::Shed);
        receive(&node.dispatcher, mixed());
        assert_eq!(received(&above), [("kept".to_owned(), QoS::AtLeastOnce)]);
        assert!(received(&at_0).is_empty());
        assert_eq!(node.metrics.dropped_overload.total(), 3);
    }
}
