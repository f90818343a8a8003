//! Cluster part of the HTTP API: member status, leaving, forgetting a member, scaling in.

use std::sync::{Arc, PoisonError, RwLock};

use admin::{
    AdminError, CanStop, Change, ClusterAdmin, ClusterStatus, Leave, LeaveState, LeaveTerms, Leaving,
    MemberState, MemberStatus, ScaleIn, ScaleInState, Step, Stopping,
};
use broker::Broker;
use broker::config::Config;

/// The broker, shared by all API handlers. `None` once the shutdown has begun.
pub(crate) type SharedBroker = Arc<RwLock<Option<Broker>>>;

/// Implements the cluster part of the API for this node.
pub(crate) struct NodeAdmin {
    broker: SharedBroker,
    name: String,
}

impl NodeAdmin {
    pub(crate) fn new(config: &Config, broker: SharedBroker) -> Self {
        Self {
            broker,
            name: config.node.shown_name(),
        }
    }

    /// Calls `ask` with the broker. Fails if the node is stopping.
    fn with<T>(&self, ask: impl FnOnce(&Broker) -> T) -> Result<T, AdminError> {
        let broker = self.broker.read().unwrap_or_else(PoisonError::into_inner);
        match broker.as_ref() {
            Some(broker) => Ok(ask(broker)),
            None => Err(AdminError::Unavailable("the node is stopping".to_owned())),
        }
    }

    fn leave_status(&self) -> Result<Leave, AdminError> {
        let operator = self.with(Broker::operator)?;
        let cluster = operator.cluster();
        let status = cluster.status();
        let mut members = status.members.iter();
        let own = members.find(|member| member.node == status.node);
        Ok(Leave {
            node: self.name.clone(),
            node_id: format_node_id(status.node),
            state: leave_state(cluster.leaving()),
            replicas: own.map_or(0, |member| member.replicas as u32),
            connections: operator.drain_progress().1 as u64,
        })
    }

    async fn leave_now(&self, terms: LeaveTerms) -> Result<Leave, AdminError> {
        let found = self.leave_status()?;
        if found.state == LeaveState::Left {
            return Ok(found);
        }
        let (cluster, node) = self.with(|broker| (broker.cluster(), broker.node_id()))?;
        let terms = cluster::LeaveTerms {
            fewer_copies: terms.fewer_copies,
            beside_down: terms.beside_down,
        };
        cluster.leave(node, terms).await.map_err(AdminError::Conflict)?;
        self.leave_status()
    }

    async fn forget_now(&self, wanted: &str) -> Result<(), AdminError> {
        let cluster = self.with(Broker::cluster)?;
        let member = find_member(cluster.status(), wanted)?;
        cluster.forget(member.node).await.map_err(AdminError::Conflict)
    }

    async fn can_stop_now(&self, wanted: &str) -> Result<CanStop, AdminError> {
        let cluster = self.with(Broker::cluster)?;
        let member = find_member(cluster.status(), wanted)?;
        let obstacle = cluster.can_stop(member.node).await.err();
        Ok(CanStop {
            node: member.name,
            can_stop: obstacle.is_none(),
            reason: obstacle.unwrap_or_default(),
        })
    }
}

/// The member with this name or id.
fn find_member(status: cluster::Status, wanted: &str) -> Result<cluster::MemberStatus, AdminError> {
    let members = status.members.into_iter();
    let mut named = members.filter(|member| member.name == wanted || format_node_id(member.node) == wanted);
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
pub(crate) fn leave_state(state: cluster::LeaveState) -> LeaveState {
    match state {
        cluster::LeaveState::Staying => LeaveState::Staying,
        cluster::LeaveState::Leaving => LeaveState::Leaving,
        cluster::LeaveState::Left => LeaveState::Left,
    }
}

impl ClusterAdmin for NodeAdmin {
    fn status(&self) -> ClusterStatus {
        let found = self.with(|broker| (broker.cluster().status(), broker.is_ready()));
        let Ok((status, ready)) = found else {
            return ClusterStatus {
                node: self.name.clone(),
                ..ClusterStatus::default()
            };
        };
        let members = status.members.iter().map(|member| member_view(member, &status));
        let mut members: Vec<_> = members.collect();
        members.sort_by(|a, b| (&a.name, &a.node_id).cmp(&(&b.name, &b.node_id)));
        ClusterStatus {
            cluster_id: status.cluster_id,
            node: self.name.clone(),
            ready,
            shards: status.shards.len() as u32,
            members,
        }
    }

    fn leaving(&self) -> Result<Leave, AdminError> {
        self.leave_status()
    }

    fn leave(&self, terms: LeaveTerms) -> Leaving<'_> {
        Box::pin(self.leave_now(terms))
    }

    fn forget(&self, node: &str) -> Change<'_> {
        let node = node.to_owned();
        Box::pin(async move { self.forget_now(&node).await })
    }

    fn can_stop(&self, node: &str) -> Stopping<'_> {
        let node = node.to_owned();
        Box::pin(async move { self.can_stop_now(&node).await })
    }

    fn scale_in(&self, to: u32, fewer_copies: bool) -> Result<ScaleIn, AdminError> {
        let cluster = self.with(Broker::cluster)?;
        let found = cluster.scale_in(to as usize, fewer_copies);
        Ok(scale_in_view(
            to,
            found.map_err(AdminError::Conflict)?,
            &cluster.status(),
        ))
    }

    fn scale_in_step(&self, to: u32, fewer_copies: bool) -> Step<'_> {
        Box::pin(async move {
            let cluster = self.with(Broker::cluster)?;
            let found = cluster.scale_in_step(to as usize, fewer_copies).await;
            Ok(scale_in_view(
                to,
                found.map_err(AdminError::Conflict)?,
                &cluster.status(),
            ))
        })
    }
}

/// Converts a member for the API.
fn member_view(member: &cluster::MemberStatus, status: &cluster::Status) -> MemberStatus {
    let is_led_there = |shard: &&cluster::ShardStatus| shard.leader == Some(member.node);
    let led = status.shards.iter().filter(is_led_there).count();
    MemberStatus {
        name: member.name.clone(),
        node_id: format_node_id(member.node),
        address: member.address.clone(),
        zone: member.zone.clone(),
        state: match member {
            member if member.down => MemberState::Down,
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

/// Formats a node id as in the API: 16 hexadecimal digits.
pub(crate) fn format_node_id(node: u64) -> String {
    format!("{node:016x}")
}
