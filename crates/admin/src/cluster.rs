//! `/api/v1/cluster`: members of the cluster, and operations that remove them. The node implements
//! these through the trait `ClusterAdmin`.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use serde::{Deserialize, Serialize};

use crate::api::Query;

/// Clock differences up to this value are not reported. The nodes use the same tolerance.
const CLOCK_TOLERANCE_MS: i64 = 2_000;

/// The cluster as seen by one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// Id of the cluster. Empty while the node does not belong to one.
    pub cluster_id: String,
    /// Name of the answering node.
    pub node: String,
    /// Whether the answering node serves clients.
    pub ready: bool,
    /// Number of shards.
    pub shards: u32,
    /// All members, sorted by name.
    pub members: Vec<MemberStatus>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Display name.
    pub name: String,
    /// Node id, 16 hexadecimal digits.
    pub node_id: String,
    /// Address for other nodes. Empty for a single node without `cluster.listen`.
    pub address: String,
    /// Availability zone, if configured.
    pub zone: String,
    /// State of the member.
    pub state: MemberState,
    /// Whether it is a voter of the Raft group for the cluster's metadata.
    pub voter: bool,
    /// Whether it is the leader of that group.
    pub leader: bool,
    /// Number of shards of which this node has a complete replica, with a vote.
    pub shards_held: u32,
    /// Number of shards led by this node.
    pub shards_led: u32,
    /// How far its clock is ahead of the cluster's time, which follows the majority of the clocks.
    /// `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_ahead_ms: Option<i64>,
    /// The reason why it is sick: `disk`, `apply`, `unreachable`, `slow_links` or `damage`. `None`
    /// if it is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<String>,
}

impl MemberStatus {
    /// Clock difference in seconds, if it exceeds the tolerance. Negative if the clock is behind.
    pub fn clock_off_s(&self) -> Option<i64> {
        let ahead_ms = self.clock_ahead_ms.unwrap_or(0);
        (ahead_ms.abs() > CLOCK_TOLERANCE_MS).then_some(ahead_ms / 1000)
    }
}

/// State of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// Working normally.
    Up,
    /// Not heard from for too long.
    Down,
    /// Handing its data to other nodes before it leaves the cluster.
    Leaving,
    /// Out of service or being drained. Stays a member.
    Draining,
}

/// Progress of shrinking a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScaleIn {
    /// Number of nodes to keep.
    pub to: u32,
    /// Current number of members.
    pub members: u32,
    /// The current step.
    pub state: ScaleInState,
    /// The nodes that will leave, in this order.
    pub going: Vec<MemberStatus>,
}

/// Step of shrinking a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ScaleInState {
    /// The next node can leave.
    Ready,
    /// A node is handing over its data.
    Leaving,
    /// Shards are being moved or have no leader.
    Settling,
    /// The target size is reached, and every shard has its replicas.
    Done,
}

/// Progress of a node that leaves the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leave {
    /// Name of the node.
    pub node: String,
    /// Node id, 16 hexadecimal digits.
    pub node_id: String,
    /// The current step.
    pub state: LeaveState,
    /// Shard replicas that it still holds.
    pub replicas: u32,
    /// Clients still connected to it.
    pub connections: u64,
}

/// Step of leaving the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LeaveState {
    /// The node was not asked to leave.
    Staying,
    /// It disconnects its clients and hands over its data.
    Leaving,
    /// It is no longer a member.
    Left,
}

/// The answer to whether a node can be stopped now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanStop {
    /// Name of the node.
    pub node: String,
    /// Every group in which the node votes keeps a majority of ready voters without it.
    pub can_stop: bool,
    /// The obstacle, and what to do. Empty if the node can be stopped.
    pub reason: String,
}

/// Risks that an operator accepts when a node leaves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveTerms {
    /// Permits fewer remaining nodes than `cluster.replication_factor`.
    #[serde(default)]
    pub fewer_copies: bool,
    /// Permits leaving while other members are down.
    #[serde(default)]
    pub beside_down: bool,
}

/// Query parameters for shrinking a cluster.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
struct TargetSize {
    /// Number of nodes to keep.
    to: u32,
    /// Permits fewer nodes than `cluster.replication_factor`.
    #[serde(default)]
    fewer_copies: bool,
}

/// An error response of the API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminError {
    /// Not supported by this version.
    NotImplemented(String),
    /// The request is invalid.
    Invalid(String),
    /// The token is missing or unknown.
    Unauthorized(&'static str),
    /// The caller does not have the permission.
    Forbidden(String),
    /// There is no such node, client or topic.
    NotFound(String),
    /// The current state does not permit it, or it would put data at risk.
    Conflict(String),
    /// The request body is too large.
    TooLarge(String),
    /// Temporarily unavailable: no majority, still starting, or stopping.
    Unavailable(String),
}

/// The future result of a change.
pub type Change<'a> = Pin<Box<dyn Future<Output = Result<(), AdminError>> + Send + 'a>>;

/// The future progress after a step of shrinking the cluster.
pub type Step<'a> = Pin<Box<dyn Future<Output = Result<ScaleIn, AdminError>> + Send + 'a>>;

/// The future progress of a node that was asked to leave.
pub type Leaving<'a> = Pin<Box<dyn Future<Output = Result<Leave, AdminError>> + Send + 'a>>;

/// The future answer to whether a node can be stopped.
pub type Stopping<'a> = Pin<Box<dyn Future<Output = Result<CanStop, AdminError>> + Send + 'a>>;

/// Cluster operations that the API offers.
pub trait ClusterAdmin: Send + Sync + 'static {
    /// The cluster as seen by this node.
    fn status(&self) -> ClusterStatus;

    /// Progress of this node's leave.
    fn leaving(&self) -> Result<Leave, AdminError>;

    /// Makes this node hand over its data and leave the cluster for good.
    fn leave(&self, terms: LeaveTerms) -> Leaving<'_>;

    /// Removes a member, given by name or id, that is down and will never come back.
    fn forget(&self, node: &str) -> Change<'_>;

    /// Determines whether a member, given by name or id, can be stopped without stopping the
    /// service.
    fn can_stop(&self, node: &str) -> Stopping<'_>;

    /// Determines which nodes would leave to reach this size, or why that is not possible.
    fn scale_in(&self, to: u32, fewer_copies: bool) -> Result<ScaleIn, AdminError>;

    /// Makes the next node leave, if the previous step is complete.
    fn scale_in_step(&self, to: u32, fewer_copies: bool) -> Step<'_>;
}

/// Set once the node has started.
pub(crate) type ClusterCell = Arc<OnceLock<Arc<dyn ClusterAdmin>>>;

impl MemberState {
    /// The state as in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Down => "down",
            Self::Leaving => "leaving",
            Self::Draining => "draining",
        }
    }
}

pub(crate) fn routes(cluster: ClusterCell) -> axum::Router {
    axum::Router::new()
        .route("/api/v1/cluster", get(status))
        .route("/api/v1/cluster/leave", get(leaving).post(leave))
        .route("/api/v1/cluster/forget/{node}", post(forget))
        .route("/api/v1/cluster/can-stop/{node}", get(can_stop))
        .route("/api/v1/cluster/scale-in", get(scale_in).post(scale_in_step))
        .with_state(cluster)
}

async fn status(State(cluster): State<ClusterCell>) -> Response {
    match cluster.get() {
        Some(cluster) => uncached(cluster.status()),
        None => still_starting().into_response(),
    }
}

async fn leaving(State(cluster): State<ClusterCell>) -> Result<Response, AdminError> {
    let cluster = cluster.get().ok_or_else(still_starting)?;
    Ok(uncached(cluster.leaving()?))
}

async fn leave(
    State(cluster): State<ClusterCell>,
    Query(terms): Query<LeaveTerms>,
) -> Result<Response, AdminError> {
    let cluster = cluster.get().ok_or_else(still_starting)?;
    Ok(uncached(cluster.leave(terms).await?))
}

async fn forget(State(cluster): State<ClusterCell>, Path(node): Path<String>) -> Response {
    match cluster.get() {
        Some(cluster) => change_response(cluster.forget(&node).await),
        None => still_starting().into_response(),
    }
}

async fn can_stop(
    State(cluster): State<ClusterCell>,
    Path(node): Path<String>,
) -> Result<Response, AdminError> {
    let cluster = cluster.get().ok_or_else(still_starting)?;
    Ok(uncached(cluster.can_stop(&node).await?))
}

async fn scale_in(
    State(cluster): State<ClusterCell>,
    Query(target): Query<TargetSize>,
) -> Result<Response, AdminError> {
    let cluster = cluster.get().ok_or_else(still_starting)?;
    Ok(uncached(cluster.scale_in(target.to, target.fewer_copies)?))
}

async fn scale_in_step(
    State(cluster): State<ClusterCell>,
    Query(target): Query<TargetSize>,
) -> Result<Response, AdminError> {
    let cluster = cluster.get().ok_or_else(still_starting)?;
    let found = cluster.scale_in_step(target.to, target.fewer_copies);
    Ok(uncached(found.await?))
}

fn uncached(answer: impl Serialize) -> Response {
    ([(header::CACHE_CONTROL, "no-store")], Json(answer)).into_response()
}

fn change_response(outcome: Result<(), AdminError>) -> Response {
    match outcome {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(error) => error.into_response(),
    }
}

fn still_starting() -> AdminError {
    AdminError::Unavailable("the node is still starting".to_owned())
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        let (status, reason) = match self {
            Self::NotImplemented(reason) => (StatusCode::NOT_IMPLEMENTED, reason),
            Self::Invalid(reason) => (StatusCode::BAD_REQUEST, reason),
            Self::Unauthorized(reason) => {
                let answer = refusal(StatusCode::UNAUTHORIZED, reason);
                return ([(header::WWW_AUTHENTICATE, "Bearer")], answer).into_response();
            }
            Self::Forbidden(reason) => (StatusCode::FORBIDDEN, reason),
            Self::NotFound(reason) => (StatusCode::NOT_FOUND, reason),
            Self::Conflict(reason) => (StatusCode::CONFLICT, reason),
            Self::TooLarge(reason) => (StatusCode::PAYLOAD_TOO_LARGE, reason),
            Self::Unavailable(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
        };
        refusal(status, &reason)
    }
}

/// Formats an error response: a status and one line with the reason.
pub(crate) fn refusal(status: StatusCode, reason: &str) -> Response {
    (
        status,
        [(header::CACHE_CONTROL, "no-store")],
        format!("{reason}\n"),
    )
        .into_response()
}
