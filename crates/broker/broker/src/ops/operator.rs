//! Operations for the admin API. Requests and authorization are handled by its callers.

mod access;
mod keys;
mod places;
mod publish;
mod receipts;
mod replies;
mod runner;
mod sessions;
mod streams;
mod subscriptions;
mod tenant_deletion;
mod tenants;
mod timer_search;
mod timers;
mod topics;
mod trace;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cluster::proto::{
    AlarmCondition, ClientSubscription, ConnectionFacts, NodeNumbers, NodeResources, Subscription,
    SubscriptionQuery, has_part,
};
use cluster::{Cluster, Date, Epoch, KickedBy, NodeId, ProposeError};
use tokio::sync::Semaphore;

use crate::limits::overload::resident_bytes;
use crate::net::certificates::Certificates;
use crate::node::Node;
use crate::observe::traffic::Sums;
use crate::ops::rebalance;
use crate::routing::mailbox::{Close, DeliveryOptions};

pub use crate::cause::Cause;
pub use crate::limits::tenant_counts::COUNTED_TENANTS_MAX;
pub use crate::node::drain::DrainPhase;
pub use crate::node::idempotency::{IdempotencyKey, KEY_PROPERTY};
pub use crate::observe::refusals::Refused;
pub use crate::observe::stories::STORY_CONNECTIONS;
pub use crate::observe::top::TOP_MINUTES_MAX;
pub use crate::observe::trace::Subject;
pub use crate::ops::rebalance::Share;
pub use crate::ops::receipt::beginning;
pub use crate::routing::sender_properties::replace as replace_user_properties;
pub use places::WaitingPlace;
pub use publish::{NewMessage, Outcome, Published, RESTORING_PUBLISHER};
pub use receipts::{ReceiptTally, ReceiverState};
pub use replies::ReplyWaiter;
pub use runner::{DELETING_PUBLISHER, Feed, Runner};
pub use sessions::Restored;
pub use subscriptions::ChangeError;
pub use tenant_deletion::Belongings;
pub(crate) use tenants::tenant_traffic;
pub use timer_search::TimerPages;
pub use topics::{
    AccessDecision, Explained, MatchingGroup, MatchingShard, Member, PublisherIdentity, Receiver,
};
pub use trace::{Trace, TraceError};
pub use watch::{Watch, WatchError, Watched};

/// Maximum number of subscriptions in one answer to another node.
const PAGE_MAX: usize = 10_000;

/// Access to a running node for operators. Cheap to clone.
#[derive(Clone)]
pub struct Operator {
    node: Arc<Node>,
    watches: Arc<places::Places>,
    traces: Arc<Semaphore>,
    receipts: Arc<receipts::Waiters>,
    replies: Arc<replies::Replies>,
    places: Arc<places::Places>,
}

/// Result of disconnecting a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disconnected {
    /// The client was connected and is being disconnected.
    Told,
    /// The session was deleted, on whatever node it was.
    Ended,
    /// The node that the client is connected to did not answer.
    Unanswered,
    /// The client is not connected.
    NotConnected,
    /// The client has no session.
    Unknown,
}

impl Operator {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            watches: Arc::default(),
            traces: Arc::new(Semaphore::new(trace::TRACES_MAX)),
            receipts: Arc::default(),
            replies: Arc::default(),
            places: Arc::default(),
        }
    }

    /// The cluster layer of this node.
    pub fn cluster(&self) -> &Cluster {
        &self.node.cluster
    }

    /// The name of this node.
    pub fn node_name(&self) -> String {
        self.node.config.node.shown_name()
    }

    /// Whether the node may take messages: the cluster serves, and has the configured streams.
    pub fn is_ready(&self) -> bool {
        self.node.is_ready()
    }

    /// Whether streams or integrations of this node's configuration may not exist yet.
    pub fn awaits_streams(&self) -> bool {
        self.node.awaits_streams.load(Ordering::Acquire)
    }

    /// The cluster's clock, used for the expiry of messages and sessions.
    pub fn now_ms(&self) -> u64 {
        self.node.clock.now_ms()
    }

    /// The node's certificates, authorities and revocation lists.
    pub fn certificates(&self) -> Arc<Certificates> {
        Arc::clone(&self.node.certificates)
    }

    /// The node's wall clock, which can be adjusted, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        self.node.clock.wall_ms()
    }

    /// The present date.
    pub fn date(&self) -> Date {
        self.node.cluster.clock().date()
    }

    /// The date of a time of the cluster's clock.
    pub fn date_of(&self, time_ms: u64) -> Date {
        self.node.cluster.clock().date_of(time_ms)
    }

    /// The time of the cluster's clock at a date.
    pub fn time_of(&self, date: Date) -> u64 {
        self.node.cluster.clock().time_of(date)
    }

    /// The clients of this node whose certificates end first.
    pub fn clients_with_ending_certificates(&self, limit: usize) -> Vec<String> {
        self.node.audit.ending_certificates.first(limit)
    }

    /// Starts a drain at the configured or the given rate, until `undrain`. A later call replaces
    /// the rate.
    pub fn drain(&self, connections_per_second: Option<u32>) {
        let configured = self.node.live().connections_per_second;
        self.node
            .drain
            .begin(connections_per_second.unwrap_or(configured), None);
    }

    /// Returns the node to service. Returns `false` if it is shutting down.
    pub fn undrain(&self) -> bool {
        self.node.drain.end()
    }

    /// Whether the node is being drained because it shuts down.
    pub fn is_stopping(&self) -> bool {
        let request = self.node.drain.state.borrow().request;
        request.is_some_and(|request| request.until.is_some())
    }

    /// The phase of the drain, and the number of connected clients.
    pub fn drain_progress(&self) -> (DrainPhase, usize) {
        (self.node.drain.phase(), self.node.registry.len())
    }

    /// Makes every node with more than an equal share of the connections disconnect the excess, at
    /// the configured or the given rate. Returns the current connections of the nodes, without
    /// nodes that do not answer or are out of service.
    pub async fn rebalance(&self, connections_per_second: Option<u32>) -> Vec<Share> {
        let cluster = &self.node.cluster;
        let configured = self.node.live().connections_per_second;
        let per_second = connections_per_second.unwrap_or(configured);
        let members = cluster.ops().status().members.into_iter();
        let away = members.filter(|member| member.draining || member.leaving);
        let away: Vec<NodeId> = away.map(|member| member.node).collect();
        let numbers = cluster.ops().numbers().await.into_iter();
        let serving = numbers.filter(|(node, _)| !away.contains(node));
        let serving = serving.filter_map(|(node, numbers)| Some((node, numbers?.connections)));
        let mut shares = rebalance::shares(&serving.collect::<Vec<_>>());
        for share in shares.iter_mut().filter(|share| share.excess > 0) {
            if !cluster
                .ops()
                .ask_to_move(share.node, share.excess, per_second)
                .await
            {
                share.excess = 0;
            }
        }
        shares
    }

    /// Brings the metrics of packets, messages and bytes up to date. Call it before they are read.
    pub fn export_traffic(&self) {
        self.node.metrics.traffic.export();
    }

    /// Records the alarm conditions that hold on this node. Other nodes read them with its
    /// counters.
    pub fn report_conditions(&self, conditions: Vec<AlarmCondition>) {
        *self.node.audit.conditions.lock() = conditions;
    }

    /// Sets the gauge of the clients that the whole cluster has lost.
    pub fn report_missing_clients(&self, count: u64) {
        self.node.metrics.clients_missing.set(count as f64);
    }

    /// The clients for which this node has recently dropped the most messages for this reason.
    pub fn drop_receivers(&self, reason: &str, max: usize) -> Vec<String> {
        self.node.metrics.drops.receivers(reason, max)
    }

    /// The clients whose messages have recently had control characters on this node.
    pub fn publishers_of_control_characters(&self, max: usize) -> Vec<String> {
        self.node.metrics.control_characters.publishers.most_frequent(max)
    }

    /// The client ids that this node has recently refused because they belong to other users.
    pub fn clients_kept_out(&self, max: usize) -> Vec<String> {
        self.node.metrics.kept_out.most_frequent(max)
    }

    /// The clients that rate limits have recently slowed down on this node.
    pub fn throttled_clients(&self, max: usize) -> Vec<String> {
        self.node.metrics.throttled.most_frequent(max)
    }

    /// A few of this node's clients that have stopped acknowledging.
    pub fn stalled_clients(&self) -> Vec<String> {
        self.node.stalled_clients.lock().clone()
    }

    /// Disconnects a client from whatever node it is connected to; with `end_session`, its session
    /// is deleted as well.
    ///
    /// # Errors
    /// The session's shard has no leader with a quorum. The session may or may not have been
    /// deleted.
    pub async fn disconnect(&self, client: &str, end_session: bool) -> Result<Disconnected, ProposeError> {
        let cluster = &self.node.cluster;
        let session = cluster.ops().session(client, 0).await;
        let session = session.map_err(|_| ProposeError::NoQuorum)?;
        if end_session && session.is_none() {
            return Ok(Disconnected::Unknown);
        }
        let registry = &self.node.registry;
        // The local connection may be newer than the queried replica.
        let here = registry.fence(client, Epoch::MAX, Close::Administrative);
        match session {
            _ if here.is_some() => {}
            Some(session) if session.facts.connected => {
                let owner = session.facts.owner.unwrap_or_default();
                let previous = cluster.sessions().kick(&owner, client, KickedBy::Operator).await;
                if previous == cluster::PreviousConnection::MayBeOpen && !end_session {
                    return Ok(Disconnected::Unanswered);
                }
            }
            _ if end_session => {}
            Some(_) => return Ok(Disconnected::NotConnected),
            None => return Ok(Disconnected::Unknown),
        }
        if !end_session {
            return Ok(Disconnected::Told);
        }
        // This comes last, because a connection that loses its session is closed as taken over.
        cluster.sessions().end_session(client).await?;
        Ok(Disconnected::Ended)
    }
}

/// Subscriptions of connected clients whose sessions are not stored in a shard, ordered by client
/// and filter.
pub(crate) fn subscriptions(node: &Node, query: &SubscriptionQuery) -> Vec<ClientSubscription> {
    let limit = usize::try_from(query.limit).unwrap_or(usize::MAX).min(PAGE_MAX);
    let behind = (&*query.behind_client, &*query.behind_filter);
    let mut found: BTreeMap<(String, String), Subscription> = BTreeMap::new();
    let router = &node.dispatcher.router;
    router.for_each_non_persistent(|filter, mailbox, grant| {
        let client: &str = &mailbox.client;
        let is_wanted = has_part(client, &query.client_part) && has_part(filter, &query.filter_part);
        if client.is_empty() || (client, filter) <= behind || !is_wanted {
            return;
        }
        let last = found.last_key_value().map(|(last, _)| (&*last.0, &*last.1));
        if found.len() >= limit && last.is_some_and(|last| last < (client, filter)) {
            return;
        }
        found.insert(
            (client.to_owned(), filter.to_owned()),
            subscription(filter, grant),
        );
        if found.len() > limit {
            found.pop_last();
        }
    });
    let found = found.into_iter();
    found
        .map(|((client, _), subscription)| ClientSubscription {
            client,
            subscription: Some(subscription),
        })
        .collect()
}

pub(crate) fn numbers(node: &Node) -> NodeNumbers {
    let totals = &node.sys.totals;
    let Sums { received, sent } = node.metrics.traffic.sums();
    NodeNumbers {
        connections: node.registry.len() as u64,
        connections_lost: Some(node.metrics.connections_lost.total()),
        messages_received: received.messages(),
        messages_sent: sent.messages(),
        bytes_received: received.bytes(),
        bytes_sent: sent.bytes(),
        messages_dropped: node.metrics.dropped_total(),
        uptime_s: node.steady_ms() / 1000,
        resident_bytes: resident_bytes().unwrap_or(0),
        subscriptions: Some(totals.subscriptions.load(Ordering::Relaxed)),
        admin_address: node.config.admin.bind.to_string(),
        unready: !node.is_ready(),
        is_damaged: node.cluster.is_damaged(),
        resources: Some(resources(node)),
        is_admin_encrypted: node.config.admin.cert.is_some(),
        certificate_notices: node.certificates.notices(),
        settings_digest: node.cluster.ops().settings_digest(),
        busy_groups: node.cluster.streams().busy_here(),
        conditions: node.audit.conditions.lock().clone(),
    }
}

fn resources(node: &Node) -> NodeResources {
    let (memory_used_bytes, memory_budget_bytes) = *node.overload.memory.lock();
    let (disk_free_bytes, disk_total_bytes) = node.cluster.disk_space().unwrap_or_default();
    let (disk, memory) = node.cluster.room().outlooks();
    NodeResources {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cpu_ms: node.clock.cpu_time().as_millis() as u64,
        cores: std::thread::available_parallelism().map_or(0, |cores| cores.get() as u32),
        memory_used_bytes,
        memory_budget_bytes,
        disk_free_bytes,
        disk_total_bytes,
        disk,
        memory,
    }
}

/// Details of a connection for other nodes, including the subscriptions that are not stored in a
/// shard.
pub(crate) fn connection(node: &Arc<Node>, client: &str) -> ConnectionFacts {
    let Some(connected) = node.registry.get(client) else {
        return ConnectionFacts::default();
    };
    let facts = &connected.facts;
    let mut subscriptions = Vec::new();
    if facts.subscriptions.load(Ordering::Relaxed) > 0 {
        let router = &node.dispatcher.router;
        router.for_each_non_persistent(|filter, mailbox, grant| {
            if mailbox.id == connected.mailbox.id {
                subscriptions.push(subscription(filter, grant));
            }
        });
    }
    ConnectionFacts {
        connected: true,
        address: facts.peer.to_string(),
        listener: facts.listener.to_string(),
        protocol: format!("MQTT {}", facts.version),
        keep_alive_s: u32::from(facts.keep_alive),
        connected_for_s: node.clock.now_ms().saturating_sub(facts.since_ms) / 1000,
        persistent: facts.persistent,
        in_flight: facts.in_flight.load(Ordering::Relaxed),
        subscriptions,
        traffic: Some(facts.activity.traffic(node.steady_ms())),
    }
}

fn subscription(filter: &str, grant: &DeliveryOptions) -> Subscription {
    Subscription {
        filter: filter.to_owned(),
        qos: u32::from(grant.qos as u8),
        no_local: grant.no_local,
        retain_as_published: grant.retain_as_published,
        retain_handling: 0,
        subscription_id: grant.subscription_ids.first().copied().unwrap_or(0),
    }
}

#[cfg(test)]
mod tests;
