//! The answering node: its state, drains, configuration and log level.

use api::{
    CertificateView, DrainCause, DrainView, Items, LogLevel, NodeView, RateQuery, ReloadView, Setting,
    ShareView,
};
use axum::http::StatusCode;
use axum::response::NoContent;
use broker::Broker;
use broker::operator::{DrainPhase, Operator};
use cluster::{LeaveState, NodeId};
use utoipa_axum::routes;

use super::Routes;
use super::cluster::leave_state;
use crate::error::AdminError;
use crate::http::{Done, Json, Query, Reply};
use crate::node::{MemberNames, Node, ThisNode};

/// Maximum rate of a drain, in connections per second.
const RATE_MAX: u32 = 1_000_000;
const DRAINED: &str = "drained";
const HAS_LEFT: &str = "the node has left the cluster for good: stop it. To add its machine again, start it with \
                        an empty data directory";

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(node))
        .routes(routes!(drain))
        .routes(routes!(undrain))
        .routes(routes!(rebalance))
        .routes(routes!(log_level, set_log_level))
        .routes(routes!(config))
        .routes(routes!(reload))
        .routes(routes!(certificates))
}

/// The node that answers the request.
#[utoipa::path(get, path = "/api/v1/node", responses((status = 200, body = NodeView)))]
async fn node(this: ThisNode) -> Json<NodeView> {
    Json(view(&this))
}

pub(super) fn view(this: &Node) -> NodeView {
    let broker = this.broker();
    let node = broker.as_ref().map_or(NodeId(0), Broker::node_id);
    let drain = broker.as_ref().and_then(|broker| drain_view(&broker.operator()));
    let leave = broker.as_ref().map(|broker| broker.cluster().ops().leaving());
    let state = match (broker.as_ref(), &drain) {
        (None, _) => "stopping",
        (Some(_), Some(drain)) if drain.phase == DRAINED => DRAINED,
        (Some(_), Some(_)) => "draining",
        (Some(broker), None) if broker.is_ready() => "ready",
        (Some(_), None) => "not ready",
    };
    NodeView {
        name: this.name(),
        node_id: node.to_string(),
        version: this.build.version.to_owned(),
        commit: this.build.commit.to_owned(),
        pid: std::process::id(),
        uptime_s: this.started.elapsed().as_secs(),
        state: state.to_owned(),
        membership: leave_state(leave.unwrap_or(LeaveState::Staying)),
        overload_level: broker.as_ref().map_or(0, |broker| broker.overload_level()),
        drain,
        listeners: this.listeners.clone(),
    }
}

/// Progress of a drain. `None` while the node is in service.
fn drain_view(operator: &Operator) -> Option<DrainView> {
    let (phase, remaining) = operator.drain_progress();
    let phase = match phase {
        DrainPhase::Serving => return None,
        DrainPhase::Waiting => "waiting",
        DrainPhase::HandingOver => "handing over",
        DrainPhase::Asking => "asking",
        DrainPhase::Drained => DRAINED,
    };
    Some(DrainView {
        phase: phase.to_owned(),
        remaining_connections: remaining as u64,
        cause: match operator.cluster().ops().leaving() {
            LeaveState::Leaving | LeaveState::Left => DrainCause::Leave,
            LeaveState::Staying if operator.is_stopping() => DrainCause::Shutdown,
            LeaveState::Staying => DrainCause::Operator,
        },
    })
}

/// Takes this node out of service: it reports not ready, hands its shard leaderships to other
/// nodes, and disconnects its clients at a limited rate.
///
/// It keeps running and stays a member.
#[utoipa::path(
    post, path = "/api/v1/node/drain",
    params(RateQuery),
    responses((status = 202, description = "Started. `/api/v1/node` returns the progress."), (status = 409)),
)]
async fn drain(this: ThisNode, Query(query): Query<RateQuery>) -> Result<StatusCode, AdminError> {
    let rate = checked(&query)?;
    this.operator()?.drain(rate);
    Ok(StatusCode::ACCEPTED)
}

/// Puts this node back into service.
#[utoipa::path(post, path = "/api/v1/node/undrain", responses((status = 204), (status = 409)))]
async fn undrain(this: ThisNode) -> Done {
    let operator = this.operator()?;
    let reason = match operator.cluster().ops().leaving() {
        LeaveState::Left => HAS_LEFT,
        LeaveState::Leaving => "the node is leaving the cluster, which cannot be undone",
        LeaveState::Staying if operator.undrain() => return Ok(NoContent),
        LeaveState::Staying => "the node is stopping, which cannot be undone: start it again",
    };
    Err(AdminError::Conflict(reason.to_owned()))
}

/// Evens out the connections: every node with more than its share disconnects the excess at a
/// limited rate.
///
/// The load balancer decides where these clients reconnect.
#[utoipa::path(
    post, path = "/api/v1/rebalance",
    params(RateQuery),
    responses(
        (
            status = 200, body = Items<ShareView>,
            description = "The connections of each node in service, and how many it will disconnect.",
        ),
    ),
)]
async fn rebalance(this: ThisNode, Query(query): Query<RateQuery>) -> Reply<Items<ShareView>> {
    let rate = checked(&query)?;
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let shares = operator.rebalance(rate).await.into_iter();
    let shown = shares.map(|share| ShareView {
        name: names.get(share.node),
        node_id: share.node.to_string(),
        connections: share.connections,
        moving: share.excess,
    });
    Ok(Json(Items {
        items: shown.collect(),
    }))
}

fn checked(query: &RateQuery) -> Result<Option<u32>, AdminError> {
    match query.rate {
        None | Some(1..=RATE_MAX) => Ok(query.rate),
        Some(_) => Err(AdminError::Invalid(format!(
            "`rate` must be from 1 to {RATE_MAX}"
        ))),
    }
}

/// The log level of this node.
#[utoipa::path(get, path = "/api/v1/log", responses((status = 200, body = LogLevel)))]
async fn log_level(this: ThisNode) -> Json<LogLevel> {
    let level = (this.process.log_level)();
    Json(LogLevel { level })
}

/// Changes the log level until the next start.
#[utoipa::path(put, path = "/api/v1/log", request_body = LogLevel, responses((status = 204)))]
async fn set_log_level(this: ThisNode, Json(wanted): Json<LogLevel>) -> Done {
    (this.process.set_log_level)(&wanted.level).map_err(AdminError::Invalid)?;
    Ok(NoContent)
}

/// The configuration in use, each value with its source.
///
/// Secrets are masked.
#[utoipa::path(get, path = "/api/v1/config", responses((status = 200, body = Items<Setting>)))]
async fn config(this: ThisNode) -> Json<Items<Setting>> {
    let items = (this.process.settings)();
    Json(Items { items })
}

/// Reloads users, keys, access rules, tokens and certificates, and the reloadable configuration
/// keys: most of `limits` and `queues`, `overload`, tokens, the rate of a drain, and `log.level`.
///
/// If anything is invalid, nothing changes.
#[utoipa::path(
    post, path = "/api/v1/config/reload",
    responses((status = 200, body = ReloadView), (status = 409)),
)]
async fn reload(this: ThisNode) -> Reply<ReloadView> {
    let reloaded = (this.process.reload)().await.map(Json);
    reloaded
        .map_err(|problems| AdminError::Conflict(format!("the previous settings stay in use: {problems}")))
}

/// The certificates, authorities and revocation lists that the node uses, with their expiry.
#[utoipa::path(get, path = "/api/v1/certificates", responses((status = 200, body = Items<CertificateView>)))]
async fn certificates(this: ThisNode) -> Reply<Items<CertificateView>> {
    let items = crate::certificates::views(&this.operator()?.certificates().in_use());
    Ok(Json(Items { items }))
}
