//! The stored messages of a stream or group, newest first.

use std::ops::Range;

use api::encoding::encode;
use api::{Page, StoredMessage, StoredMessagesQuery, limit_of};
use broker::operator::Operator;
use broker::operator::beginning;
use cluster::proto::{OffsetRecord, ReadRecords, Records, Stream};
use utoipa_axum::routes;

use super::{Routes, failure, find, message_of};
use crate::error::AdminError;
use crate::http::{Json, Query, Reply};
use crate::node::ThisNode;

const SHOWN_BYTES: usize = 4096;
/// A page ends early after it has read payloads of this size.
const READ_BYTES_MAX: u64 = 16 << 20;
/// The most offsets that are read at once. The first read takes one, since messages may be large.
const STEP_MAX: u64 = 64;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(stored_messages))
}

/// The messages that a stream or group stores, newest first. Reading them changes nothing.
#[utoipa::path(
    get, path = "/api/v1/streams/messages",
    params(StoredMessagesQuery),
    responses((status = 200, body = Page<StoredMessage>), (status = 404)),
)]
async fn stored_messages(
    this: ThisNode,
    Query(query): Query<StoredMessagesQuery>,
) -> Reply<Page<StoredMessage>> {
    let operator = this.ready()?;
    let stream = find(&operator, &query.name)?;
    let mut readers = Vec::new();
    for (partition, end) in ends_of(&query.after, &stream)?.into_iter().enumerate() {
        readers.push(BackwardReader::open(&operator, &stream, partition, end).await?);
    }
    let mut items = Vec::new();
    let mut bytes = 0;
    while items.len() < limit_of(query.limit) && bytes < READ_BYTES_MAX {
        for reader in &mut readers {
            reader.fill().await?;
        }
        let newest = readers
            .iter_mut()
            .max_by_key(|reader| reader.buffer.last().map(|(_, message)| message.stored_at_ms));
        let Some((_, message)) = newest.and_then(|reader| reader.buffer.pop()) else {
            break;
        };

        bytes += message.bytes;
        items.push(message);
    }
    let has_more = readers.iter().any(|reader| reader.end() > reader.unread.start);
    let ends: Vec<String> = readers.iter().map(|reader| reader.end().to_string()).collect();
    let next = has_more.then(|| ends.join("-"));
    Ok(Json(this.page(&operator, items, next)))
}

/// The offset in each partition before which the page begins.
fn ends_of(cursor: &str, stream: &Stream) -> Result<Vec<u64>, AdminError> {
    let partitions = stream.shards.len();
    let has_had = |count| {
        stream
            .growths
            .iter()
            .any(|growth| growth.partitions_before as usize == count)
    };
    if cursor.is_empty() {
        return Ok(vec![u64::MAX; partitions]);
    }
    match cursor.split('-').map(str::parse).collect::<Result<Vec<u64>, _>>() {
        // Partitions that were added since have only newer messages.
        Ok(mut ends) if ends.len() == partitions || has_had(ends.len()) => {
            ends.resize(partitions, 0);
            Ok(ends)
        }
        _ => Err(AdminError::wrong_cursor("page")),
    }
}

/// Reads a partition from its end.
struct BackwardReader<'a> {
    operator: &'a Operator,
    stream: &'a Stream,
    partition: usize,
    unread: Range<u64>,
    step: u64,
    /// The messages behind `unread` with their offsets, oldest first.
    buffer: Vec<(u64, StoredMessage)>,
}

impl<'a> BackwardReader<'a> {
    async fn open(
        operator: &'a Operator,
        stream: &'a Stream,
        partition: usize,
        end: u64,
    ) -> Result<Self, AdminError> {
        let mut reader = Self {
            operator,
            stream,
            partition,
            unread: 0..0,
            step: 1,
            buffer: Vec::new(),
        };
        let oldest = reader.read(0, 1).await?;
        let start = oldest.records.first().map_or(oldest.next, |record| record.offset);
        reader.unread = start..end.min(oldest.end);
        Ok(reader)
    }

    /// The offset behind the newest message that was not returned yet.
    fn end(&self) -> u64 {
        self.buffer
            .last()
            .map_or(self.unread.end, |(offset, _)| offset + 1)
    }

    /// Reads the next older messages if the buffer is empty.
    async fn fill(&mut self) -> Result<(), AdminError> {
        while self.buffer.is_empty() && !self.unread.is_empty() {
            let end = self.unread.end;
            let mut from = end.saturating_sub(self.step).max(self.unread.start);
            self.unread.end = from;
            self.step = STEP_MAX.min(2 * self.step);
            while from < end {
                let found = self.read(from, end - from).await?;
                for record in found.records.iter().filter(|record| record.offset < end) {
                    self.buffer.push((record.offset, self.view(record)?));
                }
                // A partition that was deleted meanwhile has no end.
                from = if found.end < end { end } else { found.next };
            }
            if self.buffer.is_empty() {
                self.skip_gap().await?;
            }
        }
        Ok(())
    }

    /// Bisects for the newest unread message. A group may have deleted millions behind it.
    async fn skip_gap(&mut self) -> Result<(), AdminError> {
        let mut low = self.unread.start;
        while low < self.unread.end {
            let middle = low.midpoint(self.unread.end);
            match self.read(middle, 1).await?.records.first() {
                Some(record) if record.offset < self.unread.end => low = record.offset + 1,
                _ => self.unread.end = middle,
            }
        }
        Ok(())
    }

    async fn read(&self, from: u64, count: u64) -> Result<Records, AdminError> {
        let read = ReadRecords {
            from,
            count_max: count as u32,
            ..ReadRecords::default()
        };
        let streams = self.operator.cluster().streams();
        let found = streams.read(self.stream, self.partition, read).await;
        found.map_err(|error| failure(&self.stream.name, &error))
    }

    fn view(&self, record: &OffsetRecord) -> Result<StoredMessage, AdminError> {
        let (message, stored_at_ms) = message_of(self.stream, self.partition, record)?;
        let truncated = message.payload.len() > SHOWN_BYTES;
        let (payload, encoding) = encode(if truncated {
            beginning(&message.payload, SHOWN_BYTES)
        } else {
            &message.payload
        });
        Ok(StoredMessage {
            id: format!("{}-{}", self.partition, record.offset),
            stored_at_ms,
            bytes: message.payload.len() as u64,
            topic: message.topic,
            publisher: message.publisher,
            payload,
            encoding,
            truncated,
            is_finished: record.is_finished,
        })
    }
}
