//! Measures the memory in use, and passes the result on: to the limits of the pools, to the
//! cluster's verdict on room, and to this node's overload level.

mod pools;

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
use pools::{cache_limit, spare_cache, waiting_limit};

/// The estimated memory of a connection, with its socket.
const CONNECTION_BYTES: u64 = 10 << 10;

/// Checks memory regularly until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut accountant = Accountant::default();
    let mut shedding = Shedding::default();
    let mut due = Instant::now();
    let mut last_held = None;
    loop {
        sleep_until(due).await;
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
        publish_account(&node, &account, &held);
    }
}

/// Limits the cache, and gives the measurement to the metrics, the verdict and the overload level.
fn publish_account(node: &Node, account: &Account, held: &KnownUsage) {
    let Account { kind, in_use, budget } = *account;
    node.metrics.set_memory(kind, in_use, budget);
    *node.overload.memory.lock() = (in_use, budget);
    let shards = node.cluster.shards();
    let reserved = shards.checkpoint_reserve_bytes();
    shards.limit_cache(cache_limit(held.cached, in_use + reserved, budget));
    node.cluster.room().set_memory_use(MemoryUse {
        budget,
        in_use,
        reserved,
        cache: held.cached,
        spare_cache: spare_cache(held.cached, budget),
        connections: held.in_transit + node.registry.len() as u64 * CONNECTION_BYTES,
    });
    update_level(node, account, reserved);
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

/// Known uses of memory, in bytes.
struct KnownUsage {
    /// Message payloads and log entries that are also on disk.
    cached: u64,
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
        in_transit,
        all: in_transit + cached + references + totals.retained_bytes,
    }
}

#[cfg(test)]
mod tests {
    use mqtt_codec::QoS;

    use super::*;
    use crate::limits::overload::Level;
    use crate::routing::incoming::receive;
    use crate::testing::{grant, message, node, received, subscribe};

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
