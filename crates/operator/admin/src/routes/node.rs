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

use super::cluster::leave_state;
use crate::error::AdminError;
use crate::http::{Done, Json, Query, Reply};
use crate::node::{MemberNames, Node, ThisNode};

/// Maximum rate of a drain, in connections per second.
const RATE_MAX: u32 = 1_000_000;
const DRAINED: &str = "drained";
const HAS_LEFT: &str = "the node has left the cluster for good: stop it. To add its machine again, start it with \
                        an empty data directory";

pub(crate) async fn node(this: ThisNode) -> Json<NodeView> {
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
        (Some(broker), None) if broker.is_ready() && !broker.cluster().awaits_restore() => "ready",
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

pub(crate) async fn drain(this: ThisNode, Query(query): Query<RateQuery>) -> Result<StatusCode, AdminError> {
    let rate = checked(&query)?;
    this.operator()?.drain(rate);
    Ok(StatusCode::ACCEPTED)
}

pub(crate) async fn undrain(this: ThisNode) -> Done {
    let operator = this.operator()?;
    let reason = match operator.cluster().ops().leaving() {
        LeaveState::Left => HAS_LEFT,
        LeaveState::Leaving => "the node is leaving the cluster, which cannot be undone",
        LeaveState::Staying if operator.undrain() => return Ok(NoContent),
        LeaveState::Staying => "the node is stopping, which cannot be undone: start it again",
    };
    Err(AdminError::Conflict(reason.to_owned()))
}

pub(crate) async fn rebalance(this: ThisNode, Query(query): Query<RateQuery>) -> Reply<Items<ShareView>> {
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

pub(crate) async fn log_level(this: ThisNode) -> Json<LogLevel> {
    let level = (this.process.log_level)();
    Json(LogLevel { level })
}

pub(crate) async fn set_log_level(this: ThisNode, Json(wanted): Json<LogLevel>) -> Done {
    (this.process.set_log_level)(&wanted.level).map_err(AdminError::Invalid)?;
    Ok(NoContent)
}

pub(crate) async fn config(this: ThisNode) -> Json<Items<Setting>> {
    let items = (this.process.settings)();
    Json(Items { items })
}

pub(crate) async fn reload(this: ThisNode) -> Reply<ReloadView> {
    let reloaded = (this.process.reload)().await.map(Json);
    reloaded
        .map_err(|problems| AdminError::Conflict(format!("the previous settings stay in use: {problems}")))
}

pub(crate) async fn certificates(this: ThisNode) -> Reply<Items<CertificateView>> {
    let items = crate::certificates::views(&this.operator()?.certificates().in_use());
    Ok(Json(Items { items }))
}
