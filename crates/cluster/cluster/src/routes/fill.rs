//! Fills the tables of a new holder of keyed routes.
//!
//! Filters that fit a pattern, as `devices/17/command` fits `devices/{key}/command`, are *keyed*:
//! each hashes to a shard, whose nodes *hold* its routes in memory. When a node restarts or gets a
//! shard, a *tenure* as holder begins with an empty table. The node then reads the *sources*: all
//! nodes and shards that routes lead to.
//!
//! No route may be missed meanwhile, so the nodes are read first. Each applies the meta group's log
//! up to the tenure before it answers, and from then on sends its changes to the new holder. An
//! earlier route to the node is in its answer. An earlier route to a shard was committed in that
//! shard, and the shards are read afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_proto::{
    ChangeRoutes, LogIndex, NodeId, OwnRoutes, ReadOwnRoutes, ShardId, call_response, failed::Reason,
};
use cluster_state::MetaState;
use cluster_state::meta::{Pattern, RouteTarget};
use futures_util::stream::{self, StreamExt};
use tokio::time::sleep;

use super::Routes;
use super::page::page_of;
use super::shard_routes::shard_route;
use super::table::Table;
use crate::base::{Ask, Call, fault};
use crate::local::{failed, retry};

/// Time limit for a source to catch up with the holder's meta group.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a later page is asked for again, before its source is read from the start.
const RESUME_TIMEOUT: Duration = Duration::from_secs(3);
/// Sources that are read at the same time.
const READS_MAX: usize = 16;
const PAUSE: Duration = Duration::from_millis(50);
/// Filters that are checked for ended incarnations while a table is locked.
const SWEPT_PER_BATCH: usize = 1_000;

impl Routes {
    /// Keeps this node's tables in line with the placement and the members.
    pub(super) async fn run_tables(&self) {
        let mut applied = self.meta.group.machine.watch_applied();
        let mut swept = 0;
        loop {
            applied.mark_unchanged();
            self.follow_tenures();
            self.read_sources(true).await;
            self.read_sources(false).await;
            let ended = self.meta.read(ended_incarnations);
            if std::mem::replace(&mut swept, ended) != ended {
                self.sweep().await;
            }
            sleep(PAUSE).await;
            if self.tables.iter().all(|table| table.read().unread.is_empty()) {
                tokio::select! {
                    biased;
                    _ = applied.changed() => {}
                    () = self.tables_cleared.notified() => {}
                }
            }
        }
    }

    /// Empties all tables. They were not kept up to date while this node was alone.
    pub(super) fn clear_tables(&self) {
        for table in &self.tables {
            // The routes are freed without the lock.
            let _old = std::mem::take(&mut *table.write());
        }
        self.tables_cleared.notify_one();
    }

    /// Starts a new table for each shard whose tenure has changed, and stops waiting for nodes that
    /// are down.
    fn follow_tenures(&self) {
        let incarnation = self.local.identity.incarnation();
        for (shard, table) in (0..).map(ShardId).zip(&self.tables) {
            let machine = &self.meta.group.machine;
            // The routes are freed without the locks.
            let _old = machine.read_tenure(shard, incarnation, |state, tenure| {
                let tenure = if self.local.is_alone() { None } else { tenure };
                let mut table = table.write();
                if table.tenure != tenure {
                    let mut unread = tenure.map(|_| sources(state)).unwrap_or_default();
                    fault!(self.local.config.faults, holds_without_filling => unread.clear());
                    self.changes().note_all();
                    return Some(std::mem::replace(&mut *table, Table::new(tenure, unread)));
                }
                table.unread.retain(|source| match source {
                    RouteTarget::Node(node) => state.member(*node).is_some_and(|member| !member.down),
                    RouteTarget::Shard(_) => true,
                });
                None
            });
        }
    }

    /// Tries once to read each node, or each shard, that a table still lacks.
    async fn read_sources(&self, of_nodes: bool) {
        let mut wanted: BTreeMap<RouteTarget, Vec<u32>> = BTreeMap::new();
        for (shard, table) in (0..).zip(&self.tables) {
            let table = table.read();
            let is_due = |source: &&RouteTarget| match source {
                RouteTarget::Node(_) => of_nodes,
                RouteTarget::Shard(_) => !of_nodes && !table.lacks_nodes(),
            };
            for source in table.unread.iter().filter(is_due) {
                wanted.entry(*source).or_default().push(shard);
            }
        }
        if wanted.is_empty() {
            return;
        }
        let read = |(source, held_by): (RouteTarget, Vec<u32>)| async move {
            if self.read_source(source, &held_by).await.is_some() {
                for shard in held_by {
                    self.tables[shard as usize].write().unread.remove(&source);
                }
                self.changes().note_all();
            }
        };
        stream::iter(wanted).for_each_concurrent(READS_MAX, read).await;
        self.tables
            .iter()
            .for_each(|table| table.write().repeat_removals());
    }

    /// Adds all routes to a node or shard to some tables. Returns `None` if the source has not
    /// answered.
    async fn read_source(&self, source: RouteTarget, held_by: &[u32]) -> Option<()> {
        let mut read = ReadOwnRoutes {
            held_by: held_by.to_vec(),
            meta_index: self.meta.applied_index().0,
            ..ReadOwnRoutes::default()
        };
        let mut page = self.read_page(source, read.clone()).await?;
        loop {
            self.change_tables(&page.routes?);
            let Some(next) = page.next else { return Some(()) };
            read.behind = next;
            tokio::task::yield_now().await;
            page = retry(RESUME_TIMEOUT, PAUSE, || self.read_page(source, read.clone()))
                .await
                .ok()?;
        }
    }

    pub(super) async fn read_page(&self, source: RouteTarget, mut read: ReadOwnRoutes) -> Option<OwnRoutes> {
        let page_in = ReadOwnRoutes::answer_in;
        let links = &self.local.links;
        match source {
            RouteTarget::Node(node) if NodeId(node) != self.local.id => {
                links.peers.as_ref()?.ask(NodeId(node), read).await.ok()
            }
            RouteTarget::Node(_) => page_in(self.answer_read_own(read).await),
            RouteTarget::Shard(shard) => {
                let slot = self.shards.slot(ShardId(shard))?;
                read.of_shard = Some(shard.into());
                if slot.led_here().is_some() {
                    return page_in(self.answer_read_own(read).await);
                }
                links.ask_leader(&**slot, read).await.ok()
            }
        }
    }

    /// A page of the keyed routes to this node, or to a shard that it leads.
    pub(super) async fn answer_read_own(&self, read: ReadOwnRoutes) -> call_response::Body {
        if !self
            .meta
            .wait_applied(LogIndex(read.meta_index), APPLY_TIMEOUT)
            .await
        {
            return failed(Reason::Unknown, None);
        }
        let held_by: BTreeSet<u32> = read.held_by.into_iter().collect();
        let patterns = self.patterns();
        let is_wanted = |filter: &str| {
            if read.of_retiring {
                patterns.of_filter(filter).is_some_and(Pattern::is_retiring)
            } else {
                held_by.contains(&self.shard_of_filter(filter).into())
            }
        };
        let incarnation = self.local.identity.incarnation().0;
        let (changes, next) = match read.of_shard {
            None if read.of_retiring => match self.announce_retiring(&read.behind, is_wanted).await {
                Ok(next) => (Vec::new(), next),
                Err(_) => return failed(Reason::NoQuorum, None),
            },
            None => self.announcer.keyed_after(&read.behind, is_wanted),
            Some(shard) => {
                let group = match self.shards.readable_leader(shard).await {
                    Ok(group) => group,
                    Err(refusal) => return refusal,
                };
                // A node that uses a later pattern knows the holder, too.
                let patterns = self.patterns();
                group.machine.read_applied(|state, version| {
                    let filters = state
                        .announced_or_needed_after(&read.behind)
                        .map(|filter| &**filter);
                    page_of(filters, usize::MAX, |filter| {
                        (is_wanted(filter) && patterns.is_keyed(filter))
                            .then(|| shard_route(shard, filter, true, version))
                    })
                })
            }
        };
        let routes = ChangeRoutes {
            changes,
            node: self.local.id.0,
            incarnation,
        };
        call_response::Body::OwnRoutes(OwnRoutes {
            routes: Some(routes),
            next,
        })
    }

    /// Frees the routes to ended incarnations. Look-ups ignore them already.
    async fn sweep(&self) {
        for table in &self.tables {
            let mut behind = String::new();
            while let Some(last) = self
                .meta
                .read(|state| table.write().sweep(state, &behind, SWEPT_PER_BATCH))
            {
                behind = last;
                tokio::task::yield_now().await;
            }
        }
    }
}

/// The nodes and shards that a new holder reads. There are none before the first pattern: a node
/// that applies a later pattern also knows the holder, and sends it all its keyed routes.
pub(super) fn sources(state: &MetaState) -> BTreeSet<RouteTarget> {
    if state.patterns().all().is_empty() {
        return BTreeSet::new();
    }
    let live = state.members().filter(|member| !member.down);
    let nodes = live.map(|member| RouteTarget::Node(member.node));
    nodes.chain((0..state.shards()).map(RouteTarget::Shard)).collect()
}

/// A number that changes when an incarnation ends.
fn ended_incarnations(state: &MetaState) -> u64 {
    let ended = state
        .members()
        .map(|member| member.incarnation + u64::from(member.down));
    ended.fold((state.retired_count() as u64) << 48, u64::wrapping_add)
}
