//! Recent refusals of all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster_proto::inspect::Question;
use cluster_proto::{Inspected, NodeId, Refusal, RefusalKind, RefusalQuery};

use super::super::Ops;
use crate::base::RefusalPage;

/// Classifies a refusal from a node of an older version, which reports no kinds.
fn infer_kind(refusal: &Refusal) -> RefusalKind {
    match refusal.reason_code {
        _ if refusal.action != "connect" => RefusalKind::Rule,
        None if refusal.reason.contains("did not use TLS") => RefusalKind::Plaintext,
        None if refusal.reason.contains("allowed_origins") => RefusalKind::WebSocket,
        None => RefusalKind::Tls,
        Some(0x85..=0x87 | 0x8C | 0x9F) => RefusalKind::Login,
        Some(0x80 | 0x88 | 0x89) => RefusalKind::Unavailable,
        Some(0x95) => RefusalKind::Oversized,
        Some(0x97) => RefusalKind::Limit,
        Some(0x9C) => RefusalKind::Operator,
        Some(_) => RefusalKind::Protocol,
    }
}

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
            let Some(page) = self.refusal_page(node, query, answer).await else {
                found.silent.push(node);
                continue;
            };
            found.items.extend(page.items.into_iter().map(|one| (node, one)));
            for (kind, count) in page.counts {
                *found.counts.entry(kind).or_default() += count;
            }
        }
        found.items.sort_by_key(|(_, one)| Reverse(one.at_ms));
        found.items.truncate(query.limit as usize);
        found
    }

    /// Reads a node's answer. A node of an older version cannot search, so all of its refusals are
    /// fetched: 1,000 at the most.
    async fn refusal_page(
        &self,
        node: NodeId,
        query: &RefusalQuery,
        answer: Inspected,
    ) -> Option<RefusalPage> {
        if answer.detailed {
            let counts = answer.refusal_counts.into_iter();
            return Some(RefusalPage {
                items: answer.refusals,
                counts: counts.map(|one| (one.kind, one.count)).collect(),
            });
        }
        let everything = Question::Refusals(RefusalQuery {
            limit: u64::MAX,
            ..query.clone()
        });
        let mut all = self.ask_node(node, &everything).await?.refusals;
        for one in &mut all {
            one.kind = infer_kind(one).as_str().to_owned();
        }
        let mut page = RefusalPage::default();
        page.search(query, &all);
        Some(page)
    }
}
