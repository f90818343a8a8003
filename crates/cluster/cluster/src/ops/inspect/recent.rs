//! Collects what nodes remember of the recent past: a client's connections, and the largest
//! traffic. None of it is replicated.

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{NodeId, Story, StoryOf, Top, TopQuery};

use super::super::Ops;
use super::Gathered;

impl Ops {
    /// Each node's part of a client's story.
    pub async fn stories(&self, client: &str) -> Gathered<Vec<(NodeId, Story)>> {
        let client = client.to_owned();
        let question = Question::Story(StoryOf { client });
        self.ask_nodes(question, |found| match found.answer? {
            Answer::Story(story) => Some(story),
            _ => None,
        })
        .await
    }

    /// Each node's largest traffic.
    pub async fn tops(&self, minutes: u32) -> Gathered<Vec<(NodeId, Top)>> {
        let question = Question::Top(TopQuery { minutes });
        self.ask_nodes(question, |found| match found.answer? {
            Answer::Top(top) => Some(top),
            _ => None,
        })
        .await
    }
}
