//! One level of the tree of retained topics. Each shard has a part of every branch.

use std::collections::BTreeMap;

use cluster_proto::inspect::Question;
use cluster_proto::{Inspected, LevelEntry, LevelQuery};
use prost::Message;

use super::super::Ops;
use super::ShardItems;
use super::replica::PageBudget;
use crate::shard::Slot;

impl Ops {
    /// A page of the messages and branches directly below a prefix.
    pub async fn retained_level(&self, query: &LevelQuery) -> ShardItems<LevelEntry> {
        let next = |left: usize, last: Option<&LevelEntry>| {
            Question::Level(LevelQuery {
                prefix: query.prefix.clone(),
                after: last.map_or(&query.after, |last| &last.topic).clone(),
                limit: left as u64,
            })
        };
        let limit = query.limit as usize;
        let found = self.list(limit, next, |page| &mut page.level).await;
        let mut merged = BTreeMap::<String, LevelEntry>::new();
        for entry in found.items {
            let count = entry.count;
            let known = merged.entry(entry.topic.clone());
            known.and_modify(|known| known.count += count).or_insert(entry);
        }
        ShardItems {
            items: merged.into_values().take(limit).collect(),
            shards: found.shards,
        }
    }
}

/// Reads a page from this node's replica. The shard applies entries between the steps.
pub(super) async fn level(slot: &Slot, query: &LevelQuery) -> Option<Inspected> {
    let mut level = Vec::new();
    let mut position = None;
    loop {
        let machine = &slot.replica()?.machine;
        position = machine.read(|state| state.retained_level(query, position, &mut level));
        if position.is_none() {
            break;
        }
        tokio::task::yield_now().await;
    }
    let mut room = PageBudget::new(query.limit);
    level.retain(|entry| {
        let fits = !room.is_full();
        room.take(entry.encoded_len());
        fits
    });
    Some(Inspected {
        level,
        more: room.is_full(),
        ..Inspected::default()
    })
}
