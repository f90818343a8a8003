//! A meta group for tests.

use std::collections::BTreeMap;

use cluster_proto::meta_command::Command;
use cluster_proto::{
    ChangeRoutes, Found, Join, Leave, Member, MetaCommand, NodeDown, Place, RaiseProtocol, Recover, Retire,
    RouteChange, ShareMember, route_change::Destination as To,
};
use cluster_state::meta::Destination;
use cluster_state::{MetaEffect, MetaState};

/// Most records of the cluster, its members and its shards. They do not count towards the limit of
/// a checkpoint part.
const MEMBERS_AND_SHARDS_MAX: usize = 32;

/// A meta group with its effects and checkpoint records.
#[derive(Default)]
pub(crate) struct Meta {
    pub state: MetaState,
    pub index: u64,
    /// Effects of the last command.
    pub effects: Vec<MetaEffect>,
    /// The reason if the last command was refused.
    pub reason: String,
    pub records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Meta {
    /// A cluster of nodes 1 to 3 with 16 shards.
    pub(crate) fn new() -> Self {
        let mut meta = Self::default();
        assert!(meta.apply(found("one")));
        for node in 1..=3 {
            assert!(meta.apply(join(node, 1)));
        }
        meta
    }

    /// Whether the command was accepted.
    pub(crate) fn apply(&mut self, command: Command) -> bool {
        self.index += 1;
        self.effects.clear();
        let before = self.state.digest();
        let command = MetaCommand {
            command: Some(command),
        };
        let response = self.state.apply(command, &mut self.effects);
        self.state
            .check()
            .unwrap_or_else(|rule| panic!("after command {}: {rule}", self.index));
        if !response.accepted {
            assert!(
                self.effects.is_empty() && self.state.digest() == before,
                "a refused command changed the state or has effects"
            );
        }
        self.reason = response.reason;
        response.accepted
    }

    pub(crate) fn place(&mut self, shard: u32, nodes: &[u64]) -> bool {
        let nodes = nodes.to_vec();
        self.apply(Command::Place(Place { shard, nodes }))
    }

    pub(crate) fn destinations(&self, topic: &str) -> Vec<Destination> {
        let mut found = Vec::new();
        self.state
            .for_each_destination(topic, |destination| found.push(destination));
        found.sort();
        found
    }

    /// Members of shared subscriptions: filter, client, node.
    pub(crate) fn members(&self) -> Vec<(String, String, u64)> {
        let members = self.state.share_members();
        members
            .map(|(filter, member)| (filter.to_owned(), member.client.clone(), member.node))
            .collect()
    }

    /// Writes a part of a checkpoint. Returns whether the checkpoint is complete.
    pub(crate) fn save_part(&mut self, max: usize) -> bool {
        self.state.remove_hidden(max, &mut Vec::new());
        let part = self.state.take_dirty_part(max);
        assert!(part.changes.len() <= max.saturating_add(MEMBERS_AND_SHARDS_MAX));
        for (key, value) in part.changes {
            match value {
                Some(value) => drop(self.records.insert(key, value)),
                None => drop(self.records.remove(&key)),
            }
        }
        part.is_last
    }

    /// Takes a checkpoint and restores the state from it, as after a restart.
    pub(crate) fn restart(&mut self) {
        while !self.save_part(usize::MAX) {}
        let all: BTreeMap<_, _> = self.state.records().into_iter().collect();
        self.state = MetaState::restore(&self.records).expect("a checkpoint can be restored");
        assert!(
            self.state.records().into_iter().eq(all),
            "the changed records differ from the complete state: {:?}",
            self.state
        );
        self.state.check().expect("invariants of the restored state");
    }
}

pub(crate) fn found(cluster_id: &str) -> Command {
    let cluster_id = cluster_id.into();
    Command::Found(Found {
        awaits_restore: false,
        cluster_id,
        shards: 16,
    })
}

pub(crate) fn member(node: u64, incarnation: u64, name: &str) -> Member {
    Member {
        node,
        incarnation,
        name: name.into(),
        address: format!("{name}:7000"),
        ..Member::default()
    }
}

pub(crate) fn join_as(member: Member) -> Command {
    Command::Join(Join { member: Some(member) })
}

pub(crate) fn join(node: u64, incarnation: u64) -> Command {
    join_as(member(node, incarnation, &format!("node-{node}")))
}

pub(crate) fn down(node: u64, incarnation: u64) -> Command {
    Command::NodeDown(NodeDown {
        node,
        incarnation,
        ..NodeDown::default()
    })
}

pub(crate) fn leave(node: u64) -> Command {
    Command::Leave(Leave { node })
}

pub(crate) fn retire(node: u64) -> Command {
    Command::Retire(Retire { node })
}

pub(crate) fn recover(node: u64, cluster_id: &str) -> Command {
    let cluster_id = cluster_id.into();
    Command::Recover(Recover {
        node,
        cluster_id,
        keeps_names: false,
    })
}

pub(crate) fn raise_protocol(version: u32) -> Command {
    Command::RaiseProtocol(RaiseProtocol { version })
}

pub(crate) fn change(filter: &str, destination: To, added: bool) -> RouteChange {
    RouteChange {
        filter: filter.into(),
        destination: Some(destination),
        added,
        ..RouteChange::default()
    }
}

/// Route changes without a proposing node.
pub(crate) fn routes(changes: Vec<RouteChange>) -> Command {
    routes_by(0, 0, changes)
}

pub(crate) fn routes_by(node: u64, incarnation: u64, changes: Vec<RouteChange>) -> Command {
    Command::ChangeRoutes(ChangeRoutes {
        changes,
        node,
        incarnation,
    })
}

pub(crate) fn node_route(filter: &str, node: u64, added: bool) -> Command {
    routes(vec![change(filter, To::Node(node), added)])
}

pub(crate) fn shard_route(filter: &str, shard: u32, added: bool, version: u64) -> Command {
    let change = change(filter, To::Shard(shard), added);
    routes(vec![RouteChange { version, ..change }])
}

/// A member without a persistent session.
pub(crate) fn connected(client: &str, node: u64, epoch: u64) -> ShareMember {
    ShareMember {
        client: client.into(),
        qos: 1,
        node,
        epoch,
        ..ShareMember::default()
    }
}

/// A member with a persistent session in shard 5.
pub(crate) fn persistent_member(client: &str, node: u64, epoch: u64) -> ShareMember {
    ShareMember {
        shard: Some(5),
        ..connected(client, node, epoch)
    }
}

/// A change of a member of `$share/g/t`, proposed by a node with incarnation 1.
pub(crate) fn share(proposer: u64, member: ShareMember, added: bool, version: u64) -> Command {
    let change = change("$share/g/t", To::Member(member), added);
    routes_by(proposer, 1, vec![RouteChange { version, ..change }])
}
