//! Sessions, subscriptions and routes of the whole cluster, for operators. Lists are read in pages.
//! Each shard is read from this node's replica or from another node's. State that only one node has
//! is requested from that node.

mod authors;
mod behind;
mod commands;
mod connections;
mod counts;
mod protocol_9;
mod recent;
mod refusals;
mod replica;
mod routes;
mod share_members;
mod tenants;
mod timers;
mod tree;

use std::time::Duration;

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{
    AskNumbers, AskToMove, ClientSubscription, Inspect, Inspected, Keepers, KeepersOf, NodeId, NodeNumbers,
    QueuedFacts, SessionFacts, SessionOf, SessionQuery, ShardId, Subscription, SubscriptionQuery, WillFacts,
};
use futures_util::future::join_all;

use super::Ops;
use crate::base::{Ask, Call, NodeRoute, protocol};

pub use commands::REPEATABLE_ID_PREFIX;
pub use refusals::ClusterRefusals;

/// Time limit for an answer that has to wait for further nodes.
const SLOW_REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

/// Items from several shards.
#[derive(Clone, Debug, Default)]
pub struct ShardItems<T> {
    /// The items, sorted.
    pub items: Vec<T>,
    /// Number of shards that answered. Items of the others are missing.
    pub shards: usize,
}

/// The combined answers of several nodes.
#[derive(Clone, Debug)]
pub struct Gathered<T> {
    /// The data of the nodes that answered.
    pub found: T,
    /// The nodes whose data is missing.
    pub missing: Vec<NodeId>,
}

impl<T> Gathered<T> {
    fn map<U>(self, convert: impl FnOnce(T) -> U) -> Gathered<U> {
        Gathered {
            found: convert(self.found),
            missing: self.missing,
        }
    }
}

/// A session with its subscriptions and queue.
#[derive(Clone, Debug)]
pub struct SessionDetails {
    /// Owner, queue size and expiry.
    pub facts: SessionFacts,
    /// Subscriptions, sorted by filter.
    pub subscriptions: Vec<Subscription>,
    /// The first pending messages.
    pub queue: Vec<QueuedFacts>,
    /// The will.
    pub will: Option<WillFacts>,
}

/// Destinations of a filter's messages.
#[derive(Clone, Debug, Default)]
pub struct RouteView {
    /// Nodes with connected subscribers, possibly including this node.
    pub nodes: Vec<NodeRoute>,
    /// Shards with sessions that subscribe to the filter.
    pub shards: Vec<ShardId>,
    /// Number of members, for a shared subscription.
    pub members: usize,
    /// Number of subscribers or members that are connected to this node.
    pub connections_here: usize,
}

/// Error: no replica of a client's shard has answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ShardUnavailable(
    /// The client's shard.
    pub ShardId,
);

impl Ops {
    /// A session with its subscriptions and the start of its queue. Returns `None` if there is no
    /// such session.
    ///
    /// # Errors
    /// No replica of its shard answered.
    pub async fn session(
        &self,
        client: &str,
        queue_max: usize,
    ) -> Result<Option<SessionDetails>, ShardUnavailable> {
        let of = SessionOf {
            client: client.to_owned(),
            queue_max: queue_max as u64,
            ..SessionOf::default()
        };
        self.session_of(of).await
    }

    /// Like [`session`](Self::session), with any part of the queue.
    ///
    /// # Errors
    /// No replica of its shard answered.
    pub async fn session_of(&self, of: SessionOf) -> Result<Option<SessionDetails>, ShardUnavailable> {
        let shard = self.shards.shard_of_client(&of.client);
        let found = self.ask_shard(shard, Question::Session(of)).await;
        let found = found.ok_or(ShardUnavailable(shard))?;
        let queue = found.queue;
        let subscriptions = found.subscriptions.into_iter();
        Ok(found.sessions.into_iter().next().map(|facts| SessionDetails {
            facts,
            subscriptions: subscriptions.filter_map(|one| one.subscription).collect(),
            queue,
            will: found.will,
        }))
    }

    /// A page of all sessions.
    pub async fn sessions(&self, query: &SessionQuery) -> ShardItems<SessionFacts> {
        let next = |left: usize, last: Option<&SessionFacts>| {
            let mut query = query.clone();
            query.limit = left as u64;
            if let Some(last) = last {
                query.behind.clone_from(&last.client);
            }
            Question::Sessions(query)
        };
        let limit = query.limit as usize;
        let mut found = self.list(limit, next, |page| &mut page.sessions).await;
        found.items.sort_by(|a, b| a.client.cmp(&b.client));
        found.items.truncate(limit);
        found
    }

    /// A page of the subscriptions of persistent sessions.
    pub async fn subscriptions(&self, query: &SubscriptionQuery) -> ShardItems<ClientSubscription> {
        let next = |left: usize, last: Option<&ClientSubscription>| {
            let mut query = query.clone();
            query.limit = left as u64;
            if let Some(last) = last {
                query.behind_client.clone_from(&last.client);
                filter_of(last).clone_into(&mut query.behind_filter);
            }
            Question::Subscriptions(query)
        };
        let limit = query.limit as usize;
        let mut found = self.list(limit, next, |page| &mut page.subscriptions).await;
        found.items.sort_by(by_client_and_filter);
        found.items.truncate(limit);
        found
    }

    /// The first items of each shard, up to `limit` for each. `next` makes the question for the
    /// remaining number after the last item.
    async fn list<T>(
        &self,
        limit: usize,
        next: impl Fn(usize, Option<&T>) -> Question,
        items: impl Fn(&mut Inspected) -> &mut Vec<T>,
    ) -> ShardItems<T> {
        let lists = self.shards.slots.iter().map(async |slot| {
            let mut found = Vec::new();
            loop {
                let question = next(limit - found.len(), found.last());
                let mut page = self.ask_shard(slot.id, question).await?;
                let more = page.more && !items(&mut page).is_empty();
                found.append(items(&mut page));
                if !more || found.len() >= limit {
                    return Some(found);
                }
            }
        });
        let lists = join_all(lists).await;
        let shards = lists.iter().flatten().count();
        let items = lists.into_iter().flatten().flatten().collect();
        ShardItems { items, shards }
    }

    /// The sessions in a shard that would keep a message of this topic: their number, and the first
    /// of them. Only client ids with `prefix` count. Returns `None` if no replica answered.
    pub async fn keepers(&self, shard: ShardId, topic: &str, prefix: &str, max: usize) -> Option<Keepers> {
        let question = Question::Keepers(KeepersOf {
            topic: topic.to_owned(),
            listed_max: max as u64,
            prefix: prefix.to_owned(),
        });
        match self.ask_shard(shard, question).await?.answer? {
            Answer::Keepers(keepers) => Some(keepers),
            _ => None,
        }
    }

    /// Counters of every member. `None` for members that do not answer within a second.
    pub async fn numbers(&self) -> Vec<(NodeId, Option<NodeNumbers>)> {
        let members = self.members();
        let ask = |(node, down): (NodeId, bool)| async move {
            if node == self.local.id {
                return (node, Some(self.local.observer.numbers()));
            }
            if down {
                return (node, None);
            }
            (node, self.ask(node, AskNumbers {}).await)
        };
        join_all(members.into_iter().map(ask)).await
    }

    /// Makes a member ask some of its clients to reconnect to other nodes. Returns false if such a
    /// request is in progress, or the member did not answer.
    pub async fn ask_to_move(&self, node: NodeId, count: u64, per_second: u32) -> bool {
        if node == self.local.id {
            return self.local.observer.move_clients(count, per_second);
        }
        self.ask(node, AskToMove { count, per_second }).await.is_some()
    }

    /// Asks this node's replica of a shard, then those of other nodes, until one answers.
    async fn ask_shard(&self, shard: ShardId, question: Question) -> Option<Inspected> {
        if let Some(found) = self.answer(shard, &question).await {
            return Some(found);
        }
        for node in self.replica_nodes(shard) {
            if let Some(found) = self.inspect_peer(node, shard.into(), &question).await {
                return Some(found);
            }
        }
        None
    }

    /// The other live nodes with a replica of a shard. The presumed leader is first, since it is
    /// never behind.
    fn replica_nodes(&self, shard: ShardId) -> Vec<NodeId> {
        let Some(slot) = self.shards.slot(shard) else {
            return Vec::new();
        };
        // While a replica moves, the voters differ from the placement.
        let mut nodes = slot.others();
        let voters = self.meta.read(|state| state.voters(shard.0).cloned());
        nodes.extend(
            voters
                .iter()
                .flat_map(|voters| &voters.nodes)
                .map(|node| NodeId(*node)),
        );
        nodes.retain(|node| *node != self.local.id && self.meta.is_live(*node));
        let leader = self.reported_leader(shard).or_else(|| slot.known_leader());
        nodes.sort_unstable_by_key(|node| (Some(*node) != leader, *node));
        nodes.dedup();
        nodes
    }

    /// Asks all live members, including this node, and collects a part of each answer. A member
    /// that is down has no connections, so it is missing only from questions about the past or about
    /// its files.
    async fn ask_nodes<P: IntoIterator>(
        &self,
        question: Question,
        part: impl Fn(Inspected) -> P,
    ) -> Gathered<Vec<(NodeId, P::Item)>> {
        let needs_all = matches!(
            question,
            Question::Refusals(_)
                | Question::Story(_)
                | Question::Top(_)
                | Question::TenantsTraffic(_)
                | Question::Tokens(_)
                | Question::User(_)
        );
        // This node is not among the members before it has joined, and after it has left.
        let others = self
            .members()
            .into_iter()
            .filter(|(node, _)| *node != self.local.id);
        let (down, live): (Vec<_>, Vec<_>) = others.partition(|(_, is_down)| *is_down);
        let live = live.into_iter().map(|(node, _)| node).chain([self.local.id]);
        let asked = live.map(async |node| (node, self.ask_node(node, &question).await));
        let mut found = Vec::new();
        let mut missing = Vec::new();
        for (node, answer) in join_all(asked).await {
            match answer {
                Some(answer) => found.extend(part(answer).into_iter().map(|item| (node, item))),
                None => missing.push(node),
            }
        }
        if needs_all {
            missing.extend(down.into_iter().map(|(node, _)| node));
        }
        Gathered { found, missing }
    }

    /// Asks a node for state that only it has.
    pub(super) async fn ask_node(&self, node: NodeId, question: &Question) -> Option<Inspected> {
        if node == self.local.id {
            return self.answer(ShardId(0), question).await;
        }
        self.inspect_peer(node, 0, question).await
    }

    /// The name of a member. Empty if there is none.
    pub fn member_name(&self, node: NodeId) -> String {
        self.meta.name_of(node)
    }

    /// The number of members, including those that are down.
    pub fn member_count(&self) -> usize {
        self.meta.read(|state| state.members().count())
    }

    /// The members, and whether they are declared down.
    pub(super) fn members(&self) -> Vec<(NodeId, bool)> {
        self.meta.read(|state| {
            let members = state.members();
            members.map(|member| (member.node_id(), member.down)).collect()
        })
    }

    async fn inspect_peer(&self, node: NodeId, shard: u32, question: &Question) -> Option<Inspected> {
        let within = match question {
            Question::ChangeSubscription(_)
            | Question::Command(_)
            | Question::Timers(_)
            | Question::TenantsStored(_) => SLOW_REQUEST_TIMEOUT,
            _ => Inspect::TIMEOUT,
        };
        let peers = self.local.links.peers.as_ref()?;
        let ask = async |question| {
            let question = Some(question);
            peers
                .ask_within(node, Inspect { shard, question }, within)
                .await
                .ok()
        };
        if !self.meta.uses_protocol(protocol::OWN_QUESTIONS) {
            let found = ask(protocol_9::old_question(question)).await?;
            return Some(protocol_9::new_answer(question, found));
        }
        ask(question.clone()).await
    }

    async fn ask<C: Call>(&self, node: NodeId, request: C) -> Option<C::Answer> {
        self.local.links.peers.as_ref()?.ask(node, request).await.ok()
    }
}

fn filter_of(one: &ClientSubscription) -> &str {
    one.subscription
        .as_ref()
        .map_or("", |subscription| &subscription.filter)
}

fn by_client_and_filter(a: &ClientSubscription, b: &ClientSubscription) -> std::cmp::Ordering {
    (&a.client, filter_of(a)).cmp(&(&b.client, filter_of(b)))
}
