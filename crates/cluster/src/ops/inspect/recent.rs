//! Collects what nodes remember of the recent past: a client's connections, and the largest
//! traffic. None of it is replicated.

use cluster_proto::inspect::Question;
use cluster_proto::{Inspected, NodeId, Story, StoryOf, Top, TopQuery};

use super::super::Ops;

impl Ops {
    /// Each node's part of a client's story. Also returns the members without an answer.
    pub async fn stories(&self, client: &str) -> (Vec<(NodeId, Story)>, Vec<NodeId>) {
        let client = client.to_owned();
        self.collect_recent(Question::Story(StoryOf { client }), |answer| answer.story)
            .await
    }

    /// Each node's largest traffic. Also returns the members without an answer.
    pub async fn tops(&self, minutes: u32) -> (Vec<(NodeId, Top)>, Vec<NodeId>) {
        self.collect_recent(Question::Top(TopQuery { minutes }), |answer| answer.top)
            .await
    }

    /// Like `ask_nodes`, but the members that are down also count as missing.
    pub(super) async fn ask_all_members(
        &self,
        question: &Question,
    ) -> (Vec<(NodeId, Inspected)>, Vec<NodeId>) {
        let (answers, mut missing) = self.ask_nodes(question).await;
        let down = self.members().into_iter().filter(|(_, is_down)| *is_down);
        missing.extend(down.map(|(node, _)| node).filter(|node| *node != self.local.id));
        (answers, missing)
    }

    async fn collect_recent<T>(
        &self,
        question: Question,
        part: impl Fn(Inspected) -> Option<Box<T>>,
    ) -> (Vec<(NodeId, T)>, Vec<NodeId>) {
        let (answers, missing) = self.ask_all_members(&question).await;
        let parts = answers
            .into_iter()
            .filter_map(|(node, answer)| Some((node, *part(answer)?)));
        (parts.collect(), missing)
    }
}
