//! Reads of retained messages by filter.

use cluster_proto::{Publication, ReadRetained, Retained, ShardId, call_request, call_response};
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::Shards;
use super::reads::{PAUSE, READ, READ_TIMEOUT};
use super::slot::Slot;
use crate::base::ProposeError;
use crate::local::retry;
use crate::time::Clock;

/// Number of retained messages read before other tasks may run.
const SLICE: usize = 1000;
/// Bytes of retained messages in one answer.
const PAGE_BYTES: usize = 2 << 20;

impl Shards {
    /// The current retained messages that match a filter.
    ///
    /// # Errors
    /// A shard that may keep some of them has no leader with a quorum.
    pub async fn retained(&self, filter: &str, limit: usize) -> Result<Vec<Publication>, ProposeError> {
        let shards = self.shards_of_filter(filter);
        let mut found = self.read_all_retained(shards, filter, "", limit).await?;
        found.truncate(limit);
        Ok(found)
    }

    /// A page of retained messages in the order of their topics, starting after the topic `behind`.
    ///
    /// # Errors
    /// The same as for `retained`.
    pub async fn retained_page(
        &self,
        filter: &str,
        behind: &str,
        limit: usize,
    ) -> Result<Vec<Publication>, ProposeError> {
        let shards = self.shards_of_filter(filter);
        let mut found = self.read_all_retained(shards, filter, behind, limit).await?;
        found.sort_by(|a, b| a.topic.cmp(&b.topic));
        found.truncate(limit);
        Ok(found)
    }

    /// Visits matching retained messages in this node's replicas. Complete only on a node that is
    /// alone.
    pub fn retained_local(&self, filter: &str, limit: usize, visit: &mut dyn FnMut(&Publication)) {
        let now_ms = self.local.clock.now_ms();
        let mut left = limit;
        for shard in self.shards_of_filter(filter) {
            if let Some(replica) = self.slot(shard).and_then(|slot| slot.replica()) {
                replica.machine.retained(filter, now_ms, &mut left, visit);
            }
        }
    }

    fn shards_of_filter(&self, filter: &str) -> Vec<ShardId> {
        match filter.contains(['+', '#']) {
            true => (0..self.count()).map(ShardId).collect(),
            false => vec![self.shard_of_topic(filter)],
        }
    }

    /// Retained messages of several shards, starting after the topic `behind` in each.
    pub(crate) async fn read_all_retained(
        &self,
        shards: Vec<ShardId>,
        filter: &str,
        behind: &str,
        limit: usize,
    ) -> Result<Vec<Publication>, ProposeError> {
        let reading = shards
            .into_iter()
            .map(|shard| self.read_retained(shard, filter, behind, limit));
        Ok(try_join_all(reading).await?.into_iter().flatten().collect())
    }

    /// Current retained messages of one shard that match a filter, starting after the topic
    /// `behind`.
    pub(crate) async fn read_retained(
        &self,
        shard: ShardId,
        filter: &str,
        behind: &str,
        limit: usize,
    ) -> Result<Vec<Publication>, ProposeError> {
        let slot = self.slot(shard).ok_or(ProposeError::NoQuorum)?;
        let index = self.read_index(shard, READ_TIMEOUT).await?;
        let Some(replica) = slot.replica() else {
            return self.read_retained_remote(slot, filter, behind, limit).await;
        };
        if !replica.wait_applied(index, READ_TIMEOUT).await {
            return Err(ProposeError::NoQuorum);
        }
        let mut found: Vec<Publication> = Vec::new();
        let now_ms = self.local.clock.now_ms();
        let mut next = Some(topic_after(behind));
        while let Some(from) = next.take_if(|_| found.len() < limit) {
            let room = limit - found.len();
            let machine = &replica.machine;
            next = machine.retained_part(filter, &from, now_ms, room, &mut found);
            tokio::task::yield_now().await;
        }
        Ok(found)
    }

    /// Reads retained messages from the leader of a shard that has no replica here, page by page.
    async fn read_retained_remote(
        &self,
        slot: &Slot,
        filter: &str,
        behind: &str,
        limit: usize,
    ) -> Result<Vec<Publication>, ProposeError> {
        let mut found: Vec<Publication> = Vec::new();
        let begun = Instant::now();
        loop {
            let request = ReadRetained {
                shard: u32::from(slot.id),
                filter: filter.to_owned(),
                limit: (limit - found.len()) as u64,
                after_topic: found.last().map_or(behind, |last| &last.topic).to_owned(),
            };
            let left = READ_TIMEOUT.saturating_sub(begun.elapsed());
            let page = retry(left, PAUSE, || async {
                let body = call_request::Body::ReadRetained(request.clone());
                let accept = |answer| match answer {
                    call_response::Body::Retained(page) => Some(page),
                    _ => None,
                };
                self.local.links.ask_leader(slot, READ, body, accept).await.ok()
            });
            let page = page.await?;
            found.extend(page.publications);
            if !page.more || found.len() >= limit {
                return Ok(found);
            }
            if begun.elapsed() > READ_TIMEOUT {
                return Err(ProposeError::NoQuorum);
            }
        }
    }

    /// Answers another node's request for retained messages, as the leader of the shard.
    pub(crate) async fn answer_retained(&self, request: ReadRetained) -> call_response::Body {
        let group = match self.readable_leader(request.shard).await {
            Ok(group) => group,
            Err(refusal) => return refusal,
        };
        let mut page: Vec<Publication> = Vec::new();
        let limit = SLICE.min(usize::try_from(request.limit).unwrap_or(SLICE));
        let now_ms = self.local.clock.now_ms();
        let mut next = Some(topic_after(&request.after_topic));
        // The caller continues after the last message of a page, so only the last page may be
        // empty.
        while let Some(from) = next.take_if(|_| page.is_empty()) {
            let machine = &group.machine;
            next = machine.retained_part(&request.filter, &from, now_ms, limit, &mut page);
            tokio::task::yield_now().await;
        }
        let mut more = next.is_some();
        let mut bytes = 0;
        let fits = page
            .iter()
            .take_while(|one| {
                let first = bytes == 0;
                bytes += one.payload.len() + one.properties.len() + one.topic.len() + 64;
                first || bytes <= PAGE_BYTES
            })
            .count();
        more |= fits < page.len();
        page.truncate(fits);
        call_response::Body::Retained(Retained {
            publications: page,
            more,
        })
    }
}

/// The first possible topic after a given one. No topic contains U+0000.
fn topic_after(topic: &str) -> String {
    match topic {
        "" => String::new(),
        topic => format!("{topic}\0"),
    }
}
