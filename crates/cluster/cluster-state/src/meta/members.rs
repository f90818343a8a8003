//! Membership: nodes join, are declared down, restart with a new incarnation, leave, and are
//! retired.
//!
//! An incarnation numbers one run of a node. Once it is declared down, its routes are removed, and
//! the node must join with a higher one. A leaving node stays a member while its replicas move
//! away. A retired node is removed for good, and its id is never used again.

use cluster_proto::{Join, Member, NodeDown, Recover};

use super::{MetaEffect, MetaState};

/// Error for a node that joins under the name of a live member. Usually, two nodes on one machine
/// have the same default name, or a node was replaced before it is declared down.
const NAME_IS_TAKEN: &str = "another live node has this name; give each its own with --node NAME or node.name, or wait until the other is down";

/// Number of members of shared subscriptions that are checked at once in the entry that removes a
/// node. Background steps check the rest.
const MEMBERS_PER_BATCH: usize = 1_000;

impl MetaState {
    pub(super) fn join(&mut self, command: Join, effects: &mut Vec<MetaEffect>) -> Result<(), &'static str> {
        let mut member = command.member.ok_or("the command has no member")?;
        let (node, incarnation) = (member.node, member.incarnation);
        if node == 0 {
            return Err("node id 0 is reserved");
        }
        if self.retired.contains(&node) {
            return Err("the node was retired; its id is never used again");
        }
        member.down = false;
        member.leaving = false;
        member.settings = None;
        match self.members.get(&node) {
            Some(known) if known.incarnation > incarnation => {
                return Err("a later incarnation of the node has joined");
            }
            // The cluster has already removed the node's routes, although the node does not know
            // it.
            Some(known) if known.incarnation == incarnation && known.down => {
                return Err("this incarnation of the node was declared down");
            }
            Some(known) => {
                member.leaving = known.leaving;
                member.settings.clone_from(&known.settings);
                // All connections of the earlier incarnation are closed.
                if known.incarnation < incarnation {
                    self.forget_connections(node, effects);
                }
            }
            None => self.replace_namesakes(&member, effects)?,
        }
        self.members.insert(node, member);
        self.dirty.members.insert(node);
        effects.push(MetaEffect::MembersChanged);
        Ok(())
    }

    /// Retires members of the same name. A node that lost its disk returns under its name with a
    /// new id, and takes over the placement of the old one.
    fn replace_namesakes(&mut self, new: &Member, effects: &mut Vec<MetaEffect>) -> Result<(), &'static str> {
        if new.name.is_empty() {
            return Ok(());
        }
        if self.members_named(&new.name).any(|member| !member.down) {
            return Err(NAME_IS_TAKEN);
        }
        let old: Vec<u64> = self.members_named(&new.name).map(|member| member.node).collect();
        for old in old {
            self.take_from_placement(old, Some(new.node), effects);
            self.remove_member(old, effects);
        }
        Ok(())
    }

    pub(super) fn node_down(
        &mut self,
        command: NodeDown,
        effects: &mut Vec<MetaEffect>,
    ) -> Result<(), &'static str> {
        let member = self.members.get_mut(&command.node).ok_or("unknown node")?;
        if member.incarnation > command.incarnation {
            return Err("a later incarnation of the node has joined");
        }
        if member.down {
            return Ok(());
        }
        member.down = true;
        let node = member.node;
        self.dirty.members.insert(node);
        self.forget_connections(node, effects);
        effects.push(MetaEffect::MembersChanged);
        Ok(())
    }

    pub(super) fn leave(&mut self, node: u64, effects: &mut Vec<MetaEffect>) -> Result<(), &'static str> {
        let member = self.members.get_mut(&node).ok_or("unknown node")?;
        if !member.leaving {
            member.leaving = true;
            self.dirty.members.insert(node);
            effects.push(MetaEffect::MembersChanged);
        }
        Ok(())
    }

    pub(super) fn retire(&mut self, node: u64, effects: &mut Vec<MetaEffect>) -> Result<(), &'static str> {
        if !self.members.contains_key(&node) {
            return Err("unknown node");
        }
        if self.placement.values().any(|nodes| *nodes == [node]) {
            return Err("the node has the only replica of a shard");
        }
        self.take_from_placement(node, None, effects);
        self.remove_member(node, effects);
        self.agree_on_tenants(effects);
        Ok(())
    }

    /// Disaster recovery: retires all nodes but one, which continues under a new cluster id.
    pub(super) fn recover(
        &mut self,
        command: Recover,
        effects: &mut Vec<MetaEffect>,
    ) -> Result<(), &'static str> {
        if !self.members.contains_key(&command.node) {
            return Err("unknown node");
        }
        if command.cluster_id.is_empty() {
            return Err("the cluster id is empty");
        }
        if command.keeps_names {
            self.continuity.first_id = self.first_id().to_owned();
        }
        self.cluster_id = command.cluster_id;
        self.streams.recover();
        self.dirty.cluster = true;
        let others: Vec<u64> = self.members.keys().copied().collect();
        for other in others.into_iter().filter(|node| *node != command.node) {
            self.remove_member(other, effects);
        }
        for (shard, nodes) in &mut self.placement {
            *nodes = vec![command.node];
            self.dirty.shards.insert(*shard);
            effects.push(MetaEffect::ShardPlaced);
        }
        self.agree_on_tenants(effects);
        Ok(())
    }

    fn remove_member(&mut self, node: u64, effects: &mut Vec<MetaEffect>) {
        self.members.remove(&node);
        self.retired.insert(node);
        self.forget_connections(node, effects);
        self.dirty.members.insert(node);
        self.dirty.cluster = true;
        effects.push(MetaEffect::MembersChanged);
    }

    /// Removes a node from the placement of all shards, or replaces it with another one.
    fn take_from_placement(&mut self, old: u64, new: Option<u64>, effects: &mut Vec<MetaEffect>) {
        for (shard, nodes) in &mut self.placement {
            let Some(place) = nodes.iter().position(|node| *node == old) else {
                continue;
            };
            match new.filter(|new| !nodes.contains(new)) {
                Some(new) => nodes[place] = new,
                None => drop(nodes.remove(place)),
            }
            self.dirty.shards.insert(*shard);
            effects.push(MetaEffect::ShardPlaced);
        }
    }

    /// Removes the routes and shared-subscription connections of a node.
    fn forget_connections(&mut self, node: u64, effects: &mut Vec<MetaEffect>) {
        self.routes.forget_node(node);
        self.shares.forget_node(node);
        // Publishers stop selecting these members once the effects arrive. The first step covers
        // most clusters completely.
        self.shares.remove_hidden(MEMBERS_PER_BATCH, effects);
    }
}
