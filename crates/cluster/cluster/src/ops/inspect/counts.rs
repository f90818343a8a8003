//! Counts over all shards. This node counts in its own replicas, and asks each other node at most
//! once for the rest, unless one fails.

use std::collections::BTreeMap;

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{Amount, Counts, CountsOf, Measure, NodeId, ShardCounts, ShardId};
use futures_util::future::BoxFuture;
use futures_util::future::join_all;

use super::super::Ops;
use crate::base::sum;

/// The result of counting in several shards.
pub(in crate::ops) struct Counted {
    /// The shards that answered.
    pub(in crate::ops) shards: Vec<ShardCounts>,
    /// The sum over those shards for each measure, in the order of the question.
    amounts: Vec<Amount>,
}

impl Ops {
    /// The amounts of these measures in the whole cluster. A measure says what to count. If some
    /// shards do not answer, its amount is extrapolated from the others. An amount is `None` if
    /// none of the measure's shards has answered.
    pub fn amounts<'a>(&'a self, measures: &'a [Measure]) -> BoxFuture<'a, Vec<Option<Amount>>> {
        Box::pin(async move {
            let shards = measures
                .iter()
                .flat_map(|measure| self.shards.shards_of_measure(measure));
            let mut question = CountsOf {
                shards: shards.map(u32::from).collect(),
                measures: measures.to_vec(),
                with_backlogs: false,
            };
            question.shards.sort_unstable();
            question.shards.dedup();
            let counted = self.count(question).await;
            let totals = sum(counted.shards.iter().filter_map(|shard| shard.totals));
            let amounts = measures.iter().zip(&counted.amounts).map(|(measure, amount)| {
                let amount = if measure.is_total() {
                    measure.of_totals(&totals)
                } else {
                    *amount
                };
                let needed = self.shards.shards_of_measure(measure);
                let answered = counted
                    .shards
                    .iter()
                    .filter(|one| needed.contains(&(one.shard as u16)));
                extrapolate(amount, answered.count() as u64, needed.len() as u64)
            });
            amounts.collect()
        })
    }

    /// Counts in each of the requested shards once.
    pub(in crate::ops) async fn count(&self, question: CountsOf) -> Counted {
        let Counts { shards, amounts } = self.shards.count_here(&question);
        let mut counted = Counted { shards, amounts };
        let mut tried = Vec::new();
        loop {
            let mut by_node: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
            for shard in counted.missing(&question.shards) {
                let mut nodes = self.replica_nodes(shard).into_iter();
                if let Some(node) = nodes.find(|node| !tried.contains(&(*node, shard.into()))) {
                    by_node.entry(node).or_default().push(shard.into());
                    tried.push((node, u32::from(shard)));
                }
            }
            if by_node.is_empty() {
                return counted;
            }
            let asked = by_node.into_iter().map(async |(node, shards)| {
                let question = Question::Counts(CountsOf {
                    shards,
                    ..question.clone()
                });
                match self.ask_node(node, &question).await?.answer? {
                    Answer::Counts(counts) => Some(counts),
                    _ => None,
                }
            });
            for counts in join_all(asked).await.into_iter().flatten() {
                counted.add(counts);
            }
        }
    }
}

impl Counted {
    fn missing<'a>(&'a self, wanted: &'a [u32]) -> impl Iterator<Item = ShardId> + 'a {
        let is_missing = |shard: &u32| self.shards.iter().all(|known| known.shard != *shard);
        let missing = wanted.iter().copied().filter(is_missing);
        missing.filter_map(ShardId::decode)
    }

    fn add(&mut self, counts: Counts) {
        self.shards.extend(counts.shards);
        for (sum, more) in self.amounts.iter_mut().zip(counts.amounts) {
            *sum = *sum + more;
        }
    }
}

/// Scales the amount in `answered` shards to `needed` shards.
fn extrapolate(amount: Amount, answered: u64, needed: u64) -> Option<Amount> {
    Some(Amount {
        count: amount.count.saturating_mul(needed).checked_div(answered)?,
        bytes: amount.bytes.saturating_mul(needed).checked_div(answered)?,
    })
}
