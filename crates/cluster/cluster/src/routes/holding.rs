//! Answers requests for the keyed routes that this node holds.
//!
//! A *route* says where a filter has subscribers. Many similar filters, such as
//! `devices/17/command` and `devices/18/command`, make a *pattern* and are *keyed*: each hashes to
//! a shard, and only that shard's nodes hold its routes, in one *table* per shard. A table is valid
//! for one *tenure*: an unbroken period as holder. If a table may have missed changes, the answer
//! is "unknown" (`FoundRoute::default()`), never "no routes".

use std::sync::Arc;

use cluster_proto::keyed_routes_request::Request;
use cluster_proto::{
    ChangeRoutes, Empty, FoundRoute, FoundRoutes, KeyedRoutesRequest, ListRoutes, ShardId, call_response,
    failed::Reason, has_part,
};
use cluster_state::MetaState;
use transport::Reply;

use super::Routes;
use super::page::page_of;
use crate::local::failed;

impl Routes {
    /// Answers another node's request. Changes are applied in the order of their arrival.
    pub(crate) fn answer(self: &Arc<Self>, request: KeyedRoutesRequest, reply: Reply) {
        use call_response::Body;
        let answer = match request.request {
            Some(Request::Change(batch)) => {
                self.change_tables(&batch);
                Some(Body::Done(Empty {}))
            }
            Some(Request::Find(find)) => Some(Body::FoundRoutes(FoundRoutes {
                routes: find.filters.iter().map(|filter| self.find_here(filter)).collect(),
                next: None,
            })),
            Some(Request::List(list)) => self.list_here(&list).map(Body::FoundRoutes),
            Some(Request::ReadOwn(read)) => {
                let routes = self.clone();
                return drop(tokio::spawn(async move {
                    reply.send(routes.answer_read_own(read).await)
                }));
            }
            None => None,
        };
        reply.send(answer.unwrap_or_else(|| failed(Reason::NoReplica, None)));
    }

    /// The shard whose nodes hold a filter's keyed routes.
    pub(super) fn shard_of_filter(&self, filter: &str) -> ShardId {
        self.shards.shard_of_topic(filter)
    }

    /// Applies changes to the tables that this node holds. The other tables ignore them: a new
    /// holder reads all routes from the nodes (`ReadOwn`) and shards that they lead to.
    pub(super) fn change_tables(&self, batch: &ChangeRoutes) {
        for change in &batch.changes {
            let table = &self.tables[usize::from(self.shard_of_filter(&change.filter))];
            table.write().change(change, batch);
            self.changes().note(&change.filter);
        }
    }

    /// The routes of a keyed filter, as far as this node holds them. Returns "unknown" without a
    /// lease, since the node may have been declared down and have missed changes.
    pub(super) fn find_here(&self, filter: &str) -> FoundRoute {
        let shard = self.shard_of_filter(filter);
        let incarnation = self.local.identity.incarnation();
        let machine = &self.meta.group.machine;
        let found = machine.read_tenure(shard, incarnation, |state, tenure| {
            let table = self.tables[usize::from(shard)].read();
            (tenure.is_some() && table.tenure == tenure).then(|| table.find(filter, state))
        });
        if !self.local.lease.serves() {
            return FoundRoute::default();
        }
        found.unwrap_or_default()
    }

    /// A page of a table's filters that follow `list.behind` and contain `list.part`. Returns
    /// `None` if this node does not hold the whole table.
    pub(super) fn list_here(&self, list: &ListRoutes) -> Option<FoundRoutes> {
        let patterns = self.patterns();
        let table = self.tables.get(list.shard as usize)?.read();
        if table.tenure.is_none() || !table.unread.is_empty() {
            return None;
        }
        let wanted = |filter: &str| {
            // A table may still have the last routes of a pattern that was removed.
            let pattern = patterns.of_filter(filter)?;
            let has_pattern = list.pattern.as_ref().is_none_or(|wanted| pattern.is(wanted));
            (has_pattern && has_part(filter, &list.part)).then(|| filter.to_owned())
        };
        let (filters, next) = page_of(table.filters_after(&list.behind), list.limit as usize, wanted);
        drop(table);
        let route = |filter: String| {
            let found = self.find_here(&filter);
            FoundRoute { filter, ..found }
        };
        let routes = filters.into_iter().map(route).collect();
        Some(FoundRoutes { routes, next })
    }

    /// Number of filters that are not keyed. Their routes are in the meta group, which every node
    /// holds.
    pub fn plain_filters(&self) -> usize {
        self.meta.read(MetaState::routed_filters)
    }

    /// Number of keyed filters whose routes this node holds.
    pub fn keyed_filters(&self) -> usize {
        self.tables.iter().map(|table| table.read().len()).sum()
    }
}
