//! The connections of this node by client id, and scans of them for operators.
//!
//! A client id has at most one connection. Its shard gives each connection an epoch, and the
//! highest wins. To "fence" an epoch is to close the client's connection unless that is newer.
//!
//! A fence can arrive early: a client gets epoch 5 here, and reconnects elsewhere before this node
//! has registered it. So a connection is a `Contender` while it asks the shard. The registry
//! records the fence, and `enter` then refuses the connection.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

use access::{Cidr, Principal};
use bytestring::ByteString;
use cluster::proto::{ClientsAt, SlowSubscriber};
use cluster::{Ended, Epoch};
use config::Protocol;
use hash_maps::quality::RandomState;
use hash_maps::{HashMap, HashSet};
use mqtt_codec::ProtocolVersion;
use parking_lot::{Mutex, MutexGuard};

use crate::net::ending_certificates::{CertificateEnd, EndingCertificates};
use crate::observe::activity::Activity;
use crate::routing::mailbox::{Close, Mailbox, Successor};

/// Seconds without an acknowledgement, after which a subscriber may count as stalled.
const STALLED_S: u32 = 120;
/// The backlog, in messages or bytes, from which even a silent subscriber counts as stalled.
const STALLED_IN_FLIGHT: u32 = 10;
const STALLED_WAITING_BYTES: u64 = 64 * 1024;
const STALLED_NAMES_MAX: usize = 3;

/// A connection that has acquired its client id.
#[derive(Clone, Debug)]
pub(crate) struct Connected {
    pub(crate) epoch: Epoch,
    /// The cluster's time at which its CONNECT was read.
    pub(crate) arrived_ms: u64,
    pub(crate) address: SocketAddr,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) ended: Ended,
    pub(crate) facts: Arc<ConnectionInfo>,
}

impl Connected {
    /// Whether a client that has acknowledged nothing since `progress_s` hangs. A silent one with
    /// few messages may be a suspended app, and is left to its keep alive.
    fn is_stalled(&self, progress_s: u32, stored_bytes: impl Fn(&str) -> u64) -> bool {
        let is_awake = self.facts.activity.last_packet_s() > progress_s + STALLED_S / 2;
        is_awake
            || self.facts.keep_alive == 0
            || self.facts.in_flight.load(Relaxed) >= STALLED_IN_FLIGHT
            || self.mailbox.waiting().0.iter().sum::<u64>() >= STALLED_WAITING_BYTES
            || stored_bytes(&self.mailbox.client) >= STALLED_WAITING_BYTES
    }
}

/// The unacknowledged deliveries of all connections.
#[derive(Default)]
pub(crate) struct DeliveryTotals {
    pub(crate) in_flight: u64,
    /// The number of clients that have stopped acknowledging.
    pub(crate) stalled: u64,
    /// The first few client ids of the stalled clients, in sort order.
    pub(crate) first_stalled: BTreeSet<ByteString>,
}

/// Details of a connection for operators.
#[derive(Debug)]
pub(crate) struct ConnectionInfo {
    pub(crate) peer: SocketAddr,
    pub(crate) listener: Arc<str>,
    pub(crate) transport: Protocol,
    pub(crate) version: ProtocolVersion,
    /// The keep alive in seconds, or 0 if there is none.
    pub(crate) keep_alive: u16,
    /// The time of connecting, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    pub(crate) certificate_end: CertificateEnd,
    pub(crate) persistent: bool,
    /// The verified identity, if there are access rules, or if it has a certificate, groups or
    /// token claims.
    pub(crate) principal: Option<Box<Principal>>,
    /// The user name, if sessions belong to their users.
    pub(crate) bound_user: Option<Box<str>>,
    /// Deliveries without an acknowledgement, as of the last pass of the connection's loop.
    pub(crate) in_flight: AtomicU32,
    /// Number of subscriptions that are not stored in a shard.
    pub(crate) subscriptions: AtomicU32,
    pub(crate) activity: Activity,
}

#[derive(Default, Debug)]
pub(crate) struct Registry {
    /// The clients, divided by hash, so that a scan or a growing table blocks only a part of them.
    parts: [Mutex<Clients>; 32],
    hasher: RandomState,
    len: AtomicUsize,
    /// Stored users that have changed since their connections were last woken.
    pub(crate) changed_users: Mutex<HashSet<String>>,
}

#[derive(Default, Debug)]
struct Clients {
    connected: HashMap<ByteString, Connected>,
    contenders: HashMap<ByteString, Contenders>,
}

/// Connections that contend for the same client id.
#[derive(Default, Debug)]
struct Contenders {
    count: usize,
    /// The highest epoch that was fenced since the first of them began.
    fenced: Option<u64>,
}

/// A connection that is acquiring a client id. A fence that arrives before it is registered takes
/// effect.
#[derive(Debug)]
pub(crate) struct Contender<'a> {
    registry: &'a Registry,
    client: ByteString,
}

impl Drop for Contender<'_> {
    fn drop(&mut self) {
        let mut clients = self.registry.part_of(&self.client);
        if let Some(contenders) = clients.contenders.get_mut(&self.client) {
            contenders.count -= 1;
            if contenders.count == 0 {
                clients.contenders.remove(&self.client);
            }
        }
    }
}

impl Registry {
    fn part_of(&self, client: &str) -> MutexGuard<'_, Clients> {
        self.parts[self.hasher.hash_one(client) as usize % self.parts.len()].lock()
    }

    /// Visits all connections in no order, while one part at a time is locked.
    fn for_each(&self, mut visit: impl FnMut(&Connected)) {
        for part in &self.parts {
            part.lock().connected.values().for_each(&mut visit);
        }
    }

    /// The current connection of a client id.
    pub(crate) fn get(&self, client: &str) -> Option<Connected> {
        self.part_of(client).connected.get(client).cloned()
    }

    /// Adds a contender. Call it before the client's shard is asked, and keep the result until
    /// `enter`.
    pub(crate) fn contend(&self, client: ByteString) -> Contender<'_> {
        let mut clients = self.part_of(&client);
        clients.contenders.entry(client.clone()).or_default().count += 1;
        Contender {
            registry: self,
            client,
        }
    }

    /// Registers a connection and closes an older one. Returns false if a newer connection exists,
    /// here or on another node.
    pub(crate) fn enter(&self, contender: Contender<'_>, connected: Connected) -> bool {
        let mut clients = self.part_of(&contender.client);
        let client = contender.client.clone();
        let fenced = clients
            .contenders
            .get(&client)
            .and_then(|contenders| contenders.fenced);
        if fenced.is_some_and(|fenced| fenced >= connected.epoch.0) {
            return false;
        }
        if let Some(known) = clients.connected.get(&client) {
            if known.epoch > connected.epoch {
                return false;
            }
            known.mailbox.take_over(Some(Successor {
                address: connected.address,
                // The shard has recorded the takeover already, including any Clean Start.
                discards: false,
            }));
        }
        if clients.connected.insert(client, connected).is_none() {
            self.len.fetch_add(1, Relaxed);
        }
        true
    }

    pub(crate) fn leave(&self, client: &str, epoch: Epoch) {
        let clients = &mut self.part_of(client).connected;
        if clients.get(client).is_some_and(|known| known.epoch == epoch) {
            clients.remove(client);
            self.len.fetch_sub(1, Relaxed);
        }
    }

    /// Closes the client's connection unless it is newer than `epoch`.
    pub(crate) fn fence(&self, client: &str, epoch: Epoch, reason: Close) -> Option<Connected> {
        self.fence_with(client, epoch, |mailbox| mailbox.close(reason))
    }

    /// Like `fence`, because another node has the client's connection now.
    pub(crate) fn take_over(&self, client: &str, epoch: Epoch, by: Option<Successor>) -> Option<Connected> {
        self.fence_with(client, epoch, |mailbox| mailbox.take_over(by))
    }

    fn fence_with(&self, client: &str, epoch: Epoch, close: impl FnOnce(&Mailbox)) -> Option<Connected> {
        let mut clients = self.part_of(client);
        // An administrative close passes `Epoch::MAX`. That must not affect a connection that is
        // opening the next session.
        if let Some(contenders) = clients.contenders.get_mut(client)
            && epoch != Epoch::MAX
        {
            contenders.fenced = contenders.fenced.max(Some(epoch.0));
        }
        let known = clients.connected.get(client)?;
        if known.epoch > epoch {
            return None;
        }
        close(&known.mailbox);
        Some(known.clone())
    }

    pub(crate) fn close_all(&self, reason: Close) {
        // Sorted, because a simulation has to be reproducible.
        for mailbox in self.newest_first().iter().rev() {
            mailbox.close(reason);
        }
    }

    /// All connections, the newest first.
    pub(crate) fn newest_first(&self) -> Vec<Arc<Mailbox>> {
        self.select(|_| true)
    }

    /// The selected connections, the newest first.
    pub(crate) fn select(&self, selects: impl Fn(&ConnectionInfo) -> bool) -> Vec<Arc<Mailbox>> {
        let mut all = Vec::new();
        self.for_each(|connected| {
            if selects(&connected.facts) {
                all.push((connected.mailbox.id, Arc::clone(&connected.mailbox)));
            }
        });
        all.sort_unstable_by_key(|(id, _)| Reverse(*id));
        all.into_iter().map(|(_, mailbox)| mailbox).collect()
    }

    /// Makes every connection check itself against changed users, rules and limits.
    pub(crate) fn recheck_all(&self) {
        self.for_each(|connected| connected.mailbox.recheck());
    }

    /// Counts unacknowledged deliveries and stalled subscribers. One task calls it periodically.
    /// `stored_bytes` returns the size of a client's stored queue.
    pub(crate) fn check_deliveries(&self, now_s: u32, stored_bytes: impl Fn(&str) -> u64) -> DeliveryTotals {
        let mut overdue = Vec::new();
        let mut totals = DeliveryTotals::default();
        self.for_each(|connected| {
            let in_flight = connected.facts.in_flight.load(Relaxed);
            totals.in_flight += u64::from(in_flight);
            let progress_s = connected.facts.activity.check_progress(in_flight, now_s);
            if now_s >= progress_s + STALLED_S {
                overdue.push((connected.clone(), progress_s));
            }
        });
        // Reading a stored queue locks its shard, so the registry must be unlocked by now.
        for (connected, progress_s) in overdue {
            if connected.is_stalled(progress_s, &stored_bytes) {
                totals.stalled += 1;
                totals.first_stalled.insert(connected.mailbox.client.clone());
                if totals.first_stalled.len() > STALLED_NAMES_MAX {
                    totals.first_stalled.pop_last();
                }
            }
        }
        totals
    }

    /// Records the connected clients whose certificates expire soon. A check at login would miss
    /// those that stay connected for months.
    pub(crate) fn note_certificates(&self, ending: &EndingCertificates, now_s: i64) {
        self.for_each(|connected| {
            let end = connected.facts.certificate_end;
            if end.is_near(now_s) {
                ending.note(&connected.mailbox.client, end, now_s);
            }
        });
    }

    /// The connections for which the most bytes wait, the slowest first. `stored_bytes` returns the
    /// size of a client's stored queue.
    pub(crate) fn slowest(&self, limit: usize, stored_bytes: impl Fn(&str) -> u64) -> Vec<SlowSubscriber> {
        let mut waiting = Vec::new();
        self.for_each(|connected| {
            let bytes: u64 = connected.mailbox.waiting().0.iter().sum();
            if bytes > 0 || connected.facts.persistent && connected.facts.in_flight.load(Relaxed) > 0 {
                waiting.push((bytes, Arc::clone(&connected.mailbox)));
            }
        });
        // Reading a stored queue locks its shard, so the registry must be unlocked by now.
        for (bytes, mailbox) in &mut waiting {
            *bytes += stored_bytes(&mailbox.client);
        }
        waiting.sort_by_cached_key(|(bytes, mailbox)| Reverse((*bytes, mailbox.id)));
        let described = waiting.into_iter().filter_map(|(waiting_bytes, mailbox)| {
            let facts = self.get(&mailbox.client)?.facts;
            Some(SlowSubscriber {
                client: mailbox.client.to_string(),
                address: facts.peer.to_string(),
                waiting_bytes,
                in_flight: facts.in_flight.load(Relaxed),
            })
        });
        described.take(limit).collect()
    }

    /// A page of the clients that are connected from a range of IP addresses.
    pub(crate) fn clients_at(&self, query: &ClientsAt) -> Vec<String> {
        let Ok(block) = query.block.parse::<Cidr>() else {
            return Vec::new();
        };
        let mut page = BTreeSet::new();
        self.for_each(|connected| {
            let client = &connected.mailbox.client;
            if block.contains(connected.address.ip()) && **client > *query.behind {
                page.insert(client.clone());
                if page.len() > query.limit as usize {
                    page.pop_last();
                }
            }
        });
        page.iter().map(ToString::to_string).collect()
    }

    /// Sets the connections of tenants that are sorted by name.
    pub(crate) fn count_connections(&self, tenants: &mut [cluster::proto::TenantUsage]) {
        self.for_each(|connected| {
            if let Some((name, _)) = connected.mailbox.client.split_once('/')
                && let Ok(place) = tenants.binary_search_by(|tenant| tenant.name.as_str().cmp(name))
            {
                tenants[place].connections += 1;
            }
        });
    }

    pub(crate) fn len(&self) -> usize {
        self.len.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use cluster::Ending;

    use super::*;
    use crate::limits::queue_memory::QueueReservation;
    use crate::observe::traffic::Flow;

    fn connected(epoch: Epoch) -> Connected {
        Connected {
            epoch,
            arrived_ms: 0,
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            mailbox: Mailbox::new(epoch.0, "c".into(), 100, 100, &QueueReservation::unlimited()),
            ended: Ending::new().1,
            facts: Arc::new(ConnectionInfo {
                certificate_end: CertificateEnd::NEVER,
                peer: ([127, 0, 0, 1], 1).into(),
                listener: "mqtt".into(),
                transport: Protocol::Tcp,
                version: ProtocolVersion::V5,
                keep_alive: 60,
                since_ms: 0,
                persistent: false,
                principal: None,
                bound_user: None,
                in_flight: AtomicU32::new(0),
                subscriptions: AtomicU32::new(0),
                activity: Activity::default(),
            }),
        }
    }

    /// Seconds until a subscriber is stalled. Between two checks, it sends `bytes`, and `replaced`
    /// of its messages in flight are acknowledged and replaced.
    fn stalls_after(in_flight: u32, bytes: u64, replaced: u32) -> Option<u32> {
        let registry = Registry::default();
        let client = connected(Epoch(1));
        assert!(registry.enter(registry.contend("c".into()), client.clone()));
        client.facts.in_flight.store(in_flight, Relaxed);
        let received = Flow {
            bytes,
            ..Flow::default()
        };
        let sent = Flow {
            messages: [1, replaced, 0],
            ..Flow::default()
        };
        (0..600_u32).step_by(5).find(|after_s| {
            let now_s = 1000 + *after_s;
            client
                .facts
                .activity
                .add(&received, &sent, u64::from(now_s) * 1000);
            registry.check_deliveries(now_s, |_| 0).stalled == 1
        })
    }

    #[test]
    fn only_a_subscriber_that_hangs_is_stalled() {
        assert_eq!(stalls_after(1, 2, 0), Some(STALLED_S), "it only pings");
        assert_eq!(stalls_after(20, 0, 0), Some(STALLED_S), "a frozen worker");
        assert_eq!(stalls_after(20, 4, 1), None, "a slow worker");
        assert_eq!(stalls_after(3, 0, 0), None, "a suspended app");
        assert_eq!(stalls_after(0, 2, 0), None, "an idle device");
    }

    #[test]
    fn a_silent_subscriber_with_a_large_stored_queue_is_stalled() {
        let registry = Registry::default();
        let client = connected(Epoch(1));
        client.facts.in_flight.store(5, Relaxed);
        assert!(registry.enter(registry.contend("c".into()), client));
        assert_eq!(registry.check_deliveries(1000, |_| 1_000_000).stalled, 0);
        assert_eq!(registry.check_deliveries(2000, |_| 500).stalled, 0);
        assert_eq!(registry.check_deliveries(2000, |_| 1_000_000).stalled, 1);
    }

    #[test]
    fn a_persistent_subscriber_is_ranked_by_its_stored_queue() {
        let registry = Registry::default();
        let mut client = connected(Epoch(1));
        Arc::get_mut(&mut client.facts).unwrap().persistent = true;
        let id = client.mailbox.client.clone();
        assert!(registry.enter(registry.contend(id), client.clone()));
        assert!(registry.slowest(5, |_| 0).is_empty());
        client.facts.in_flight.store(1, Relaxed);
        assert_eq!(registry.slowest(5, |_| 700)[0].waiting_bytes, 700);
    }

    #[test]
    fn a_fence_that_comes_before_its_connection_is_not_forgotten() {
        let registry = Registry::default();
        let contender = registry.contend("c".into());
        assert!(registry.fence("c", Epoch(3), Close::TakenOver).is_none());
        assert!(!registry.enter(contender, connected(Epoch(3))));
        let contender = registry.contend("c".into());
        assert!(
            registry.enter(contender, connected(Epoch(3))),
            "only a contender remembers"
        );
    }

    #[test]
    fn a_fence_leaves_a_newer_connection_alone() {
        let registry = Registry::default();
        assert!(registry.enter(registry.contend("c".into()), connected(Epoch(4))));
        assert!(registry.fence("c", Epoch(3), Close::TakenOver).is_none());
        assert!(registry.fence("c", Epoch(4), Close::TakenOver).is_some());
    }
}
