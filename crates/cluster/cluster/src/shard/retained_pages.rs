//! Reads the retained messages of new subscriptions page by page, so that a client's share of
//! memory does not depend on how many there are.
//!
//! For example, a read of `a/#` visits the shards by number, and each shard's topics in sorted
//! order. The subscription's *barrier* has a read index for each shard, and tells which shards have
//! no match. A local replica is read only if it has applied that index. Otherwise the leader is
//! asked. A leader *withholds* a message that exceeds the memory reserved for its answer, and
//! reports its size, so that this node can reserve enough and ask again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use cluster_proto::{
    NodeId, Publication, ReadRetained, ReadRetainedPages, Retained, RetainedPage, RetainedPages,
    RetainedPosition, ShardId, call_response,
};
use futures_util::future::{join_all, try_join_all};
use memory::SESSION_READ_BYTES;
use prost::Message;

use super::Shards;
use super::machine::Shard;
use super::retained::{answer_bytes, topic_after};
use super::retained_barrier::RetainedBarrier;
use crate::base::{Ask, ProposeError};
use crate::raft::{Machine, RaftGroup};
use crate::time::Clock;

/// Number of look-ups before other tasks may run.
const LOOKS_PER_BATCH: usize = 1000;
/// Number of pages that other nodes are asked for at the same time.
const REQUESTS_MAX: usize = 32;

/// How far the retained messages of a filter have been read.
#[derive(Clone, Debug)]
pub struct RetainedRead {
    filter: String,
    shard: u16,
    /// The shard after the last one that can have messages for the filter.
    end_shard: u16,
    after_topic: String,
    /// The topic at which the search continues, if it has passed topics that do not match.
    searched_to: Option<String>,
}

/// Limits of a page. The last message may exceed `bytes`.
#[derive(Clone, Copy, Debug)]
pub struct RetainedRoom {
    /// Number of messages.
    pub messages: usize,
    /// Total size of the messages.
    pub bytes: usize,
    /// Whether to wait for the memory for a large message of another node. Otherwise the page ends.
    pub waits: bool,
}

/// Messages, each with the number of the read that found it.
type Page = Vec<(usize, Publication)>;

impl RetainedRead {
    /// The position of the first unread message, or `None` if all were read.
    pub fn position(&self) -> Option<RetainedPosition> {
        (self.shard < self.end_shard).then(|| RetainedPosition {
            shard: self.shard.into(),
            after_topic: self.after_topic.clone(),
        })
    }

    /// Whether all messages were read.
    pub fn is_done(&self) -> bool {
        self.shard >= self.end_shard
    }

    pub(super) fn filter(&self) -> &str {
        &self.filter
    }

    /// The shards that are left.
    pub(super) fn shards(&self) -> Range<u16> {
        self.shard..self.end_shard
    }

    fn next_shard(&mut self) {
        self.shard += 1;
        self.after_topic.clear();
        self.searched_to = None;
    }

    /// Moves messages from `found` to the page while it has room. Returns true if all have fit.
    fn take(
        &mut self,
        number: usize,
        found: Vec<Publication>,
        room: &mut RetainedRoom,
        page: &mut Page,
    ) -> bool {
        self.searched_to = None;
        for publication in found {
            if room.is_full() {
                return false;
            }
            room.messages -= 1;
            room.bytes = room.bytes.saturating_sub(answer_bytes(&publication));
            self.after_topic.clone_from(&publication.topic);
            page.push((number, publication));
        }
        true
    }
}

impl RetainedRoom {
    fn is_full(&self) -> bool {
        self.messages == 0 || self.bytes == 0
    }
}

impl Shards {
    /// Begins to read the retained messages of a filter, or continues at a position.
    pub fn retained_read(&self, filter: &str, position: Option<RetainedPosition>) -> RetainedRead {
        let shards = self.shards_of_filter(filter);
        let position = position.unwrap_or_default();
        RetainedRead {
            filter: filter.to_owned(),
            shard: position.shard.clamp(shards.start.into(), shards.end.into()) as u16,
            end_shard: shards.end,
            after_topic: position.after_topic,
            searched_to: None,
        }
    }

    /// Reads the next messages of these reads, one read after the other, and advances them.
    ///
    /// # Errors
    /// A shard without a replica here has no leader with a quorum. The reads are then invalid.
    pub async fn next_retained(
        &self,
        barrier: &RetainedBarrier,
        reads: &mut [RetainedRead],
        mut room: RetainedRoom,
    ) -> Result<Page, ProposeError> {
        let mut page = Page::new();
        let mut looks = 0;
        let mut answers = Vec::new();
        for number in 0..reads.len() {
            let is_empty = barrier.empty_shards(&reads[number].filter);
            while !reads[number].is_done() {
                if is_empty(reads[number].shard) {
                    reads[number].next_shard();
                    continue;
                }
                if room.is_full() {
                    return Ok(page);
                }
                if looks >= LOOKS_PER_BATCH {
                    looks = 0;
                    tokio::task::yield_now().await;
                }
                let shard = reads[number].shard;
                if let Some(replica) = self.current_replica(barrier, shard) {
                    looks += self.read_here(&replica, number, &mut reads[number], &mut room, &mut page);
                    continue;
                }
                if answers.last().is_none_or(|(part, _)| *part != (number, shard)) {
                    // Boxed, so that a read of local replicas does not carry the calls' state.
                    answers = Box::pin(self.ask_ahead(barrier, reads, number, room.messages)).await?;
                }
                let (read, (_, answer)) = (&mut reads[number], answers.pop().unwrap_or_default());
                let Some(answer) = Box::pin(self.with_withheld(read, answer, room.waits)).await? else {
                    return Ok(page);
                };
                if read.take(number, answer.publications, &mut room, &mut page) && !answer.more {
                    read.next_shard();
                }
            }
        }
        Ok(page)
    }

    /// This node's replica of a shard, if it has passed the barrier.
    fn current_replica(&self, barrier: &RetainedBarrier, shard: u16) -> Option<Arc<RaftGroup<Shard>>> {
        let replica = self.slot(ShardId(shard))?.replica()?;
        let index = barrier.index(shard)?;
        (index.0 == 0 || replica.machine.applied_index() >= index).then_some(replica)
    }

    /// Reads a part of a replica's messages. Returns an estimate of the look-ups.
    fn read_here(
        &self,
        replica: &RaftGroup<Shard>,
        number: usize,
        read: &mut RetainedRead,
        room: &mut RetainedRoom,
        page: &mut Page,
    ) -> usize {
        let from = read
            .searched_to
            .take()
            .unwrap_or_else(|| topic_after(&read.after_topic));
        let mut found = Vec::new();
        let now_ms = self.local.clock.now_ms();
        let next = replica
            .machine
            .retained_part(&read.filter, &from, now_ms, room.messages, &mut found);
        let looks = if next.is_some() && found.len() < room.messages {
            LOOKS_PER_BATCH
        } else {
            1
        };
        match (read.take(number, found, room, page), next) {
            (true, None) => read.next_shard(),
            (true, next) => read.searched_to = next,
            (false, _) => {}
        }
        looks
    }

    /// Asks for the next messages of the read `first`. At the start of a shard, it also prefetches
    /// the following remote shards. Returns the answers by read and shard, reversed for `pop`.
    async fn ask_ahead(
        &self,
        barrier: &RetainedBarrier,
        reads: &[RetainedRead],
        first: usize,
        limit: usize,
    ) -> Result<Vec<((usize, u16), Retained)>, ProposeError> {
        let count = if reads[first].after_topic.is_empty() {
            REQUESTS_MAX
        } else {
            1
        };
        let mut parts = vec![(first, reads[first].shard)];
        for (number, read) in reads.iter().enumerate().skip(first).take(LOOKS_PER_BATCH) {
            let is_empty = barrier.empty_shards(&read.filter);
            let shards = read.shards().skip(usize::from(number == first));
            let remote =
                shards.filter(|shard| !is_empty(*shard) && self.current_replica(barrier, *shard).is_none());
            parts.extend(remote.take(count - parts.len()).map(|shard| (number, shard)));
        }
        parts.reverse();
        let request =
            |&(number, shard): &(usize, u16)| request(&reads[number], shard, limit, SESSION_READ_BYTES);
        let pages = self.ask_pages(parts.iter().map(request).collect()).await?;
        Ok(parts.into_iter().zip(pages).collect())
    }

    /// Asks each leader once for all its pages. Those that it does not send are asked for one by
    /// one, which follows a change of leader.
    async fn ask_pages(&self, requests: Vec<ReadRetained>) -> Result<Vec<Retained>, ProposeError> {
        let mut by_leader: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (position, request) in requests.iter().enumerate() {
            let leader = self
                .slot_of_number(request.shard)
                .and_then(|slot| self.leader_to_ask(slot));
            if let Some(leader) = leader.filter(|leader| *leader != self.local.id) {
                by_leader.entry(leader).or_default().push(position);
            }
        }
        let mut asking = Vec::new();
        for (leader, positions) in &by_leader {
            let reads = positions.iter().map(|position| requests[*position].clone());
            asking.push(self.ask_node_for_pages(*leader, reads.collect()));
        }
        let mut pages = vec![None; requests.len()];
        for (positions, answers) in by_leader.values().zip(join_all(asking).await) {
            for (position, page) in positions.iter().zip(answers) {
                pages[*position] = page.retained;
            }
        }
        let completing = pages.into_iter().zip(requests).map(|(page, request)| async move {
            match page {
                Some(page) => Ok(page),
                None => self.ask_retained(request).await,
            }
        });
        try_join_all(completing).await
    }

    /// Returns no pages if the node does not answer.
    async fn ask_node_for_pages(&self, node: NodeId, reads: Vec<ReadRetained>) -> Vec<RetainedPage> {
        let Some(peers) = &self.local.links.peers else {
            return Vec::new();
        };
        let answer = peers.ask_in_turn(node, ReadRetainedPages { reads }).await;
        answer.unwrap_or_default().pages
    }

    /// Answers another node's request for pages of several shards.
    pub(crate) async fn answer_retained_pages(&self, request: ReadRetainedPages) -> call_response::Body {
        let reading = request.reads.into_iter().map(|read| async move {
            let retained = match self.answer_retained(read).await {
                call_response::Body::Retained(page) => Some(page),
                _ => None,
            };
            RetainedPage { retained }
        });
        let pages = join_all(reading).await;
        call_response::Body::RetainedPages(RetainedPages { pages })
    }

    /// Asks again with enough memory if an answer has only a withheld message. Returns `None` if
    /// memory is short and `waits` is false. The payloads count towards the node's memory budget.
    async fn with_withheld(
        &self,
        read: &RetainedRead,
        mut answer: Retained,
        waits: bool,
    ) -> Result<Option<Retained>, ProposeError> {
        let bodies = &self.context.bodies;
        let mut _reserved = None;
        while answer.publications.is_empty() && answer.withheld_bytes > 0 {
            if !waits && bodies.pool().is_exhausted() {
                return Ok(None);
            }
            let bytes = answer.withheld_bytes as usize;
            drop(_reserved);
            _reserved = bodies.reserve(bytes).await;
            answer = self.ask_retained(request(read, read.shard, 1, bytes)).await?;
        }
        let buffer_bytes = answer.encoded_len();
        let adopt = |publication| Arc::unwrap_or_clone(bodies.adopt(publication, buffer_bytes));
        answer.publications = answer.publications.into_iter().map(adopt).collect();
        Ok(Some(answer))
    }
}

fn request(read: &RetainedRead, shard: u16, limit: usize, reserved_bytes: usize) -> ReadRetained {
    ReadRetained {
        shard: shard.into(),
        filter: read.filter.clone(),
        limit: limit as u64,
        after_topic: if shard == read.shard {
            read.after_topic.clone()
        } else {
            String::new()
        },
        reserved_bytes: reserved_bytes as u64,
    }
}
