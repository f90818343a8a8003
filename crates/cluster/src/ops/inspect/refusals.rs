//! Recent refusals of all nodes: their kinds, and the search in them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use cluster_proto::inspect::Question;
use cluster_proto::{Inspected, Refusal, RefusalQuery};

use crate::Cluster;

/// The category of a refusal. Operators filter by it, and nodes keep a separate list for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "`description` explains each variant")]
pub enum RefusalKind {
    Login,
    Ban,
    Rule,
    Tls,
    Plaintext,
    WebSocket,
    Proxy,
    Protocol,
    Oversized,
    Limit,
    Timeout,
    Takeover,
    Unavailable,
    Operator,
}

impl RefusalKind {
    /// All kinds, in the order of the variants.
    pub const ALL: [Self; 14] = [
        Self::Login,
        Self::Ban,
        Self::Rule,
        Self::Tls,
        Self::Plaintext,
        Self::WebSocket,
        Self::Proxy,
        Self::Protocol,
        Self::Oversized,
        Self::Limit,
        Self::Timeout,
        Self::Takeover,
        Self::Unavailable,
        Self::Operator,
    ];

    /// The name in the API and between nodes.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::Ban => "ban",
            Self::Rule => "rule",
            Self::Tls => "tls",
            Self::Plaintext => "plaintext",
            Self::WebSocket => "websocket",
            Self::Proxy => "proxy",
            Self::Protocol => "protocol",
            Self::Oversized => "oversized",
            Self::Limit => "limit",
            Self::Timeout => "timeout",
            Self::Takeover => "takeover",
            Self::Unavailable => "unavailable",
            Self::Operator => "operator",
        }
    }

    /// A short explanation for operators.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Login => "missing, wrong, expired or revoked credentials",
            Self::Ban => "a banned client id, user or address",
            Self::Rule => "denied by access rules, or a reserved topic",
            Self::Tls => "a failed TLS handshake, or TLS on a port without it",
            Self::Plaintext => "plain text on a TLS port",
            Self::WebSocket => "a wrong WebSocket path, subprotocol, origin or port",
            Self::Proxy => "a missing, invalid or untrusted PROXY protocol header",
            Self::Protocol => "invalid MQTT, or a feature that is switched off",
            Self::Oversized => "a packet that is too large",
            Self::Limit => "a limit or quota that is reached",
            Self::Timeout => "a handshake or keep alive that timed out",
            Self::Takeover => "another connection with the same client id",
            Self::Unavailable => "a node without quorum, memory or disk space",
            Self::Operator => "a drain, a rebalance or a disconnect by an operator",
        }
    }

    /// Classifies a refusal from a node of an older version, which reports no kinds.
    fn infer(refusal: &Refusal) -> Self {
        match refusal.reason_code {
            _ if refusal.action != "connect" => Self::Rule,
            None if refusal.reason.contains("did not use TLS") => Self::Plaintext,
            None if refusal.reason.contains("allowed_origins") => Self::WebSocket,
            None => Self::Tls,
            Some(0x85..=0x87 | 0x8C | 0x9F) => Self::Login,
            Some(0x80 | 0x88 | 0x89) => Self::Unavailable,
            Some(0x95) => Self::Oversized,
            Some(0x97) => Self::Limit,
            Some(0x9C) => Self::Operator,
            Some(_) => Self::Protocol,
        }
    }
}

/// The refusals of one node that match a query.
#[derive(Debug, Default)]
pub struct RefusalPage {
    /// The refusals, newest first.
    pub items: Vec<Refusal>,
    /// Occurrences by kind, regardless of the query's kind and limit.
    pub counts: BTreeMap<String, u64>,
}

impl RefusalPage {
    /// Adds the matches from a list that has its newest entry first.
    pub fn search<'a>(&mut self, query: &RefusalQuery, list: impl IntoIterator<Item = &'a Refusal>) {
        let is = |wanted: &Option<String>, value: &str| wanted.as_ref().is_none_or(|wanted| wanted == value);
        let matches = list.into_iter().filter(|one| {
            is(&query.client, &one.client)
                && is(&query.user, &one.user)
                && is(&query.address, &one.address)
                && [&one.client, &one.user, &one.address]
                    .iter()
                    .any(|text| text.contains(&query.part))
        });
        let (limit, before) = (
            usize::try_from(query.limit).unwrap_or(usize::MAX),
            self.items.len(),
        );
        for one in matches {
            *self.counts.entry(one.kind.clone()).or_default() += one.count;
            if is(&query.kind, &one.kind) && self.items.len() - before < limit {
                self.items.push(one.clone());
            }
        }
    }

    /// Sorts the matches of several lists, and applies the query's limit.
    pub fn keep_newest(&mut self, query: &RefusalQuery) {
        self.items.sort_by_key(|one| Reverse(one.at_ms));
        self.items
            .truncate(usize::try_from(query.limit).unwrap_or(usize::MAX));
    }
}

/// The refusals of all nodes that match a query.
#[derive(Debug, Default)]
pub struct ClusterRefusals {
    /// The refusals with their nodes, newest first.
    pub items: Vec<(u64, Refusal)>,
    /// Occurrences by kind, regardless of the query's kind and limit.
    pub counts: BTreeMap<String, u64>,
    /// Nodes that did not answer.
    pub silent: Vec<u64>,
}

impl Cluster {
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
    async fn refusal_page(&self, node: u64, query: &RefusalQuery, answer: Inspected) -> Option<RefusalPage> {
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
            one.kind = RefusalKind::infer(one).as_str().to_owned();
        }
        let mut page = RefusalPage::default();
        page.search(query, &all);
        Some(page)
    }
}
