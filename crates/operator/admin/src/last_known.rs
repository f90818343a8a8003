//! Marks the answers of a node that cannot know the present state of the cluster.

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use broker::operator::Operator;
use cluster::{LeaveState, NodeId, StreamStatus};

use crate::error::AdminError;
use crate::node::NodeCell;
use crate::routes::warned::Warned;

/// The routes about the answering node, which always knows itself.
const OWN_PATHS: [&str; 6] = ["access", "certificates", "config", "log", "node", "openapi.json"];

/// The parts of the cluster of which this node has only their last known state.
pub(crate) struct Blind {
    is_ready: bool,
    has_left: bool,
    lost_shards: Vec<u16>,
    down_nodes: Vec<NodeId>,
}

impl Blind {
    pub(crate) fn of(operator: &Operator) -> Self {
        let status = operator.cluster().ops().status();
        let down = status.members.iter().filter(|member| status.is_down(member));
        Self {
            is_ready: status.is_ready,
            has_left: operator.cluster().ops().leaving() == LeaveState::Left,
            lost_shards: status.lost_shards(),
            down_nodes: down.map(|member| member.node).collect(),
        }
    }

    /// Whether a session's state may be out of date. `node` is that of its connection.
    pub(crate) fn to_session(&self, shard: u16, node: Option<NodeId>) -> bool {
        !self.is_ready
            || self.lost_shards.contains(&shard)
            || node.is_some_and(|node| self.down_nodes.contains(&node))
    }

    /// The reason why answers may be out of date.
    pub(crate) fn reason(&self) -> Option<String> {
        if self.has_left {
            return Some("This node has left the cluster, so it shows the last known state.".to_owned());
        }
        if !self.is_ready {
            let reason = "This node is not ready, or cannot reach a majority. It shows the last known state, \
                          which may be out of date.";
            return Some(reason.to_owned());
        }
        (!self.lost_shards.is_empty()).then(|| {
            format!(
                "{} of the shards lack a majority. Their sessions and messages are missing, or are shown as \
                 last known and may be out of date.",
                self.lost_shards.len()
            )
        })
    }
}

/// All streams, without the facts of partitions that have no majority: their leaders may not know.
pub(crate) async fn stream_status(operator: &Operator) -> Vec<StreamStatus> {
    let mut all = operator.cluster().streams().status().await;
    let lost = operator.cluster().ops().status().lost_shards();
    for facts in all.iter_mut().flat_map(|status| &mut status.partitions) {
        facts.take_if(|facts| lost.contains(&(facts.shard as u16)));
    }
    all
}

/// Adds a warning to each read of the cluster's state that may be out of date. A node that is out
/// of touch cannot know that something does not exist.
pub(crate) async fn warn(State(node): State<NodeCell>, request: Request, next: Next) -> Response {
    let path = request.uri().path().trim_start_matches("/api/v1/");
    let reads_cluster = request.method() == Method::GET && !OWN_PATHS.contains(&path);
    let response = next.run(request).await;
    let is_missing = response.status() == StatusCode::NOT_FOUND;
    if !reads_cluster || !(response.status().is_success() || is_missing) {
        return response;
    }
    let Some(operator) = node.get().and_then(|node| node.operator().ok()) else {
        return response;
    };
    let blind = Blind::of(&operator);
    if is_missing && !blind.is_ready {
        let reason = "this node does not know that name, but is not ready or cannot reach a majority: ask another node";
        return AdminError::unavailable(reason).into_response();
    }
    Warned(Vec::from_iter(blind.reason()), response).into_response()
}
