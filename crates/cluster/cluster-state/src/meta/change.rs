//! Applies `ChangeRoutes`, a batch that adds and removes routes and members of shared
//! subscriptions. The whole batch is checked before anything is changed.
//!
//! A route tells publishers that a node or a shard wants the messages of a topic filter. A batch is
//! refused if its proposer has restarted (has a new incarnation) or was declared down since.

use bytestring::ByteString;
use cluster_proto::{ChangeRoutes, RouteChange, ShareMember, route_change::Destination as To};
use mqtt_topic::{SubscriptionFilter, TopicFilter};

use super::{MetaEffect, MetaState};

/// Longest client id or filter that fits on the wire. [MQTT-1.5.4]
const NAME_BYTES_MAX: usize = u16::MAX as usize;

/// A validated change.
enum Change {
    AddNode(TopicFilter, u64, bool),
    RemoveNode(TopicFilter, u64),
    AddShard(TopicFilter, u16, u64),
    RemoveShard(TopicFilter, u16, u64),
    Member(MemberChange),
}

/// A change of one member of a shared subscription.
pub(super) struct MemberChange {
    /// The complete `$share/name/filter`.
    pub(super) filter: String,
    pub(super) member: ShareMember,
    pub(super) added: bool,
    pub(super) version: u64,
}

impl MetaState {
    /// Applies all changes of a batch or none.
    pub(super) fn change_routes(
        &mut self,
        command: ChangeRoutes,
        effects: &mut Vec<MetaEffect>,
    ) -> Result<(), &'static str> {
        if command.node != 0 {
            self.check_incarnation(command.node, command.incarnation)?;
        }
        let parsed = command.changes.into_iter().map(|change| self.parse(change));
        let changes: Vec<Change> = parsed.collect::<Result<_, _>>()?;
        for change in changes {
            match change {
                Change::AddNode(filter, node, qos_0_only) => self.routes.add_node(&filter, node, qos_0_only),
                Change::RemoveNode(filter, node) => self.routes.remove_node(&filter, node),
                Change::AddShard(filter, shard, version) => self.routes.add_shard(&filter, shard, version),
                Change::RemoveShard(filter, shard, version) => {
                    self.routes.remove_shard(&filter, shard, version);
                }
                Change::Member(change) => self.shares.change(change, command.node, effects),
            }
        }
        Ok(())
    }

    /// Fails unless this is the member's current incarnation.
    pub(super) fn check_incarnation(&self, node: u64, incarnation: u64) -> Result<(), &'static str> {
        match self.members.get(&node) {
            Some(member) if member.down || member.incarnation > incarnation => {
                Err("this incarnation of the node is over")
            }
            Some(member) if member.incarnation < incarnation => {
                Err("this incarnation of the node has not joined yet")
            }
            Some(_) => Ok(()),
            None => Err("the proposing node is not a member"),
        }
    }

    fn parse(&self, change: RouteChange) -> Result<Change, &'static str> {
        let RouteChange {
            added,
            qos_0_only,
            version,
            ..
        } = change;
        match change.destination {
            Some(To::Node(node)) => {
                let filter = parse_filter(change.filter)?;
                if !added {
                    return Ok(Change::RemoveNode(filter, node));
                }
                if !self.is_live(node) {
                    return Err("the route's node is not a member or is down");
                }
                Ok(Change::AddNode(filter, node, qos_0_only))
            }
            Some(To::Shard(shard)) => {
                let filter = parse_filter(change.filter)?;
                let shard = parse_shard(shard)?;
                Ok(if added {
                    Change::AddShard(filter, shard, version)
                } else {
                    Change::RemoveShard(filter, shard, version)
                })
            }
            Some(To::Member(member)) => {
                let member = self.parse_member(member, added)?;
                let filter = parse_share_filter(change.filter)?;
                Ok(Change::Member(MemberChange {
                    filter,
                    member,
                    added,
                    version,
                }))
            }
            None => Err("the route has no destination"),
        }
    }

    fn parse_member(&self, mut member: ShareMember, added: bool) -> Result<ShareMember, &'static str> {
        if member.client.is_empty() || member.client.len() > NAME_BYTES_MAX || member.qos > 2 {
            return Err("invalid member of a shared subscription");
        }
        if let Some(shard) = member.shard {
            parse_shard(shard)?;
        } else if added && !self.is_live(member.node) {
            return Err("the member's session is not persistent, and its node is not a live member");
        }
        // The shard may not know yet that the client's node is down. Node 0 means disconnected.
        if member.shard.is_some() && !self.is_live(member.node) {
            member.node = 0;
        }
        Ok(member)
    }

    pub(super) fn is_live(&self, node: u64) -> bool {
        self.members.get(&node).is_some_and(|member| !member.down)
    }
}

fn parse_filter(filter: String) -> Result<TopicFilter, &'static str> {
    match SubscriptionFilter::parse(ByteString::from(filter)) {
        Ok(SubscriptionFilter::Plain(filter)) => Ok(filter),
        _ => Err("invalid topic filter"),
    }
}

fn parse_share_filter(filter: String) -> Result<String, &'static str> {
    if filter.len() > NAME_BYTES_MAX {
        return Err("invalid shared subscription filter");
    }
    match SubscriptionFilter::parse(ByteString::from(filter.as_str())) {
        Ok(SubscriptionFilter::Shared { .. }) => Ok(filter),
        _ => Err("invalid shared subscription filter"),
    }
}

fn parse_shard(shard: u32) -> Result<u16, &'static str> {
    u16::try_from(shard).map_err(|_| "no such shard")
}
