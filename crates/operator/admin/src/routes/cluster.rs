//! Members of the cluster: their status, leaving, forgetting a member, scaling in.

use api::{
    CanStop, ClusterStatus, Leave, LeaveState, LeaveTerms, MemberState, MemberStatus, ScaleIn, ScaleInState,
    TargetSize,
};
use axum::extract::Path;
use axum::response::NoContent;
use broker::Broker;

use crate::error::AdminError;
use crate::http::{Done, Json, Query, Reply};
use crate::node::{Node, ThisNode};

impl From<cluster::MemberRefusal> for AdminError {
    fn from(refusal: cluster::MemberRefusal) -> Self {
        Self::Conflict(refusal.to_string())
    }
}

pub(crate) async fn cluster(this: ThisNode) -> Json<ClusterStatus> {
    // The census tells the leaders of the shards that this node has no replica of.
    if let Ok(operator) = this.ready()
        && !operator.cluster().shards().are_all_here()
    {
        operator.cluster().ops().census().await;
    }
    Json(status(&this))
}

/// The cluster as this node sees it. Empty once the node is stopping.
pub(super) fn status(this: &Node) -> ClusterStatus {
    let Ok((cluster, ready)) = this.with_broker(|broker| (broker.cluster(), broker.is_ready())) else {
        return ClusterStatus {
            node: this.name(),
            ..ClusterStatus::default()
        };
    };
    let status = cluster.ops().status();
    let missing = cluster.room().missing_for_copies();
    let members = status.members.iter().map(|member| member_view(member, &status));
    let mut members: Vec<_> = members.collect();
    members.sort_by(|a, b| (&a.name, &a.node_id).cmp(&(&b.name, &b.node_id)));
    let mut problems = status.problems();
    if cluster.awaits_restore() {
        problems.push(api::AWAITS_RESTORE.to_owned());
    }
    if !missing.is_zero() {
        problems.push(format!(
            "shards lack copies, and the nodes lack {missing} for them: delete stored data, enlarge the nodes, or add one"
        ));
    }
    ClusterStatus {
        problems,
        warnings: status.warnings(),
        cluster_id: status.cluster_id,
        name_id: cluster.name_id(),
        awaits_restore: cluster.awaits_restore(),
        knows_keys: cluster.protocol() >= cluster::protocol::IDEMPOTENCY_KEYS,
        restored_backup: cluster
            .ops()
            .restored_backup()
            .map(|backup| format!("{backup:016x}")),
        backup_age_s: cluster.ops().backup_age_s(),
        node: this.name(),
        ready,
        shards: status.shards.len() as u32,
        members,
    }
}

pub(crate) async fn leaving(this: ThisNode) -> Reply<Leave> {
    leave_status(&this).map(Json)
}

fn leave_status(this: &Node) -> Result<Leave, AdminError> {
    let operator = this.operator()?;
    let cluster = operator.cluster();
    let status = cluster.ops().status();
    let mut members = status.members.iter();
    let own = members.find(|member| member.node == status.node);
    Ok(Leave {
        node: this.name(),
        node_id: status.node.to_string(),
        state: leave_state(cluster.ops().leaving()),
        replicas: own.map_or(0, |member| member.replicas as u32),
        connections: operator.drain_progress().1 as u64,
    })
}

pub(crate) async fn leave(this: ThisNode, Query(terms): Query<LeaveTerms>) -> Reply<Leave> {
    let found = leave_status(&this)?;
    if found.state == LeaveState::Left {
        return Ok(Json(found));
    }
    let (cluster, node) = this.with_broker(|broker| (broker.cluster(), broker.node_id()))?;
    let terms = cluster::LeaveTerms {
        fewer_copies: terms.fewer_copies,
        beside_down: terms.beside_down,
    };
    cluster.ops().leave(node, terms).await?;
    leave_status(&this).map(Json)
}

pub(crate) async fn forget(this: ThisNode, Path(wanted): Path<String>) -> Done {
    let cluster = this.with_broker(Broker::cluster)?;
    let member = find_member(cluster.ops().status(), &wanted)?;
    cluster.ops().forget(member.node).await?;
    Ok(NoContent)
}

pub(crate) async fn can_stop(this: ThisNode, Path(wanted): Path<String>) -> Reply<CanStop> {
    let cluster = this.with_broker(Broker::cluster)?;
    let member = find_member(cluster.ops().status(), &wanted)?;
    let obstacle = cluster.ops().can_stop(member.node).await.err();
    Ok(Json(CanStop {
        node: member.name,
        can_stop: obstacle.is_none(),
        reason: obstacle.map(|refusal| refusal.to_string()).unwrap_or_default(),
    }))
}

pub(crate) async fn scale_in(this: ThisNode, Query(target): Query<TargetSize>) -> Reply<ScaleIn> {
    let cluster = this.with_broker(Broker::cluster)?;
    let found = cluster.ops().scale_in(target.to as usize, target.fewer_copies)?;
    Ok(Json(scale_in_view(target.to, found, &cluster.ops().status())))
}

pub(crate) async fn scale_in_step(this: ThisNode, Query(target): Query<TargetSize>) -> Reply<ScaleIn> {
    let cluster = this.with_broker(Broker::cluster)?;
    let found = cluster
        .ops()
        .scale_in_step(target.to as usize, target.fewer_copies)
        .await?;
    Ok(Json(scale_in_view(target.to, found, &cluster.ops().status())))
}

/// The member with this name or id.
fn find_member(status: cluster::Status, wanted: &str) -> Result<cluster::MemberStatus, AdminError> {
    let members = status.members.into_iter();
    let mut named = members.filter(|member| member.name == wanted || member.node.to_string() == wanted);
    match (named.next(), named.next()) {
        (Some(member), None) => Ok(member),
        (Some(_), Some(_)) => Err(AdminError::Conflict(format!(
            "more than one node is named `{wanted}`: use the node id"
        ))),
        (None, _) => Err(AdminError::NotFound(format!(
            "no node has the name or id `{wanted}`"
        ))),
    }
}

/// Converts the state for the API.
pub(super) fn leave_state(state: cluster::LeaveState) -> LeaveState {
    match state {
        cluster::LeaveState::Staying => LeaveState::Staying,
        cluster::LeaveState::Leaving => LeaveState::Leaving,
        cluster::LeaveState::Left => LeaveState::Left,
    }
}

/// Converts a member for the API.
fn member_view(member: &cluster::MemberStatus, status: &cluster::Status) -> MemberStatus {
    let is_led_there = |shard: &&cluster::ShardStatus| shard.leader == Some(member.node);
    let led = status.shards.iter().filter(is_led_there).count();
    MemberStatus {
        name: member.name.clone(),
        node_id: member.node.to_string(),
        address: member.address.clone(),
        zone: member.zone.clone(),
        machine: member.machine.clone(),
        state: match member {
            member if status.is_down(member) => MemberState::Down,
            member if member.leaving => MemberState::Leaving,
            member if member.draining => MemberState::Draining,
            _ => MemberState::Up,
        },
        voter: status.meta_voters.contains(&member.node),
        leader: status.meta_leader == Some(member.node),
        shards_held: member.replicas as u32,
        shards_led: led as u32,
        clock_ahead_ms: member.clock_ahead_ms,
        symptom: member
            .finding
            .map(|finding| cluster::symptom_name(finding.symptom()).to_owned()),
    }
}

fn scale_in_view(to: u32, found: cluster::ScaleIn, status: &cluster::Status) -> ScaleIn {
    ScaleIn {
        to,
        members: found.members as u32,
        warning: found.warning,
        state: match found.state {
            cluster::ScaleInState::Ready => ScaleInState::Ready,
            cluster::ScaleInState::Leaving => ScaleInState::Leaving,
            cluster::ScaleInState::Settling => ScaleInState::Settling,
            cluster::ScaleInState::Done => ScaleInState::Done,
        },
        going: found
            .going
            .iter()
            .map(|member| member_view(member, status))
            .collect(),
    }
}
