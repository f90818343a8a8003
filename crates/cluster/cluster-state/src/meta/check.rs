//! Invariants that hold between any two commands. Tests check them after each command; the check
//! reads the whole state.

use std::collections::{BTreeMap, BTreeSet};

use super::{Destination, MetaState, RouteTarget};
use crate::shard::check::require;

impl MetaState {
    /// Checks the invariants.
    ///
    /// # Errors
    /// A description of the first violation.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), String> {
        for node in self.members.keys() {
            require(*node != 0 && !self.retired.contains(node), || {
                format!("node {node} is a member although it is 0 or retired")
            })?;
        }
        for (shard, nodes) in &self.placement {
            let distinct: BTreeSet<_> = nodes.iter().collect();
            let members = nodes.iter().all(|node| self.members.contains_key(node));
            require(
                !nodes.is_empty() && distinct.len() == nodes.len() && members,
                || format!("shard {shard} has invalid replicas: {nodes:?}"),
            )?;
        }
        self.check_routes()?;
        for (filter, member) in self.share_members() {
            require(member.shard.is_some() || member.node != 0, || {
                format!("{filter}: member has neither a shard nor a node: {member:?}")
            })?;
            require(member.node == 0 || self.is_live(member.node), || {
                format!("{filter}: member is connected to a node that is not live: {member:?}")
            })?;
        }
        Ok(())
    }

    fn check_routes(&self) -> Result<(), String> {
        let mut routes = 0;
        let mut indexes: BTreeMap<RouteTarget, BTreeSet<&str>> = BTreeMap::new();
        for (filter, destinations) in self.routes.iter() {
            require(destinations.iter().next().is_some(), || {
                format!("{filter} has no destination")
            })?;
            for destination in destinations.iter() {
                routes += 1;
                let (target, is_live) = match destination {
                    Destination::Node { node, .. } => (RouteTarget::Node(node), self.is_live(node)),
                    Destination::Shard(shard) => (RouteTarget::Shard(shard), true),
                };
                let index = indexes
                    .entry(target)
                    .or_insert_with(|| self.routes_to(target, "").collect());
                require(is_live && index.contains(filter.as_str()), || {
                    format!("{filter}: {destination:?} is missing from the index, or not live")
                })?;
            }
        }
        require(routes == self.routes.listed(), || {
            format!("{routes} routes, {} in the index", self.routes.listed())
        })
    }
}
