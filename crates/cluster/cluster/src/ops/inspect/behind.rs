//! Rankings of the clients that are furthest behind in receiving their messages.

use std::cmp::Reverse;

use cluster_proto::inspect::Question;
use cluster_proto::{NodeId, Ranking, SessionFacts, SlowSubscriber};
use futures_util::future::join_all;

use super::super::Ops;
use super::{Gathered, ShardItems};

impl Ops {
    /// The sessions with the most queued messages, the longest queue first. Covers only the shards
    /// that answered, and counts them.
    pub async fn longest_queues(&self, limit: usize) -> ShardItems<SessionFacts> {
        let question = Question::LongestQueues(Ranking { limit: limit as u64 });
        let asked = self.shards.slots.iter();
        let answers = join_all(asked.map(|slot| self.ask_shard(slot.id, question.clone()))).await;
        let shards = answers.iter().flatten().count();
        let mut items: Vec<_> = answers
            .into_iter()
            .flatten()
            .flat_map(|one| one.sessions)
            .collect();
        items.sort_by(|a, b| (b.queued_messages, &a.client).cmp(&(a.queued_messages, &b.client)));
        items.truncate(limit);
        ShardItems { items, shards }
    }

    /// The connections for which the most outgoing bytes wait, the largest backlog first.
    pub async fn slowest(&self, limit: usize) -> Gathered<Vec<(NodeId, SlowSubscriber)>> {
        let question = Question::Slowest(Ranking { limit: limit as u64 });
        let mut all = self.ask_nodes(question, |answer| answer.slowest).await;
        all.found.sort_by_key(|(_, one)| Reverse(one.waiting_bytes));
        all.found.truncate(limit);
        all
    }
}
