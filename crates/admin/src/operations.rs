//! The interface between the API and the node: queries and the trait `Operations`. Access is
//! checked before any of these functions is called.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::mpsc;

use crate::access_lists::AccessLists;
use crate::cluster::AdminError;
use crate::views::{
    CertificateView, ClientDetail, ClientView, Explanation, Message, NodeView, Outcome, Overview, Page,
    Refusals, ReloadView, Restore, RestoreOutcome, RetainedView, RouteView, SessionLines, Setting, ShareView,
    SubscriptionView, TraceLine, Watched,
};

/// The future result of an operation.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = Result<T, AdminError>> + Send + 'a>>;

/// Default number of items on a page.
const LIMIT: usize = 100;
/// Maximum number of items on a page.
const LIMIT_MAX: usize = 1000;

/// Selects a page of clients.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientQuery {
    /// Text that the client id contains.
    #[serde(default)]
    pub filter: String,
    /// Exact user name.
    pub user: Option<String>,
    /// Only connected clients, or only offline ones.
    pub connected: Option<bool>,
    /// Only clients connected to this node, given by name or id.
    pub node: Option<String>,
    /// `next` of the previous page.
    #[serde(default)]
    pub after: String,
    /// Maximum number of items.
    pub limit: Option<usize>,
}

/// Selects a page of subscriptions or routes.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicQuery {
    /// Text that the topic filter contains.
    #[serde(default)]
    pub filter: String,
    /// Text that the client id contains. Only used for subscriptions.
    #[serde(default)]
    pub client: String,
    /// `next` of the previous page.
    #[serde(default)]
    pub after: String,
    /// Maximum number of items.
    pub limit: Option<usize>,
}

/// The message to explain, and optionally its publisher.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExplainQuery {
    /// Topic.
    pub topic: String,
    /// QoS.
    #[serde(default)]
    pub qos: u8,
    /// Client id of the publisher.
    pub client: Option<String>,
    /// User name of the publisher, instead of `client`.
    pub user: Option<String>,
}

/// Selects refusals.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RefusalQuery {
    /// Text that the client id, the user name or the address contains.
    #[serde(default)]
    pub filter: String,
    /// Name of a kind, such as `tls`.
    pub kind: Option<String>,
    /// Exact client id.
    pub client: Option<String>,
    /// Exact user name.
    pub user: Option<String>,
    /// Client address, without a port.
    pub address: Option<String>,
    /// Maximum number of items.
    pub limit: Option<usize>,
}

/// Selects a page of retained messages.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetainedQuery {
    /// Topic filter. Empty for all topics.
    #[serde(default)]
    pub filter: String,
    /// `next` of the previous page.
    #[serde(default)]
    pub after: String,
    /// Maximum number of items.
    pub limit: Option<usize>,
    /// Whether to include complete payloads and properties, for a backup.
    #[serde(default)]
    pub full: bool,
}

/// Subject and duration of a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceQuery {
    /// Subject.
    pub of: TraceOf,
    /// Duration.
    pub within: Duration,
}

/// Subject of a trace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceOf {
    /// Exact client id.
    Client(String),
    /// Topic filter.
    Topic(String),
}

/// Applies the default and the maximum to a requested page size.
pub fn limit_of(limit: Option<usize>) -> usize {
    limit.unwrap_or(LIMIT).clamp(1, LIMIT_MAX)
}

/// Operations that the API offers.
pub trait Operations: Send + Sync + 'static {
    /// State of this node.
    fn node(&self) -> NodeView;

    /// The users, rules and bans that are stored in the cluster.
    fn access_lists(&self) -> Result<Box<dyn AccessLists>, AdminError>;

    /// Overview of the cluster.
    fn overview(&self) -> Answer<'_, Overview>;

    /// Lists clients.
    fn clients(&self, query: ClientQuery) -> Answer<'_, Page<ClientView>>;

    /// Details of one client.
    fn client(&self, client: String) -> Answer<'_, ClientDetail>;

    /// Disconnects a client. With `end_session`, also deletes its session.
    fn disconnect(&self, client: String, end_session: bool) -> Answer<'_, ()>;

    /// Lists the recent refusals of all nodes.
    fn refusals(&self, query: RefusalQuery) -> Answer<'_, Refusals>;

    /// Lists subscriptions.
    fn subscriptions(&self, query: TopicQuery) -> Answer<'_, Page<SubscriptionView>>;

    /// Lists the routes of topic filters.
    fn routes(&self, query: TopicQuery) -> Answer<'_, Page<RouteView>>;

    /// Explains where a message would be delivered, and whether it may be published.
    fn explain(&self, query: ExplainQuery) -> Answer<'_, Explanation>;

    /// Lists retained messages.
    fn retained(&self, query: RetainedQuery) -> Answer<'_, Page<RetainedView>>;

    /// One retained message.
    fn retained_message(&self, topic: String) -> Answer<'_, RetainedView>;

    /// Publishes messages. Returns when all destinations have received them.
    fn publish(&self, messages: Vec<Message>) -> Answer<'_, Vec<Outcome>>;

    /// Sets or deletes retained messages, without delivering them to current subscribers.
    fn retain(&self, messages: Vec<Message>) -> Answer<'_, Vec<Outcome>>;

    /// Returns the part of a session backup that follows the position `after`.
    fn sessions(&self, after: String) -> Answer<'_, SessionLines>;

    /// Restores a part of a session backup.
    fn restore(&self, restore: Restore) -> Answer<'_, Vec<RestoreOutcome>>;

    /// Streams matching messages until the receiver is dropped.
    fn watch(&self, filter: String) -> Answer<'_, mpsc::Receiver<Watched>>;

    /// Streams the events of a trace on this node, until its duration is over or the receiver is
    /// dropped.
    fn trace(&self, query: TraceQuery) -> Answer<'_, mpsc::Receiver<TraceLine>>;

    /// Takes this node out of service. Clients are disconnected at the given rate, or at the
    /// configured one.
    fn drain(&self, connections_per_second: Option<u32>) -> Result<(), AdminError>;

    /// Puts this node back into service.
    fn undrain(&self) -> Result<(), AdminError>;

    /// Makes nodes with more than their share of the connections disconnect the excess.
    fn rebalance(&self, connections_per_second: Option<u32>) -> Answer<'_, Vec<ShareView>>;

    /// The log level.
    fn log_level(&self) -> String;

    /// Changes the log level until the next start.
    fn set_log_level(&self, level: &str) -> Result<(), AdminError>;

    /// The configuration in use, with secrets masked.
    fn settings(&self) -> Vec<Setting>;

    /// Reloads users, keys, access rules, certificates and the reloadable configuration keys. If
    /// anything is invalid, nothing changes.
    fn reload(&self) -> Answer<'_, ReloadView>;

    /// The configured certificates.
    fn certificates(&self) -> Answer<'_, Vec<CertificateView>>;
}
