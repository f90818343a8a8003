//! Everything between a client's socket and the replicated state: listeners, connections, routing.

pub mod auth;
mod cause;
mod connection;
mod limits;
mod listener;
mod net;
mod node;
mod observe;
mod ops;
mod routing;
#[cfg(test)]
mod testing;

pub use ::config;
pub use auth::edited_file;
pub use limits::crowd::Crowd;
pub use limits::descriptors::{DescriptorLimit, RESERVED as RESERVED_DESCRIPTORS};
pub use limits::log_limit::LogLimit;
pub use limits::overload::account::lowest_budget;
pub use listener::listen;
pub use net::ListenerError;
pub use net::certificates;
pub use net::proxy_protocol;
pub use net::tls::certificate_risk;
pub use net::websocket::{host_name, is_this_machine};
#[doc(hidden)]
pub use net::websocket_frames::websocket_payloads;
pub use ops::operator;
pub use routing::receipts::AWAITED_ID_PREFIX;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster::{Clock, Cluster, ClusterClock, NodeId, Observer, SystemClock};
use config::{AckLevel, Config, Problem};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tracing::{debug, info};

use crate::auth::Authenticator;
use crate::auth::gate;
use crate::auth::gate::Gates;
use crate::limits::capacity::memory_budget;
use crate::limits::queue_memory::QueueMemory;
use crate::limits::quotas::Quotas;
use crate::net::certificates::Certificates;
use crate::net::peer_net;
use crate::net::tls::{self, ListenerTls};
use crate::node::Node;
use crate::node::drain::DrainPhase;
use crate::observe::expired_sessions::ExpiredSessions;
use crate::observe::metrics::Metrics;
use crate::ops::observer::{NodeObserver, OutboxSignal};
use crate::ops::{access_changes, drain, groups, outbox, overload, sys_topics};
use crate::routing::mailbox::Close;
use crate::routing::registry::Registry;
use crate::routing::retained_order;
use crate::routing::router::Router;

/// Returns the problems that a start would find in the configured files: users, keys, rules, tokens
/// and certificates. Blocks.
pub fn file_problems(config: &Config) -> Vec<Problem> {
    let mut problems = gate::file_problems(config);
    problems.extend(config.admin.tokens().err());
    problems.extend(config.admin.publishers().err());
    problems.extend(gate::TokenVerifier::open(&config.admin).err());
    for (index, listener) in config.listeners.iter().enumerate() {
        let found = tls::file_problems(listener).into_iter();
        problems
            .extend(found.map(|(key, message)| Problem::new(format!("listeners[{index}].{key}"), message)));
    }
    problems.extend(peer_net::file_problem(&config.cluster));
    problems
}

/// Connections have this long to end when the node stops.
const STOP_WAIT: Duration = Duration::from_secs(5);

/// The reason why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    /// A listener could not be opened.
    #[error(transparent)]
    Listener(#[from] ListenerError),
    /// A file of users, keys or rules is not usable.
    #[error("{0}")]
    Access(String),
    /// Certificates or keys for the connections between nodes are not usable.
    #[error("cluster.tls: {0}")]
    PeerTls(pem_file::PemError),
    /// The replicated state could not be opened.
    #[error(transparent)]
    Cluster(#[from] cluster::StartError),
}

/// A running broker.
pub struct Broker {
    node: Arc<Node>,
    operator: operator::Operator,
    addresses: Vec<(String, SocketAddr)>,
    tls: Vec<Arc<ListenerTls>>,
    tasks: JoinSet<()>,
}

/// A function that starts a node's Raft groups. The observer receives their events.
pub type Open<'a> = Box<
    dyn FnOnce(
            cluster::Config,
            Arc<dyn Clock>,
            Arc<dyn Observer>,
        ) -> BoxFuture<'static, Result<Cluster, cluster::StartError>>
        + Send
        + 'a,
>;

impl Broker {
    /// Opens the data directory, binds every listener, and serves clients that `[auth]` and the
    /// listeners accept.
    ///
    /// # Errors
    /// A listener, the data directory or a file of users, keys or rules cannot be opened; nothing
    /// is left running.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, BrokerError>> {
        // Logins and sessions expire by the same clock.
        let clock: Arc<dyn Clock> = Arc::new(ClusterClock::new(Arc::new(SystemClock::default())));
        let gate = Gates::open(&config, Arc::clone(&clock)).map_err(|problems| {
            let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
            BrokerError::Access(problems.join("; "))
        });
        match gate {
            Ok(gate) => Self::start_on(config, Arc::new(gate), clock, Box::new(Cluster::start)),
            Err(error) => Box::pin(std::future::ready(Err(error))),
        }
    }

    /// Starts a broker on a cluster that `open` starts, for example with a simulated network and
    /// clock.
    ///
    /// # Errors
    /// As `start`.
    pub fn start_on<'a>(
        config: Config,
        authenticator: Arc<dyn Authenticator>,
        clock: Arc<dyn Clock>,
        open: Open<'a>,
    ) -> BoxFuture<'a, Result<Self, BrokerError>> {
        // Boxing the future here compiles the broker once, instead of in each crate that starts it.
        Box::pin(Self::open_and_start(config, authenticator, clock, open))
    }

    async fn open_and_start(
        config: Config,
        authenticator: Arc<dyn Authenticator>,
        clock: Arc<dyn Clock>,
        open: Open<'_>,
    ) -> Result<Self, BrokerError> {
        // Sockets first: a port that is taken is noticed before the log is opened.
        let mut bound = Vec::with_capacity(config.listeners.len());
        for listener in &config.listeners {
            bound.push(listener::bind(listener, &config.listeners)?);
        }
        let outboxes = Arc::new(OutboxSignal::new(
            config.storage.shards.unwrap_or(config::SHARDS_MAX),
        ));
        let node = open_node(config, authenticator, clock, &outboxes, open).await?;
        let mut tasks = spawn_background_tasks(&node, outboxes);
        let mut addresses = Vec::with_capacity(bound.len());
        let tls = bound.iter().filter_map(|bound| bound.tls.clone()).collect();
        for (bound, listener) in bound.into_iter().zip(&node.config.listeners) {
            addresses.push((listener.name.clone(), bound.address));
            tasks.spawn(listener::run(Arc::clone(&node), bound).boxed());
        }
        Ok(Self {
            operator: operator::Operator::new(Arc::clone(&node)),
            node,
            addresses,
            tls,
            tasks,
        })
    }

    /// Serves a client on a stream that was accepted elsewhere, with the settings of the named
    /// listener. If there is no such listener, anonymous clients are refused. Returns at once.
    pub fn serve_stream<S>(&self, stream: S, peer: SocketAddr, listener: &str)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static,
    {
        listener::streams::spawn(&self.node, Box::new(Box::pin(stream)), peer, listener);
    }

    /// Like `serve_stream`, for many streams, which wait for their turn as sockets do. Returns the
    /// backlog, which takes each stream with the address of its client.
    pub fn listen_to_streams<S>(&self, listener: &str) -> mpsc::Sender<(S, SocketAddr)>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + Sync + 'static,
    {
        listener::streams::listen(Arc::clone(&self.node), listener.into())
    }

    /// Reads the files of users, keys and rules again, and the listeners' certificates and lists of
    /// revoked ones. They also apply to connected clients, within the next turn of each
    /// connection.
    ///
    /// # Errors
    /// A file cannot be read, or a key does not belong to its certificate: all stays as it was.
    pub fn reload(&self) -> impl Future<Output = Result<(), String>> + Send + use<> {
        let node = Arc::clone(&self.node);
        let tls = self.tls.clone();
        async move {
            let authenticator = Arc::clone(&node.authenticator);
            let reloaded = tokio::task::spawn_blocking(move || {
                let read: Result<Vec<_>, _> = tls.iter().map(|tls| tls.read_again()).collect();
                let read = read.map_err(|error| error.to_string())?;
                authenticator.reload()?;
                tls.iter().zip(read).for_each(|(tls, config)| tls.set(config));
                Ok::<_, String>(())
            });
            reloaded.await.map_err(|error| error.to_string())??;
            node.registry.recheck_all();
            Ok(())
        }
    }

    /// Applies the limits of a new configuration that are marked as reloadable. Rates and
    /// limits for retained messages and subscriptions also apply to connected clients, the others
    /// to new connections. Call `reload` afterwards.
    pub fn set_limits(&self, config: &Config) {
        self.node.set_limits(config);
        self.node.registry.recheck_all();
    }

    /// The name and the bound address of each listener, in the order of the configuration.
    pub fn addresses(&self) -> &[(String, SocketAddr)] {
        &self.addresses
    }

    /// Whether load balancers should send clients: every shard has a leader, and the node can write
    /// and is not draining.
    pub fn is_ready(&self) -> bool {
        self.node.is_ready() && !self.node.cluster.waits_for_disk() && !self.is_draining()
    }

    /// Reports that the streams and integrations of the configuration exist in the cluster. A node
    /// that has any is not ready before that.
    pub fn confirm_streams(&self) {
        self.node.awaits_streams.store(false, Ordering::Release);
    }

    /// Whether the node is being taken out of service, or is out of it.
    pub fn is_draining(&self) -> bool {
        self.node.drain.phase() != DrainPhase::Serving
    }

    /// The time limit for a stop that begins now.
    pub fn stop_timeout(&self) -> Duration {
        drain::stop_timeout(&self.node)
    }

    /// Drains the node before a shutdown. Completes when all clients are gone, or have been told to
    /// disconnect within `node.stop_timeout`. This drain cannot be cancelled.
    pub fn drain_to_stop(&self) -> BoxFuture<'static, ()> {
        let node = Arc::clone(&self.node);
        Box::pin(async move { drain::to_stop(&node).await })
    }

    /// The memory pressure: 0 none, 1 heavy publishers are read more slowly, 2 new connections are
    /// refused, 3 QoS 0 messages are dropped.
    pub fn overload_level(&self) -> u8 {
        self.node.overload.level() as u8
    }

    /// The node's identifier, for as long as its data directory exists.
    pub fn node_id(&self) -> NodeId {
        self.node.cluster.node_id()
    }

    /// A handle for inspecting the cluster and changing its membership.
    pub fn cluster(&self) -> Cluster {
        self.node.cluster.clone()
    }

    /// A handle for inspecting and administering this node.
    pub fn operator(&self) -> operator::Operator {
        self.operator.clone()
    }

    /// Drains the node, waits a few seconds for the last connections to end, and closes the data
    /// directory.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(self.shut_down())
    }

    async fn shut_down(mut self) {
        // The metrics can still be read while the node stops.
        self.node.metrics.traffic.export();
        drain::to_stop(&self.node).await;
        self.node.stopping.cancel();
        self.node.registry.close_all(Close::ShuttingDown);
        let deadline = tokio::time::Instant::now() + STOP_WAIT;
        let closing = &self.node.closing_connections;
        let has_connections = || self.node.registry.len() > 0 || closing.load(Ordering::Relaxed) > 0;
        let mut before = usize::MAX;
        while has_connections() && tokio::time::Instant::now() < deadline {
            // A client may have connected after `close_all`. That call visits all connections, so
            // it is repeated only when their number stops falling.
            let left = self.node.registry.len();
            if left >= before {
                self.node.registry.close_all(Close::ShuttingDown);
            }
            before = left;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let left = self.node.registry.len();
        if left > 0 {
            info!(left, "some connections did not end in time");
        }
        while self.tasks.join_next().await.is_some() {}
        debug!("the connections are closed");
        self.node.cluster.shutdown().await;
    }
}

/// Starts the tasks that run until the node stops.
fn spawn_background_tasks(node: &Arc<Node>, outboxes: Arc<OutboxSignal>) -> JoinSet<()> {
    let dispatcher = Arc::clone(&node.dispatcher);
    let registry = Arc::clone(&node.registry);
    // These watch for the stop themselves.
    let mut tasks = JoinSet::from_iter([
        outbox::run(Arc::clone(node), outboxes).boxed(),
        retained_order::run(dispatcher, registry, node.stopping.clone()).boxed(),
        drain::run(Arc::clone(node)).boxed(),
    ]);
    // These are cancelled.
    for task in [
        access_changes::run(Arc::clone(node)).boxed(),
        groups::run(Arc::clone(node)).boxed(),
        sys_topics::run(Arc::clone(node)).boxed(),
        sys_topics::gauges(Arc::clone(node)).boxed(),
        overload::run(Arc::clone(node)).boxed(),
        node.authenticator.upkeep(),
    ] {
        tasks.spawn(node.stopping.clone().run_until_cancelled_owned(task).map(drop));
    }
    tasks
}

/// Opens the replicated state and builds the node. An observer passes the cluster's events on to
/// the router and the connections.
async fn open_node(
    config: Config,
    authenticator: Arc<dyn Authenticator>,
    clock: Arc<dyn Clock>,
    outboxes: &Arc<OutboxSignal>,
    open: Open<'_>,
) -> Result<Arc<Node>, BrokerError> {
    let router = Arc::new(Router::default());
    let registry = Arc::new(Registry::default());
    let metrics = Arc::new(Metrics::new());
    let node_cell = Arc::new(OnceLock::new());
    let observer = Arc::new(NodeObserver {
        router: Arc::clone(&router),
        registry: Arc::clone(&registry),
        metrics: Arc::clone(&metrics),
        outboxes: Arc::clone(outboxes),
        expired: ExpiredSessions::new(config.limits.session_expiry_max_s()),
        moves: Arc::new(Semaphore::new(1)),
        node: Arc::clone(&node_cell),
    });
    let certificates = Certificates::open(&config).map_err(BrokerError::PeerTls)?;
    let opened = cluster_config(&config, certificates.peers());
    // Replaying the log needs memory before the first check.
    opened.memory.set_budget(memory_budget(&config));
    let memory = QueueMemory::new(opened.queue_memory_bytes, Arc::clone(&opened.memory));
    let quotas = Quotas::new(&config, memory);
    let cluster = open(opened, clock, observer).await?;
    authenticator.attach(&cluster);
    let node = Arc::new(Node::new(
        config,
        authenticator,
        quotas,
        cluster,
        (router, registry),
        metrics,
        certificates,
    ));
    // The observer had to exist before the node. Only this line sets the cell, so it cannot fail.
    let _ = node_cell.set(Arc::downgrade(&node));
    Ok(node)
}

fn cluster_config(config: &Config, peers: transport::TcpNet) -> cluster::Config {
    cluster::Config {
        data_dir: config.node.data_dir.clone(),
        shards: config.storage.shards.unwrap_or(cluster::Config::DEFAULT_SHARDS),
        adopts_shards: config.storage.shards.is_none(),
        awaits_restore: config.cluster.await_restore,
        queue_memory_bytes: config.queues.node_bytes_max.get(),
        session_expiry_max_s: config.limits.session_expiry_max_s(),
        has_rounds: config.durability.rounds,
        checkpoint_interval: config.storage.checkpoint_interval.get(),
        checkpoint_log_bytes: config.storage.checkpoint_log_bytes.get(),
        ack: match config.durability.ack {
            AckLevel::QuorumSynced => cluster::AckLevel::QuorumSynced,
            AckLevel::Quorum => cluster::AckLevel::Quorum,
            AckLevel::Received => cluster::AckLevel::Received,
        },
        name: config.node.shown_name(),
        zone: config.cluster.zone.clone(),
        machine: config.cluster.machine.clone(),
        tenants: limits::tenants::declared(&config.tenants),
        messages: cluster::proto::MessageSettings {
            delayed_messages: config.mqtt.delayed_messages,
            receipts: config.mqtt.receipts.clone(),
            sender_properties: config.mqtt.sender_properties.clone(),
        },
        peers: peer_net::peer_config(config, peers),
        ..cluster::Config::default()
    }
}
