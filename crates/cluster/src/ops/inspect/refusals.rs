//! Recent refusals of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster_proto::inspect::Question;
use cluster_proto::{NodeId, Refusal, RefusalQuery};

use super::super::Ops;

/// The refusals of all nodes that match a query.
#[derive(Debug, Default)]
pub struct ClusterRefusals {
    /// The refusals with their nodes, newest first.
    pub items: Vec<(NodeId, Refusal)>,
    /// Occurrences by kind, regardless of the query's kind and limit.
    pub counts: BTreeMap<String, u64>,
    /// Nodes that did not answer.
    pub silent: Vec<NodeId>,
}

impl Ops {
    /// Searches the recent refusals of all nodes.
    pub async fn refusals(&self, query: &RefusalQuery) -> ClusterRefusals {
        let (answers, silent) = self.ask_nodes(&Question::Refusals(query.clone())).await;
        let mut found = ClusterRefusals {
            silent,
            ..ClusterRefusals::default()
        };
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
        found
    }
}
