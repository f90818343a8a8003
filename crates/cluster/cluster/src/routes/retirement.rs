//! The meta group's leader removes patterns that few filters fit, because each costs look-ups. A
//! *pattern* is a common form of filters, such as that of `devices/17/command`. Their routes are
//! *keyed*: they are on a few *holder* nodes, instead of in the meta group on every node.
//!
//! A pattern first retires: new routes of its filters go to the holders and to the meta group. The
//! leader then has the existing ones copied there, from the nodes first and the shards afterwards.
//! A node that has answered knows of the retirement, and its earlier routes to shards are committed
//! in those shards. The leader removes the pattern when all nodes have these routes.

use std::collections::HashMap;
use std::time::Duration;

use cluster_proto::meta_command::Command;
use cluster_proto::{ListRoutes, ReadOwnRoutes, RoutePattern};
use cluster_state::meta::{FILTERS_MIN, Pattern, RouteTarget};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::info;

use super::fill::sources;
use super::{CHANGES_MAX, Routes};
use crate::meta::META_TIMEOUT;
use crate::time::next_tick;

/// A pattern with fewer filters is unused. This is far below the number that creates a pattern, so
/// that a small fleet's pattern does not come and go.
const USED_FILTERS_MIN: usize = FILTERS_MIN / 4;
/// Time for which a pattern has to be unused. A fleet with clean sessions may be reconnecting.
const UNUSED_FOR: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

impl Routes {
    /// Removes unused patterns while this node leads the meta group.
    pub(super) async fn run_retirement(&self) {
        let mut unused_since = HashMap::new();
        loop {
            sleep_until(next_tick(CHECK_INTERVAL)).await;
            let before = std::mem::take(&mut unused_since);
            if self.meta.group.leads() && !self.local.is_alone() {
                unused_since = self.retire_unused(&before).await;
                // The next pass tries again.
                let _ = self.remove_retiring().await;
            }
        }
    }

    /// Retires the patterns that have been unused for long. Returns since when each is unused.
    async fn retire_unused(&self, before: &HashMap<RoutePattern, Instant>) -> HashMap<RoutePattern, Instant> {
        let mut unused_since = HashMap::new();
        for pattern in self.patterns().all() {
            if pattern.is_retiring() || self.may_be_used(pattern).await {
                continue;
            }
            let since = before
                .get(&pattern.encode())
                .copied()
                .unwrap_or_else(Instant::now);
            let retire = Command::RetirePattern(pattern.encode());
            if since.elapsed() < UNUSED_FOR || self.meta.propose(retire, META_TIMEOUT).await.is_err() {
                unused_since.insert(pattern.encode(), since);
            }
        }
        unused_since
    }

    /// Returns true if this is the closest pattern of at least `USED_FILTERS_MIN` filters, or if
    /// the holders of a shard do not answer.
    async fn may_be_used(&self, pattern: &Pattern) -> bool {
        let prefix = pattern.prefix();
        let mut count = 0;
        for shard in 0..self.tables.len() as u32 {
            let mut next = Some(prefix.clone());
            while let Some(behind) = next.take_if(|behind| behind.starts_with(&prefix)) {
                let list = ListRoutes {
                    shard,
                    behind,
                    limit: USED_FILTERS_MIN as u32,
                    pattern: Some(pattern.encode()),
                    ..ListRoutes::default()
                };
                let Some(page) = self.list(&list).await else {
                    return true;
                };
                count += page.routes.len();
                if count >= USED_FILTERS_MIN {
                    return true;
                }
                next = page.next;
                tokio::task::yield_now().await;
            }
        }
        false
    }

    /// Removes the retiring patterns. Returns `None` if a node or shard has not answered.
    async fn remove_retiring(&self) -> Option<()> {
        let mut retiring = self.patterns().all().to_vec();
        retiring.retain(Pattern::is_retiring);
        if retiring.is_empty() {
            return Some(());
        }
        let term = self.meta.group.term();
        for source in self.meta.read(sources) {
            self.copy_to_meta(source).await?;
        }
        let copied = self.meta.applied_index();
        self.barrier
            .wait(&self.meta, &self.local.links, copied)
            .await
            .ok()?;
        for pattern in retiring {
            // Only the leader has applied all that the sources have committed.
            if !self.meta.group.leads() || self.meta.group.term() != term {
                return None;
            }
            let remove = Command::RemovePattern(pattern.encode());
            self.meta.propose(remove, Duration::ZERO).await.ok()?;
            info!(pattern = ?pattern.to_string(), "route pattern removed: few filters have this form");
        }
        Some(())
    }

    /// Adds the routes of retiring patterns to the meta group, as far as they lead to a source.
    async fn copy_to_meta(&self, source: RouteTarget) -> Option<()> {
        let mut next = Some(String::new());
        while let Some(behind) = next {
            let read = ReadOwnRoutes {
                behind,
                meta_index: self.meta.applied_index().0,
                of_retiring: true,
                ..ReadOwnRoutes::default()
            };
            let page = self.read_page(source, read).await?;
            for changes in page.routes?.changes.chunks(CHANGES_MAX) {
                self.change_routes(changes.to_vec()).await.ok()?;
            }
            next = page.next;
            tokio::task::yield_now().await;
        }
        Some(())
    }

    /// Commits a page of the keyed routes to this node in the meta group. Returns the filter after
    /// which the next page starts.
    pub(super) async fn announce_retiring(
        &self,
        behind: &str,
        is_retiring: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, Elapsed> {
        // A batch that is under way may still go by the earlier patterns.
        timeout(META_TIMEOUT, self.announcer.check_again(Vec::new())).await?;
        let (routes, next) = self.announcer.keyed_after(behind, is_retiring);
        let filters = routes.into_iter().map(|route| route.filter).collect();
        timeout(META_TIMEOUT, self.announcer.check_again(filters)).await?;
        Ok(next)
    }
}
