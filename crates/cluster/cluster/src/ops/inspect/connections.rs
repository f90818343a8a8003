//! Operators' requests about live connections. A client's address and the subscriptions of a
//! non-persistent session are not replicated, so the client's node is asked. There, the broker (the
//! *observer*) answers.

use std::collections::{BTreeSet, HashMap};

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{
    AskConnection, ChangeSubscription, ClientIds, ClientSubscription, ClientsAt, ConnectionFacts,
    ForgetAnswers, NodeId, PollTrace, SessionFacts, SubscriptionQuery, TracedEvents,
};
use futures_util::future::join_all;

use super::super::Ops;
use super::{Gathered, SLOW_REQUEST_TIMEOUT, by_client_and_filter, filter_of};
use crate::base::ConnectionSummary;

impl Ops {
    /// A page of the subscriptions of clients whose sessions are not persistent, with their
    /// nodes.
    pub async fn connected_subscriptions(
        &self,
        query: &SubscriptionQuery,
    ) -> Gathered<Vec<(NodeId, ClientSubscription)>> {
        let question = Question::Connected(query.clone());
        let mut all = self.ask_nodes(question, |answer| answer.subscriptions).await;
        let found = &mut all.found;
        found.sort_by(|(_, a), (_, b)| by_client_and_filter(a, b));
        // During a takeover, two nodes may report the same client.
        found.dedup_by(|(_, a), (_, b)| a.client == b.client && filter_of(a) == filter_of(b));
        found.truncate(query.limit as usize);
        all
    }

    /// Tells for each topic whether a node has a subscriber that takes its messages without a shard.
    /// The list is empty if the node does not answer.
    pub async fn takers_on(&self, node: NodeId, topics: Vec<String>) -> Vec<bool> {
        if !self.meta.uses_protocol(cluster_state::protocol::KEPT_MESSAGES) {
            return vec![true; topics.len()];
        }
        let question = Question::Takers(cluster_proto::TakersOf { topics });
        let found = self.ask_node(node, &question).await;
        found.map(|found| found.has_takers).unwrap_or_default()
    }

    /// Whether all members say that they do not have a user. One node cannot tell: its password file
    /// or its copy of the cluster's users may be behind.
    pub async fn lacks_user_everywhere(&self, name: &str) -> bool {
        if !self.meta.uses_protocol(cluster_state::protocol::REUSED_NAMES) {
            return false;
        }
        let name = name.to_owned();
        let question = Question::User(cluster_proto::UserOf { name });
        let all = self.ask_nodes(question, |found| [found.answer]).await;
        let mut answers = all.found.iter();
        all.missing.is_empty() && answers.all(|(_, answer)| matches!(answer, Some(Answer::HasUser(false))))
    }

    /// A page of the clients that are connected from a range of IP addresses.
    pub async fn clients_at(&self, query: ClientsAt) -> Gathered<Vec<String>> {
        let limit = query.limit as usize;
        let all = self
            .ask_nodes(Question::ClientsAt(query), |answer| answer.clients)
            .await;
        all.map(|found| {
            let clients: BTreeSet<String> = found.into_iter().map(|(_, client)| client).collect();
            clients.into_iter().take(limit).collect()
        })
    }

    /// Fetches the new events of a trace (an operator's live capture) from all other live members.
    /// The events are `None` for a node that did not answer or run the trace.
    pub async fn poll_trace(&self, poll: &PollTrace) -> Vec<(NodeId, Option<TracedEvents>)> {
        let question = Question::Trace(poll.clone());
        let asked = self.meta.live_members().into_iter().map(async |node| {
            let found = self.ask_node(node, &question).await;
            match found.and_then(|found| found.answer) {
                Some(Answer::Trace(events)) => (node, Some(events)),
                _ => (node, None),
            }
        });
        join_all(asked).await
    }

    /// Subscribes or unsubscribes for a connected client. Returns the MQTT reason code, if the
    /// outcome is known.
    pub async fn change_subscription(&self, node: NodeId, change: ChangeSubscription) -> Option<u32> {
        let question = Question::ChangeSubscription(change);
        match self.ask_node(node, &question).await?.answer? {
            Answer::ReasonCode(code) => Some(code),
            _ => None,
        }
    }

    pub(super) async fn change_subscription_here(&self, change: &ChangeSubscription) -> Option<u32> {
        let done = self.local.observer.change_subscription(change)?;
        tokio::time::timeout(SLOW_REQUEST_TIMEOUT, done).await.ok()?.ok()
    }

    /// Clears the cached decisions of the HTTP login service on all nodes. Returns the nodes that
    /// did not answer.
    pub async fn forget_answers(&self) -> Vec<NodeId> {
        let question = Question::ForgetAnswers(ForgetAnswers {});
        self.ask_nodes(question, Some).await.missing
    }

    /// Details of a client's connection. Returns `None` if the node did not answer, or the client
    /// is not connected there.
    pub async fn connection(&self, node: NodeId, client: &str) -> Option<ConnectionFacts> {
        let mut facts = if node == self.local.id {
            self.observed_connection(client.to_owned()).await
        } else {
            let client = client.to_owned();
            self.ask(node, AskConnection { client }).await?
        };
        if !facts.connected {
            return None;
        }
        facts.subscriptions.sort_by(|a, b| a.filter.cmp(&b.filter));
        Some(facts)
    }

    /// The connections of these sessions, by client id.
    pub async fn summaries(&self, sessions: &[SessionFacts]) -> Gathered<HashMap<String, ConnectionSummary>> {
        let asked = clients_by_node(sessions)
            .into_iter()
            .map(async |(node, clients)| self.summaries_at(node, clients).await.ok_or(node));
        let mut found = HashMap::new();
        let mut missing = Vec::new();
        for answer in join_all(asked).await {
            match answer {
                Ok(summaries) => found.extend(summaries),
                Err(node) => missing.push(node),
            }
        }
        Gathered { found, missing }
    }

    async fn summaries_at(
        &self,
        node: NodeId,
        clients: Vec<String>,
    ) -> Option<Vec<(String, ConnectionSummary)>> {
        let question = Question::Addresses(ClientIds {
            clients: clients.clone(),
        });
        let answer = self.ask_node(node, &question).await?;
        let summaries = answer.addresses.into_iter().zip(answer.subscription_counts);
        let summaries = summaries.map(|(address, subscriptions)| ConnectionSummary {
            address,
            subscriptions,
        });
        let found = clients.into_iter().zip(summaries);
        Some(found.filter(|(_, summary)| !summary.address.is_empty()).collect())
    }
}

/// The client ids of the connected ones among these sessions, by the node of their connection.
pub(super) fn clients_by_node(sessions: &[SessionFacts]) -> HashMap<NodeId, Vec<String>> {
    let mut by_node: HashMap<NodeId, Vec<String>> = HashMap::new();
    for session in sessions.iter().filter(|session| session.connected) {
        let node = session.owner.unwrap_or_default().node_id();
        by_node.entry(node).or_default().push(session.client.clone());
    }
    by_node
}
