//! The running node as the handlers of the API see it.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, RwLockReadGuard};
use std::time::Instant;

use api::{ConfigDifference, Covers, ListenerView, ReloadView, Setting, TrialResult};
use axum::extract::FromRequestParts;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use broker::Broker;
use broker::config::Config;
use broker::operator::Operator;
use cluster::proto::{Publication, Stream};
use cluster::{Cluster, LeaveState, NodeId};
use futures_util::future::BoxFuture;

use crate::error::AdminError;
use crate::{BuildInfo, LocalToken};

/// The broker, shared by all handlers until the shutdown takes it out.
#[derive(Clone)]
pub struct SharedBroker(Arc<RwLock<Option<Broker>>>);

impl SharedBroker {
    /// Shares a running broker.
    pub fn new(broker: Broker) -> Self {
        Self(Arc::new(RwLock::new(Some(broker))))
    }

    /// Calls `ask` with the broker. `None` once it has been taken.
    pub fn with<T>(&self, ask: impl FnOnce(&Broker) -> T) -> Option<T> {
        let broker = self.0.read().unwrap_or_else(PoisonError::into_inner);
        broker.as_ref().map(ask)
    }

    /// Takes the broker out for its shutdown.
    pub fn take(&self) -> Option<Broker> {
        self.0.write().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Set once the node has started.
pub(crate) type NodeCell = Arc<OnceLock<Arc<Node>>>;

/// The parts of a node that has started.
pub struct Node {
    /// The broker.
    pub broker: SharedBroker,
    /// The configuration at the start.
    pub config: Config,
    /// The bound listeners for clients.
    pub listeners: Vec<ListenerView>,
    /// The log and the configuration, which belong to the program around the broker.
    pub process: Process,
    /// Version of the program.
    pub build: BuildInfo,
    /// The token for requests from this machine. `None` if tokens were configured at the start.
    pub local_token: Option<LocalToken>,
    /// The start of the process.
    pub started: Instant,
}

type Call<T> = Box<dyn Fn() -> T + Send + Sync>;
type Change = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;
type Comparison = Box<dyn Fn(&Stream) -> Vec<ConfigDifference> + Send + Sync>;
type Trial = Box<dyn Fn(String, Publication) -> BoxFuture<'static, Option<TrialResult>> + Send + Sync>;

/// Access to the log and the configuration of the process.
pub struct Process {
    /// Returns the log level.
    pub log_level: Call<String>,
    /// Changes the log level until the next start. The error describes a mistake in it.
    pub set_log_level: Change,
    /// Returns the configuration in use, with secrets masked.
    pub settings: Call<Vec<Setting>>,
    /// Reloads files and configuration. The error lists every problem; nothing has changed then.
    pub reload: Call<BoxFuture<'static, Result<ReloadView, String>>>,
    /// Compares a stream or group with its `[[streams]]` block, if the node has one.
    pub config_differences: Comparison,
    /// Sends a message to the target of the integration with this name, if the node has it.
    pub try_integration: Trial,
    /// Returns each topic that is consumed from Kafka, after the name of its integration.
    pub consumed_topics: Call<Vec<(String, String)>>,
}

/// Marks a request that was admitted while the node was starting, so before its users were known.
#[derive(Clone)]
pub(crate) struct BeforeStart;

/// Extractor for the node. Refuses the request while the node is starting.
#[derive(Clone)]
pub(crate) struct ThisNode(Arc<Node>);

impl FromRequestParts<NodeCell> for ThisNode {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, cell: &NodeCell) -> Result<Self, AdminError> {
        match (cell.get(), parts.extensions.get::<BeforeStart>()) {
            (Some(node), None) => {
                node.check_is_meant(&parts.headers)?;
                Ok(Self(Arc::clone(node)))
            }
            _ => Err(AdminError::unavailable("the node is still starting")),
        }
    }
}

impl Deref for ThisNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0
    }
}

impl Node {
    pub(crate) fn broker(&self) -> RwLockReadGuard<'_, Option<Broker>> {
        self.broker.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `ask` with the broker. Fails if the node is stopping.
    pub(crate) fn with_broker<T>(&self, ask: impl FnOnce(&Broker) -> T) -> Result<T, AdminError> {
        let answer = self.broker.with(ask);
        answer.ok_or_else(|| AdminError::unavailable("the node is stopping"))
    }

    pub(crate) fn operator(&self) -> Result<Operator, AdminError> {
        self.with_broker(Broker::operator)
    }

    /// Like `operator`, but only while the node serves clients.
    pub(crate) fn ready(&self) -> Result<Operator, AdminError> {
        let operator = self.operator()?;
        if !operator.is_ready() {
            return Err(not_ready(operator.cluster(), "this node is not ready"));
        }
        Ok(operator)
    }

    pub(crate) fn name(&self) -> String {
        self.config.node.shown_name()
    }

    /// Refuses a request that names another node. A load balancer may have sent it here.
    fn check_is_meant(&self, headers: &HeaderMap) -> Result<(), AdminError> {
        match headers.get("flotilla-node") {
            Some(meant) if *meant != self.with_broker(Broker::node_id)?.to_string() => {
                Err(AdminError::Conflict(format!(
                    "the request is for another node, but has reached {}: use that node's own address",
                    self.name()
                )))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn covers_all(&self, operator: &Operator) -> Covers {
        self.covers(operator, operator.cluster().shards().count().into())
    }

    /// A page without notes that covers all shards.
    pub(crate) fn page<T>(&self, operator: &Operator, items: Vec<T>, next: Option<String>) -> api::Page<T> {
        api::Page {
            items,
            covers: self.covers_all(operator),
            next,
            notes: Vec::new(),
        }
    }

    pub(crate) fn covers(&self, operator: &Operator, shards: usize) -> Covers {
        Covers {
            node: self.name(),
            shards: shards as u32,
            of: u32::from(operator.cluster().shards().count()),
        }
    }
}

/// The error of a node that is not ready. A node that has left says that instead of `reason`.
pub(crate) fn not_ready(cluster: &Cluster, reason: &str) -> AdminError {
    let reason = match cluster.ops().leaving() {
        LeaveState::Left => "this node has left the cluster: ask another node",
        LeaveState::Leaving | LeaveState::Staying => reason,
    };
    AdminError::Unavailable(reason.to_owned())
}

/// Names of the cluster members by node id, read once per request.
pub(crate) struct MemberNames(HashMap<NodeId, String>);

impl MemberNames {
    pub(crate) fn of(operator: &Operator) -> Self {
        let members = operator.cluster().ops().status().members;
        let mut names: HashMap<NodeId, String> = members
            .into_iter()
            .map(|member| (member.node, member.name))
            .collect();
        // This node is not among the members before it has joined, and after it has left.
        names
            .entry(operator.cluster().node_id())
            .or_insert_with(|| operator.node_name());
        Self(names)
    }

    pub(crate) fn get(&self, node: NodeId) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// One note for each member that did not respond.
    pub(crate) fn silence_notes(&self, silent: Vec<NodeId>, missing: &str) -> Vec<String> {
        let note = |node| format!("{} did not respond: {missing} are missing.", self.get(node));
        silent.into_iter().map(note).collect()
    }

    /// Finds a member by its name or its formatted id.
    pub(crate) fn find(&self, wanted: &str) -> Option<NodeId> {
        let mut members = self.0.iter();
        let (node, _) = members.find(|(node, name)| *name == wanted || node.to_string() == wanted)?;
        Some(*node)
    }
}
