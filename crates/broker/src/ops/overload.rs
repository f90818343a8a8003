//! Background tasks against overload: one measures the memory in use and sets the overload level,
//! the other shortens the longest queues of disconnected clients.
//!
//! Each check also gives waiting messages and the cache a limit that follows the free memory. For
//! example, with 50 % of the budget in use, each may grow by a quarter of the 20 % up to
//! `FILLED_MAX`.

use std::sync::Arc;
use std::time::Duration;

use cluster::{BEAT, MemoryUse, next_tick};
use memory::Use;
use tokio::time::{Instant, sleep_until};
use tracing::{info, warn};

use crate::limits::overload::MEMORY_CHECK_INTERVAL;
use crate::limits::overload::account::{Account, Accountant, MemoryKind};
use crate::node::Node;
use crate::ops::shedding::Shedding;

/// Interval at which the longest queues are shortened while memory is short.
const SHORTEN_INTERVAL: Duration = Duration::from_secs(1);
/// Part of the budget, in percent, up to which waiting messages and cached data may fill it. It is
/// below the end of the first level, so these alone cannot keep the node overloaded.
const FILLED_MAX: u64 = 70;
/// Waiting messages may use `WAITING_MIN` percent of the budget even above `FILLED_MAX`, as long as
/// the node's whole use stays below `WAITING_MAX` percent.
const WAITING_MIN: u64 = 12;
const WAITING_MAX: u64 = 90;
/// The lowest and the highest limit for cached data, in percent of the budget.
const CACHED_MIN: u64 = 5;
const CACHED_MAX: u64 = 25;
/// The estimated memory of a connection, with its socket.
const CONNECTION_BYTES: u64 = 10 << 10;

/// Checks memory regularly until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut accountant = Accountant::default();
    let mut shedding = Shedding::default();
    let mut due = Instant::now();
    let mut last_held = None;
    loop {
        tokio::select! {
            () = sleep_until(due) => {}
            () = node.stopping.cancelled() => return,
        }
        let held = known_usage(&node);
        let account = match node.live().memory_max.get() {
            budget @ 1.. if cluster::is_simulated() => Some(estimated_account(&node, &held, budget)),
            memory_max => accountant.update(memory_max, held.all),
        };
        due = next_tick(check_interval(
            last_held.replace(held.all) == Some(held.all),
            account,
        ));
        let memory = &node.quotas.memory;
        if let Some(Account { in_use, budget, .. }) = account {
            memory.account.set_budget(budget);
            memory.limit_to(waiting_limit(memory.used(), in_use, budget));
        }
        shedding.check(memory, || node.registry.newest_first());
        node.metrics.set_pools(&memory.account);
        let Some(account) = account else { continue };
        node.metrics
            .set_memory(account.kind, account.in_use, account.budget);
        *node.overload.memory.lock() = (account.in_use, account.budget);
        let reserved = node.cluster.shards().checkpoint_reserve_bytes();
        let cached_max = cache_limit(held.cached, account.in_use + reserved, account.budget);
        node.cluster.shards().limit_cache(cached_max);
        node.cluster.room().set_memory_use(MemoryUse {
            budget: account.budget,
            in_use: account.in_use,
            reserved,
            cache: held.cached,
            spare_cache: held.cached.saturating_sub(account.budget / 100 * CACHED_MIN),
            connections: held.in_transit + node.registry.len() as u64 * CONNECTION_BYTES,
        });
        node.overload
            .surplus
            .update(account.in_use, held.references, account.budget);
        update_level(&node, &account, reserved);
    }
}

/// The account of a simulated node, which shares its process with the others.
fn estimated_account(node: &Node, held: &KnownUsage, budget: u64) -> Account {
    Account {
        kind: MemoryKind::Resident,
        in_use: held.in_transit + held.cached + node.cluster.room().replica_memory_bytes(),
        budget,
    }
}

/// Returns the time until the next check. A node with steady use and much room checks only with its
/// heartbeats, which saves it many wake-ups.
fn check_interval(is_steady: bool, account: Option<Account>) -> Duration {
    if is_steady && account.is_some_and(|account| account.in_use < account.budget / 4) {
        BEAT
    } else {
        MEMORY_CHECK_INTERVAL
    }
}

/// Changes the level according to the memory in use, and logs the change.
fn update_level(node: &Node, account: &Account, reserved: u64) {
    let Account { kind, in_use, budget } = *account;
    let previous = node.overload.level();
    let level = previous.next_with_reserve(in_use, reserved, budget);
    if level == previous {
        return;
    }
    node.overload.set(level);
    node.metrics.overload_level.set(f64::from(level as u8));
    let number = level as u8;
    let counted = kind.as_str();
    let what = level.consequence();
    if level > previous {
        warn!(level = number, in_use, counted, budget, reserved, "{what}")
    } else {
        info!(level = number, in_use, counted, budget, reserved, "{what}")
    }
}

/// Returns the limit for one consumer that has `used` of the node's `in_use` bytes, such that the
/// node fills `percent` of its budget. The consumer may grow by only a quarter of the room until
/// the next check, because not all memory of a message is counted.
fn limit_within(percent: u64, used: u64, in_use: u64, budget: u64) -> u64 {
    let part = budget / 100 * percent;
    let room = part.saturating_sub(in_use);
    let excess = in_use.saturating_sub(part);
    used.saturating_add(room / 4).saturating_sub(excess)
}

/// Limit for messages that are only in memory.
fn waiting_limit(waiting: u64, in_use: u64, budget: u64) -> u64 {
    let [usual, highest] = [FILLED_MAX, WAITING_MAX].map(|part| limit_within(part, waiting, in_use, budget));
    usual.max(highest.min(budget / 100 * WAITING_MIN))
}

/// Limit for cached data that is also on disk.
fn cache_limit(cached: u64, needed: u64, budget: u64) -> u64 {
    let limit = limit_within(FILLED_MAX, cached, needed, budget);
    limit.clamp(budget / 100 * CACHED_MIN, budget / 100 * CACHED_MAX)
}

/// Known uses of memory, in bytes.
struct KnownUsage {
    /// Message payloads and log entries that are also on disk.
    cached: u64,
    /// Queue entries of persistent sessions, without payloads.
    references: u64,
    /// Messages that are only in memory.
    in_transit: u64,
    /// Cached data, queue entries, retained messages, and messages that are only in memory.
    all: u64,
}

fn known_usage(node: &Node) -> KnownUsage {
    let totals = node.cluster.shards().local_totals();
    let cached = node.cluster.shards().cached_bytes();
    let references = node.cluster.shards().index_bytes();
    let in_transit = [Use::Reads, Use::Uploads, Use::Routing, Use::Deliveries];
    let in_transit: u64 = in_transit
        .iter()
        .map(|of| node.quotas.memory.account.pool(*of).used())
        .sum();
    KnownUsage {
        cached,
        references,
        in_transit,
        all: in_transit + cached + references + totals.retained_bytes,
    }
}

/// Shortens the longest queues of disconnected clients while memory is short.
pub(crate) async fn shorten_queues(node: Arc<Node>) {
    loop {
        tokio::select! {
            () = sleep_until(next_tick(SHORTEN_INTERVAL)) => {}
            () = node.stopping.cancelled() => return,
        }
        if !node.overload.refuses() {
            continue;
        }
        let Some((thousandths, kept_bytes)) = node.overload.surplus.excess() else {
            continue;
        };
        let dropped = tokio::select! {
            dropped = node.cluster.shards().shorten_queues(thousandths, kept_bytes) => dropped,
            () = node.stopping.cancelled() => return,
        };
        if dropped > 0 {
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
    use crate::routing::incoming::receive;
    use crate::testing::{grant, message, node, received, subscribe};

    #[test]
    fn waiting_messages_may_fill_the_node_to_70_percent_and_keep_an_eighth_up_to_90() {
        for (waiting, in_use, limit) in [
            (0, 100, 150),
            (400, 660, 410),
            (400, 750, 350),
            (100, 750, 120),
            (100, 950, 50),
        ] {
            assert_eq!(
                waiting_limit(waiting, in_use, 1000),
                limit,
                "{waiting} of {in_use}"
            );
        }
    }

    #[tokio::test]
    async fn last_level_drops_only_qos_0() {
        let (_files, node) = node().await;
        let above = subscribe(&node, "above", "t", grant(QoS::AtLeastOnce), false);
        let at_0 = subscribe(&node, "at-0", "t", grant(QoS::AtMostOnce), false);
        let mixed = || vec![message("p", "t", "live", 0), message("p", "t", "kept", 1)];
        node.overload.set(Level::Refuse);
        receive(&node.dispatcher, cluster::NodeId(2), mixed());
        assert_eq!((received(&above).len(), received(&at_0).len()), (2, 2));
        node.overload.set(Level::Shed);
        receive(&node.dispatcher, cluster::NodeId(2), mixed());
        assert_eq!(received(&above), [("kept".to_owned(), QoS::AtLeastOnce)]);
        assert!(received(&at_0).is_empty());
        assert_eq!(node.metrics.dropped_overload.total(), 3);
    }

    #[test]
    fn checks_are_rarer_only_while_memory_is_steady_and_ample() {
        let account = |mebibytes: u64| {
            Some(Account {
                kind: MemoryKind::Resident,
                in_use: mebibytes << 20,
                budget: 1000 << 20,
            })
        };
        assert_eq!(check_interval(true, account(50)), BEAT);
        for (is_steady, account) in [(false, account(50)), (true, account(300)), (true, None)] {
            assert_eq!(check_interval(is_steady, account), MEMORY_CHECK_INTERVAL);
        }
    }
}
