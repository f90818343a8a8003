//! Looks up *routes*, which say where the subscribers of a filter are. Any holder can answer, so a
//! shard without a leader does not matter.
//!
//! Filters that fit a pattern, as `devices/17/command` fits `devices/{key}/command`, are *keyed*:
//! each hashes to a shard, and only that shard's nodes *hold* its routes. A publisher's node asks
//! them in turn until one has an exact answer. A holder that still fills its table may name too
//! many destinations, but never too few.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_proto::found_route::Certainty;
use cluster_proto::{FindRoutes, FoundRoute, FoundRoutes, ListRoutes, NodeId, ShardId};
use futures_util::future::join_all;
use metrics::counter;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use transport::Peers;

use super::{CHANGES_MAX, Routes};
use crate::base::{Ask, NodeQueues};

/// Time after which the next holder is asked. It doubles each time that none has answered.
const PATIENCE_MIN: Duration = Duration::from_millis(250);
const PATIENCE_MAX: Duration = Duration::from_secs(2);
/// Time limit for a look-up. Longer than it takes to declare a silent node down.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A holder that has not answered is asked last for this long.
const SILENT_PERIOD: Duration = Duration::from_secs(5);

/// Filters for one holder. Dropping it tells the caller that there is no answer.
struct Question {
    filters: Vec<String>,
    patience: Duration,
    answer: oneshot::Sender<Vec<FoundRoute>>,
}

/// The questions of all publishers. A holder gets one call at a time, with a batch of questions.
#[derive(Default)]
pub(super) struct Lookups {
    waiting: NodeQueues<Question>,
    /// When holders last failed to answer.
    silent: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Lookups {
    async fn send(self: Arc<Self>, peers: Peers, holder: NodeId) {
        let size = |question: &Question| question.filters.len();
        while let Some(questions) = self.waiting.take(holder, CHANGES_MAX, size) {
            let filters = questions
                .iter()
                .flat_map(|question| question.filters.clone())
                .collect();
            let patience = questions.iter().map(|question| question.patience).max();
            let within = patience.unwrap_or(PATIENCE_MIN);
            let Ok(found) = peers.ask_within(holder, FindRoutes { filters }, within).await else {
                self.silent.lock().insert(holder, Instant::now());
                return self.waiting.abandon(holder);
            };
            let mut routes = found.routes.into_iter();
            for Question { filters, answer, .. } in questions {
                // The publisher may be gone.
                let _ = answer.send(routes.by_ref().take(filters.len()).collect());
            }
        }
    }
}

impl Routes {
    /// The routes of keyed filters. Filters without an answer in time are left out.
    pub(super) async fn find(&self, mut open: BTreeSet<String>) -> BTreeMap<String, FoundRoute> {
        let begun = Instant::now();
        let count = open.len();
        let mut found = BTreeMap::new();
        let mut patience = PATIENCE_MIN;
        loop {
            self.ask_in_turn(&mut open, patience, &mut found).await;
            // An answer with too many shards is accepted if no holder has an exact one.
            open.retain(|filter| {
                !found.contains_key(filter) && !self.holders_in_turn(self.shard_of_filter(filter)).is_empty()
            });
            if open.is_empty() || begun.elapsed() > LOOKUP_TIMEOUT || !self.local.lease.outlast_pause().await
            {
                break;
            }
            patience = PATIENCE_MAX.min(2 * patience);
            sleep(RETRY_DELAY).await;
        }
        counter!("flotilla_route_lookups_total").increment(count as u64);
        if found.len() < count {
            counter!("flotilla_route_lookups_failed_total").increment((count - found.len()) as u64);
        }
        found
    }

    /// Asks one holder of each filter after the other. A filter with an exact answer leaves `open`.
    async fn ask_in_turn(
        &self,
        open: &mut BTreeSet<String>,
        patience: Duration,
        found: &mut BTreeMap<String, FoundRoute>,
    ) {
        let mut turns: BTreeMap<ShardId, Vec<NodeId>> = BTreeMap::new();
        for turn in 0.. {
            let mut by_holder: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
            for filter in open.iter() {
                let shard = self.shard_of_filter(filter);
                let holders = turns.entry(shard).or_insert_with(|| self.holders_in_turn(shard));
                if let Some(holder) = holders.get(turn) {
                    by_holder.entry(*holder).or_default().push(filter.clone());
                }
            }
            if by_holder.is_empty() {
                return;
            }
            let mut asking = Vec::new();
            for (holder, filters) in &by_holder {
                for part in filters.chunks(CHANGES_MAX) {
                    asking
                        .push(async move { part.iter().zip(self.ask_holder(*holder, part, patience).await) });
                }
            }
            for (filter, route) in join_all(asking).await.into_iter().flatten() {
                if route.certainty() == Certainty::Exact {
                    open.remove(filter);
                }
                if route.certainty() != Certainty::Unknown {
                    found.insert(filter.clone(), route);
                }
            }
        }
    }

    /// The holders of a shard's keyed routes: this node first, and silent ones last. Nodes differ
    /// in their first choice, which spreads the load.
    fn holders_in_turn(&self, shard: ShardId) -> Vec<NodeId> {
        let holders = self.meta.read(|state| state.holders(shard.0));
        let mut holders: Vec<NodeId> = holders.into_iter().map(NodeId).collect();
        let first = (self.local.id.0 ^ u64::from(shard.0)).checked_rem(holders.len() as u64);
        holders.rotate_left(first.unwrap_or(0) as usize);
        let mut silent = self.lookups.silent.lock();
        silent.retain(|_, since| since.elapsed() < SILENT_PERIOD);
        holders.sort_by_key(|holder| (*holder != self.local.id, silent.contains_key(holder)));
        holders
    }

    /// A holder's answer for each filter. Empty if it does not answer.
    async fn ask_holder(&self, holder: NodeId, filters: &[String], patience: Duration) -> Vec<FoundRoute> {
        let Some(peers) = self.local.peers_for(holder) else {
            return filters.iter().map(|filter| self.find_here(filter)).collect();
        };
        let (answer, answered) = oneshot::channel();
        let question = Question {
            filters: filters.to_vec(),
            patience,
            answer,
        };
        if self.lookups.waiting.add(holder, question) {
            tokio::spawn(self.lookups.clone().send(peers.clone(), holder));
        }
        answered.await.unwrap_or_default()
    }

    /// A page of a shard's keyed routes, from the first holder that has all of them.
    pub(crate) async fn list(&self, list: &ListRoutes) -> Option<FoundRoutes> {
        for holder in self.holders_in_turn(ShardId::decode(list.shard)?) {
            let page = match self.local.peers_for(holder) {
                Some(peers) => peers.ask_within(holder, list.clone(), PATIENCE_MIN).await.ok(),
                None => self.list_here(list),
            };
            if page.is_some() {
                return page;
            }
        }
        None
    }
}
