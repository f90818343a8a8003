//! Sends requests to the leader of a stream's partition, on this node or another, and dispatches
//! them there.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{
    PartitionRequest, ReadDeadLetters, ReadRecords, Records, ShardId, Stream, StreamRecord, call_response,
    failed::Reason, partition_request::Request,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::{StreamError, Streams, predecessors, reads};
use crate::base::Call;
use crate::local::{failed, retry};
use crate::shard::{PAUSE, READ_TIMEOUT};

/// The longest time that a request waits for messages, unless its group rests.
pub(super) const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// An answer ends after the record that reaches this size.
pub(super) const ANSWER_BYTES: usize = 512 << 10;

pub(super) fn shard_of(stream: &Stream, partition: usize) -> Result<ShardId, StreamError> {
    let shard = stream.shards.get(partition).copied().and_then(ShardId::decode);
    shard.ok_or(StreamError::NotFound)
}

impl Streams {
    /// Sends one request to a partition's leader. Returns `None` if the request has failed. It may
    /// then be repeated after a pause.
    pub async fn ask(self: &Arc<Self>, shard: ShardId, stream: u64, request: Request) -> Option<Records> {
        let slot = self.shards.slot(shard)?;
        let request = PartitionRequest {
            shard: shard.into(),
            stream,
            request: Some(request),
        };
        if slot.led_here().is_some() {
            return PartitionRequest::answer_in(self.answer(request).await);
        }
        let mut answer = self.ask_peer(slot, request).await?;
        let records = answer.records.iter_mut().filter_map(|lent| lent.record.as_mut());
        for record in records {
            let body = std::mem::take(&mut record.publication);
            // A body from another node takes memory here, so it counts against this node's limit.
            record.publication = self.shards.context.bodies.count(body);
        }
        Some(answer)
    }

    /// Reads a page of a partition's messages.
    ///
    /// # Errors
    /// The partition is unknown, or its shard is not available.
    pub async fn read(
        self: &Arc<Self>,
        stream: &Stream,
        partition: usize,
        read: ReadRecords,
    ) -> Result<Records, StreamError> {
        self.ask_with_retries(stream, partition, Request::Read(read))
            .await
    }

    /// Reads one message of a group. Returns `None` if it is finished, or no longer stored.
    ///
    /// # Errors
    /// The partition is unknown, or its shard is not available.
    pub async fn unfinished(
        self: &Arc<Self>,
        stream: &Stream,
        partition: usize,
        offset: u64,
    ) -> Result<Option<StreamRecord>, StreamError> {
        let read = ReadRecords {
            from: offset,
            count_max: 1,
            ..ReadRecords::default()
        };
        let shard = shard_of(stream, partition)?;
        let attempt = || async move {
            let page = self.ask(shard, stream.id, Request::Read(read)).await?;
            // A read makes no progress if the message's block is replaced meanwhile: retry it.
            (page.next > offset || page.end <= offset).then_some(page)
        };
        let found = retry(READ_TIMEOUT, PAUSE, attempt).await?.records.pop();
        let found = found.filter(|found| found.offset == offset && !found.is_finished);
        Ok(found.and_then(|found| found.record))
    }

    /// Reads a page of a partition's dead letters.
    ///
    /// # Errors
    /// The partition is unknown, or its shard is not available.
    pub async fn dead_letters(
        self: &Arc<Self>,
        stream: &Stream,
        partition: usize,
        read: ReadDeadLetters,
    ) -> Result<Records, StreamError> {
        self.ask_with_retries(stream, partition, Request::DeadLetters(read))
            .await
    }

    async fn ask_with_retries(
        self: &Arc<Self>,
        stream: &Stream,
        partition: usize,
        request: Request,
    ) -> Result<Records, StreamError> {
        let shard = shard_of(stream, partition)?;
        let attempt = || self.ask(shard, stream.id, request.clone());
        Ok(retry(READ_TIMEOUT, PAUSE, attempt).await?)
    }

    /// Answers as a partition's leader. A `Borrow` is queued before this function returns, so a
    /// member's requests keep their order however the futures are polled.
    pub(crate) fn answer(
        self: &Arc<Self>,
        request: PartitionRequest,
    ) -> BoxFuture<'static, call_response::Body> {
        let Some(slot) = self.shards.slot_of_number(request.shard) else {
            return std::future::ready(failed(Reason::NoReplica, None)).boxed();
        };
        let refusal = slot.refusal(Reason::NotLeader);
        let Some(group) = slot.replica().filter(|group| group.is_established_leader()) else {
            return std::future::ready(refusal).boxed();
        };
        let stream = request.stream;
        let faults = self.faults();
        let answer = match request.request {
            Some(Request::Borrow(borrow)) => {
                self.lend(slot.id, stream, group, borrow).map(Result::ok).boxed()
            }
            Some(Request::Read(mut read)) => {
                read.from_ms = read.from_ms.max(self.oldest_readable_ms(stream));
                reads::records(group, stream, read, faults).boxed()
            }
            Some(Request::DeadLetters(read)) => reads::dead_letters(group, stream, read).boxed(),
            Some(Request::Candidate(candidate)) => {
                std::future::ready(Some(self.elect(stream, *candidate))).boxed()
            }
            Some(Request::Ends(_)) => Arc::clone(self).ends_here(slot.id, stream).boxed(),
            Some(Request::OpenKeys(read)) => {
                let overtakable = self.lenders.overtakable(slot.id, stream);
                let known = self.lenders.known_keys(slot.id, stream);
                predecessors::open_keys(group, stream, read, overtakable, known).boxed()
            }
            None => std::future::ready(None).boxed(),
        };
        answer
            .map(|records| records.map_or(refusal, call_response::Body::Records))
            .boxed()
    }
}
