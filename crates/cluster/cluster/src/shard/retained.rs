//! Reads of retained messages by filter. A topic's hash selects its shard, so a filter with
//! wildcards reads all shards. A read sees every message that was acknowledged before it began.

use std::ops::Range;

use cluster_proto::{Publication, ReadRetained, Retained, ShardId, call_response};
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::Shards;
use super::reads::{PAUSE, READ_TIMEOUT};
use super::slot::Slot;
use crate::base::{Call, ProposeError};
use crate::local::retry;
use crate::time::Clock;

const PAGE_MESSAGES_MAX: usize = 1000;
/// Bytes of retained messages in one answer.
const PAGE_BYTES: usize = 2 << 20;

impl Shards {
    /// Gives a message that is about to be retained the present date.
    pub fn dated(&self, mut message: Publication) -> Publication {
        let date_s = self.local.clock.date().unix_ms() / 1000;
        message.retained_at_s = u32::try_from(date_s).unwrap_or(0);
        message
    }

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
    /// An empty filter selects all topics.
    ///
    /// # Errors
    /// The same as for `retained`.
    pub async fn retained_page(
        &self,
        filter: &str,
        behind: &str,
        limit: usize,
    ) -> Result<Vec<Publication>, ProposeError> {
        let filters = match filter {
            "" => vec!["#", cluster_state::shard::ShardState::DOLLAR_TOPICS],
            _ => vec![filter],
        };
        let mut found = Vec::new();
        for filter in filters {
            let shards = self.shards_of_filter(filter);
            found.extend(self.read_all_retained(shards, filter, behind, limit).await?);
        }
        found.sort_by(|a, b| a.topic.cmp(&b.topic));
        found.truncate(limit);
        Ok(found)
    }

    pub(super) fn shards_of_filter(&self, filter: &str) -> Range<u16> {
        if filter.contains(['+', '#']) {
            return 0..self.count();
        }
        let shard = self.shard_of_topic(filter).0;
        shard..shard + 1
    }

    /// Retained messages of several shards, starting after the topic `behind` in each.
    async fn read_all_retained(
        &self,
        shards: Range<u16>,
        filter: &str,
        behind: &str,
        limit: usize,
    ) -> Result<Vec<Publication>, ProposeError> {
        let reading = shards.map(|shard| self.read_retained(ShardId(shard), filter, behind, limit));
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
        let Some(replica) = self.replica_at(slot, index).await else {
            return self.read_retained_remote(slot, filter, behind, limit).await;
        };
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
                reserved_bytes: 0,
            };
            let page = self.ask_retained(request).await?;
            found.extend(page.publications);
            if !page.more || found.len() >= limit {
                return Ok(found);
            }
            if begun.elapsed() > READ_TIMEOUT {
                return Err(ProposeError::NoQuorum);
            }
        }
    }

    /// Asks the leader of a shard for a page of its retained messages.
    pub(super) async fn ask_retained(&self, request: ReadRetained) -> Result<Retained, ProposeError> {
        let slot = self.slot_of_number(request.shard).ok_or(ProposeError::NoQuorum)?;
        let ask = || async {
            if slot.led_here().is_some() {
                return ReadRetained::answer_in(self.answer_retained(request.clone()).await);
            }
            let links = &self.local.links;
            links.ask_leader(slot.as_ref(), request.clone()).await.ok()
        };
        retry(READ_TIMEOUT, PAUSE, ask).await
    }

    /// Answers another node's request for retained messages, as the leader of the shard.
    pub(crate) async fn answer_retained(&self, request: ReadRetained) -> call_response::Body {
        let group = match self.readable_leader(request.shard).await {
            Ok(group) => group,
            Err(refusal) => return refusal,
        };
        let mut page: Vec<Publication> = Vec::new();
        let limit = PAGE_MESSAGES_MAX.min(usize::try_from(request.limit).unwrap_or(PAGE_MESSAGES_MAX));
        let now_ms = self.local.clock.now_ms();
        let mut next = Some(topic_after(&request.after_topic));
        // The caller continues after the last message of a page, so only the last page may be
        // empty.
        while let Some(from) = next.take_if(|_| page.is_empty()) {
            let machine = &group.machine;
            next = machine.retained_part(&request.filter, &from, now_ms, limit, &mut page);
            tokio::task::yield_now().await;
        }
        let withheld_bytes = withhold(&mut page, answer_bytes, request.reserved_bytes, PAGE_BYTES);
        let is_topic = !request.filter.contains(['+', '#']);
        call_response::Body::Retained(Retained {
            publications: page,
            more: withheld_bytes > 0 || next.is_some() && !is_topic,
            withheld_bytes,
        })
    }
}

/// The size of a message in an answer.
pub(super) fn answer_bytes(publication: &Publication) -> usize {
    publication.payload.len() + publication.properties.len() + publication.topic.len() + 64
}

/// Cuts an answer to the memory that its receiver has reserved. If that is unknown (0), it keeps
/// `bytes_max` but at least one message. Returns the size of the first message that is left out.
pub(super) fn withhold<T>(
    messages: &mut Vec<T>,
    size: impl Fn(&T) -> usize,
    reserved: u64,
    bytes_max: usize,
) -> u64 {
    let mut room = match (reserved, messages.first()) {
        (0, Some(first)) => bytes_max.max(size(first)),
        (reserved, _) => reserved as usize,
    };
    let mut count = 0;
    while count < messages.len() && size(&messages[count]) <= room {
        room -= size(&messages[count]);
        count += 1;
    }
    let withheld = messages.get(count).map_or(0, &size);
    messages.truncate(count);
    withheld as u64
}

/// The first possible topic after a given one. No topic contains U+0000.
pub(super) fn topic_after(topic: &str) -> String {
    match topic {
        "" => String::new(),
        topic => format!("{topic}\0"),
    }
}
