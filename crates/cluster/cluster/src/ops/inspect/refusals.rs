//! Collects from all nodes the clients and messages that they have recently refused or dropped.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::inspect::Question;
use cluster_proto::{NodeId, Refusal, RefusalQuery};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::super::Ops;
use super::Gathered;
use crate::base::times::PROMPT_CALL;

/// Maximum number of groups whose drops are listed with one client.
const GROUPS_MAX: usize = 32;

/// The refusals of all nodes that match a query.
#[derive(Debug, Default)]
pub struct ClusterRefusals {
    /// The refusals with their nodes, newest first.
    pub items: Vec<(NodeId, Refusal)>,
    /// Occurrences by kind, regardless of the query's kind and limit.
    pub counts: BTreeMap<String, u64>,
}

impl Ops {
    /// Searches the recent refusals of all nodes. A search for one client includes the messages
    /// that its shared subscriptions (groups) have dropped.
    pub async fn refusals(&self, query: &RefusalQuery) -> Gathered<ClusterRefusals> {
        let mut questions = vec![Question::Refusals(query.clone())];
        if let Some(client) = &query.client {
            // The client's own refusals are needed even if its shard is unavailable.
            let groups = timeout(2 * PROMPT_CALL, self.groups_of_client(client)).await;
            for group in groups.unwrap_or_default().into_iter().take(GROUPS_MAX) {
                questions.push(Question::Refusals(RefusalQuery {
                    client: Some(group),
                    ..query.clone()
                }));
            }
        }
        let mut answers = Vec::new();
        let mut missing = Vec::new();
        for gathered in join_all(questions.into_iter().map(|one| self.ask_nodes(one, Some))).await {
            answers.extend(gathered.found);
            missing.extend(gathered.missing);
        }
        missing.sort_unstable();
        missing.dedup();
        let mut found = ClusterRefusals::default();
        for (node, answer) in answers {
            found
                .items
                .extend(answer.refusals.into_iter().map(|one| (node, one)));
            for counted in answer.refusal_counts {
                *found.counts.entry(counted.kind).or_default() += counted.count;
            }
        }
        found.items.sort_by_key(|(_, one)| Reverse(one.at_ms));
        found.items.truncate(query.limit as usize);
        Gathered { found, missing }
    }

    /// The shared subscriptions of a client's session and connection.
    async fn groups_of_client(&self, client: &str) -> BTreeSet<String> {
        let Ok(Some(session)) = self.session(client, 0).await else {
            return BTreeSet::new();
        };
        let mut subscriptions = session.subscriptions;
        if session.facts.connected
            && let Some(owner) = session.facts.owner
            && let Some(connection) = self.connection(owner.node_id(), client).await
        {
            subscriptions.extend(connection.subscriptions);
        }
        let filters = subscriptions.into_iter().map(|one| one.filter);
        filters.filter(|filter| filter.starts_with("$share/")).collect()
    }
}
