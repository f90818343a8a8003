//! Overview of the cluster: members, shards, totals, counters of each node, and alarms.

use std::net::SocketAddr;

use api::{NodeNumbers, NodeResources, Overview, RoomState, RoomUse, RoomView, ShardView, Totals};
use cluster::proto::{RoomOutlook, room_outlook::State};
use cluster::{Census, NodeId};

use super::comparison::pending_keys;
use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::last_known::Blind;
use crate::node::{MemberNames, Node, ThisNode};
use crate::{alarms, suggestions};

pub(crate) async fn overview(this: ThisNode) -> Reply<Overview> {
    let census = this.operator()?.cluster().ops().census().await;
    of_census(&this, &census).map(Json)
}

/// Combines the numbers of all nodes and shards with this node's view of the cluster.
pub(crate) fn of_census(this: &Node, census: &Census) -> Result<Overview, AdminError> {
    let operator = this.operator()?;
    let names = MemberNames::of(&operator);
    let members = operator.cluster().ops().status().members;
    let peer_address = |node: NodeId| {
        let member = members.iter().find(|member| member.node == node);
        member.map_or("", |member| &member.address)
    };
    let own_address = peer_address(operator.cluster().node_id());
    let reports = census.members.iter().flat_map(|(_, numbers)| numbers);
    let mut found = alarms::of_conditions(reports.flat_map(|numbers| &numbers.conditions));
    let mut nodes = Vec::new();
    for (node, numbers) in &census.members {
        let name = names.get(*node);
        let notices = numbers.as_ref().map(|numbers| &numbers.certificate_notices[..]);
        found.extend(alarms::of_certificates(&name, notices.unwrap_or_default()));
        let url = |numbers: &cluster::proto::NodeNumbers| {
            let scheme = if numbers.is_admin_encrypted {
                "https:"
            } else {
                "http:"
            };
            let url = dashboard_url(&numbers.admin_address, peer_address(*node), own_address)?;
            Some(format!("{scheme}{url}"))
        };
        nodes.push(NodeNumbers {
            name,
            node_id: node.to_string(),
            dashboard_url: numbers.as_ref().and_then(url),
            ..numbers.clone().map(counters_view).unwrap_or_default()
        });
    }
    let status = operator.cluster().ops().status();
    let node = super::node::view(this);
    let cluster = super::cluster::status(this);
    let shards = shards(&status);
    let comparison = operator.cluster().ops().comparison();
    let must_agree = operator.cluster().setting_differences();
    found.extend(alarms::of_disagreements(status.blocker, &must_agree));
    found.extend(alarms::of_comparison(&comparison, &must_agree, &names));
    let mut suggestions = suggestions::restarts(&pending_keys(&names, &comparison));
    suggestions.extend(suggestions::more_partitions(
        &operator.cluster().streams().all(),
        census,
    ));
    found.extend(alarms::of_groups_without_backlog(
        &operator.groups_without_backlog(),
    ));
    found.extend(alarms::of_room(operator.cluster().room(), &nodes));
    Ok(Overview {
        alarms: alarms::of(&node, &cluster, &shards, &nodes, found),
        suggestions,
        last_known: Blind::of(&operator).reason(),
        node,
        cluster,
        covers: this.covers(&operator, census.shards.len()),
        totals: totals_view(census, &nodes),
        nodes,
        shards,
    })
}

/// The numbers of a node that has answered, without its name.
fn counters_view(numbers: cluster::proto::NodeNumbers) -> NodeNumbers {
    NodeNumbers {
        answered: true,
        connections: numbers.connections,
        messages_received: numbers.messages_received,
        messages_sent: numbers.messages_sent,
        bytes_received: numbers.bytes_received,
        bytes_sent: numbers.bytes_sent,
        messages_dropped: numbers.messages_dropped,
        uptime_s: numbers.uptime_s,
        resident_bytes: numbers.resident_bytes,
        subscriptions: numbers.subscriptions,
        resources: numbers.resources.map(resources_view),
        ..NodeNumbers::default()
    }
}

/// The URL of a member's dashboard, without its scheme. `admin` is the address that its admin
/// listener is bound to; `peer` and `own` are the cluster addresses of the member and of this node.
fn dashboard_url(admin: &str, peer: &str, own: &str) -> Option<String> {
    fn host(address: &str) -> Option<&str> {
        Some(address.rsplit_once(':')?.0)
    }
    let admin: SocketAddr = admin.parse().ok()?;
    if admin.ip().is_unspecified() {
        return Some(format!("//{}:{}/", host(peer)?, admin.port()));
    }
    let is_this_machine =
        host(peer) == host(own) || peer.parse().is_ok_and(|peer: SocketAddr| peer.ip().is_loopback());
    (is_this_machine || !admin.ip().is_loopback()).then(|| format!("//{admin}/"))
}

fn resources_view(resources: cluster::proto::NodeResources) -> NodeResources {
    NodeResources {
        version: resources.version,
        cpu_ms: resources.cpu_ms,
        cores: resources.cores,
        memory_used_bytes: resources.memory_used_bytes,
        memory_budget_bytes: resources.memory_budget_bytes,
        disk_free_bytes: resources.disk_free_bytes,
        disk_total_bytes: resources.disk_total_bytes,
        disk: resources.disk.map(room_view),
        memory: resources.memory.map(room_view),
    }
}

fn room_view(mut outlook: RoomOutlook) -> RoomView {
    outlook.uses.sort_by_key(|used| std::cmp::Reverse(used.bytes));
    RoomView {
        state: match outlook.state() {
            State::Fine => RoomState::Fine,
            State::Filling => RoomState::Filling,
            State::Tight => RoomState::Tight,
            State::Full => RoomState::Full,
        },
        limit: outlook.limit,
        receiver: Some(outlook.receiver).filter(|name| !name.is_empty()),
        left_bytes: outlook.left_bytes,
        left_s: outlook.left_s,
        uses: Vec::from_iter(outlook.uses.into_iter().map(|used| RoomUse {
            kind: used.kind,
            bytes: used.bytes,
        })),
    }
}

fn totals_view(census: &Census, nodes: &[NodeNumbers]) -> Totals {
    let totals = census.totals();
    let backlogs = census.shards.iter().flat_map(|shard| &shard.backlogs);
    let non_persistent: u64 = nodes.iter().filter_map(|node| node.subscriptions).sum();
    Totals {
        sessions: totals.sessions,
        connected: totals.connected,
        subscriptions: totals.subscriptions + non_persistent,
        persistent_subscriptions: totals.subscriptions,
        queued_messages: totals.queued_messages,
        queued_bytes: totals.queued_bytes,
        backlog_messages: backlogs.map(|backlog| backlog.messages).sum(),
        retained_messages: totals.retained_messages,
        retained_bytes: totals.retained_bytes,
    }
}

fn shards(status: &cluster::Status) -> Vec<ShardView> {
    let shown = status.shards.iter().map(|shard| ShardView {
        shard: u32::from(shard.shard),
        leader: shard.leader.map(|node| node.to_string()),
        complete: status.is_complete(shard),
        replicas: shard.placed.iter().map(NodeId::to_string).collect(),
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dashboard_links_never_lead_to_the_wrong_machine() {
        for (admin, peer, url) in [
            ("0.0.0.0:9101", "b.example:7883", Some("//b.example:9101/")),
            ("[::]:9100", "[fd00::2]:7883", Some("//[fd00::2]:9100/")),
            ("10.1.0.2:9100", "b.example:7883", Some("//10.1.0.2:9100/")),
            ("127.0.0.1:9101", "a.example:7884", Some("//127.0.0.1:9101/")),
            ("127.0.0.2:9100", "127.0.0.2:7883", Some("//127.0.0.2:9100/")),
            ("127.0.0.1:9100", "b.example:7883", None),
            ("0.0.0.0:9100", "", None),
            ("", "b.example:7883", None),
        ] {
            assert_eq!(dashboard_url(admin, peer, "a.example:7883").as_deref(), url);
        }
    }
}
