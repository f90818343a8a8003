//! Lists and searches the stored messages of a stream or group, newest first.

use std::ops::Range;

use api::{Page, StoredMessage, StoredMessagesQuery, limit_of};
use broker::auth::revoked_tokens::readable_from;
use broker::operator::Operator;
use cluster::Date;
use cluster::proto::{ReadRecords, Records, Stream};
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::search::{PAGE_DURATION, Search, is_lost};
use super::{failure, find, message_of};
use crate::error::AdminError;
use crate::http::{Json, Query, Reply};
use crate::node::ThisNode;
use crate::routes::message_view::message_view;
use crate::scope::Scope;

const SHOWN_BYTES: usize = 4096;
/// A page ends early after it has read payloads of this size.
const READ_BYTES_MAX: u64 = 16 << 20;
/// The most offsets that are read at once.
const STEP_MAX: u64 = 2048;
/// The size of a search's first read in each partition, going by the size of its oldest message.
const FIRST_STEP_BYTES: u64 = 256 << 10;
/// A message gets its time before its commit, so it may be stored behind ones that are this much
/// newer.
const DISORDER_MS: u64 = 30_000;

pub(crate) async fn stored_messages(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<StoredMessagesQuery>,
) -> Reply<Page<StoredMessage>> {
    let operator = this.ready()?;
    let stream = find(&operator, &scope, &query.name)?;
    let deadline = Instant::now() + PAGE_DURATION;
    let mut search = Search::parse(&scope, &query, operator.date().unix_ms())?;
    if let Some(space) = scope.tenant()
        && let Some(first) = readable_from(operator.cluster(), space, &stream)
    {
        search.stored_ms.start = search.stored_ms.start.max(first.unix_ms());
    }
    let ends = ends_of(&query.after, &stream)?.into_iter().enumerate();
    let opening =
        ends.map(|(partition, end)| BackwardReader::open(&operator, &stream, &search, partition, end));
    let mut readers = try_join_all(opening).await?;
    let mut items = Vec::new();
    let mut bytes = 0;
    // On slow lines, the time may be over before the search has moved.
    let mut has_moved = false;
    while items.len() < limit_of(query.limit) && bytes < READ_BYTES_MAX {
        let Some(newest) = readers.iter_mut().max_by_key(|reader| reader.newest_ms()) else {
            break;
        };
        if let Some((_, stored)) = newest.buffer.pop() {
            bytes += stored.message.bytes;
            items.push(stored);
            has_moved = true;
        } else if newest.unread.is_empty() || (has_moved && Instant::now() > deadline) {
            break;
        } else {
            let empty = readers.iter_mut().filter(|reader| reader.buffer.is_empty());
            let reading = empty
                .filter(|reader| !reader.unread.is_empty())
                .map(BackwardReader::read_older);
            has_moved |= try_join_all(reading).await?.contains(&0);
        }
    }
    let has_more = readers.iter().any(|reader| reader.end() > reader.unread.start);
    let ends: Vec<String> = readers.iter().map(|reader| reader.end().to_string()).collect();
    let next = has_more.then(|| ends.join("-"));
    let mut page = this.page(&operator, items, next);
    let is_first = query.after.is_empty();
    search.explain(&mut page, is_first, &stream, &operator, &this.config);
    Ok(Json(page))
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

/// The offset of the first message that was read, or of the next one that will be stored.
fn offset_of(found: &Records) -> u64 {
    found.records.first().map_or(found.next, |record| record.offset)
}

/// Searches a partition from its end.
struct BackwardReader<'a> {
    operator: &'a Operator,
    stream: &'a Stream,
    search: &'a Search,
    partition: usize,
    unread: Range<u64>,
    /// The date of the oldest message that was read.
    read_to_ms: u64,
    step: u64,
    /// The selected messages behind `unread` with their offsets, oldest first.
    buffer: Vec<(u64, StoredMessage)>,
}

impl<'a> BackwardReader<'a> {
    async fn open(
        operator: &'a Operator,
        stream: &'a Stream,
        search: &'a Search,
        partition: usize,
        end: u64,
    ) -> Result<Self, AdminError> {
        let mut reader = Self {
            operator,
            stream,
            search,
            partition,
            unread: 0..0,
            read_to_ms: u64::MAX,
            step: 1,
            buffer: Vec::new(),
        };
        if is_lost(operator, stream, partition) {
            return Ok(reader);
        }
        let period = &search.stored_ms;
        let first = reader.first_from(period.start).await?;
        reader.unread = offset_of(&first)..end.min(first.end);
        if search.is_narrow() {
            let first_bytes = first.records.first().map_or(0, prost::Message::encoded_len);
            // On a slow line, a page has time for only one step.
            reader.step = (FIRST_STEP_BYTES / first_bytes.max(1) as u64).clamp(1, STEP_MAX);
        }
        let until_ms = period.end.saturating_add(DISORDER_MS);
        if end == u64::MAX && until_ms < operator.date().unix_ms() {
            reader.unread.end = offset_of(&reader.first_from(until_ms).await?);
        }
        if let Some((wanted, offset)) = search.place {
            let end = if wanted == partition {
                offset.saturating_add(1)
            } else {
                0
            };
            reader.unread = reader.unread.start.max(offset)..reader.unread.end.min(end);
        }
        Ok(reader)
    }

    /// Reads the first message from a date on.
    async fn first_from(&self, date_ms: u64) -> Result<Records, AdminError> {
        let clock = self.operator.cluster().clock();
        let read = ReadRecords {
            from_ms: if date_ms == 0 {
                0
            } else {
                clock.start_of(Date::from_unix_ms(date_ms))
            },
            count_max: 1,
            ..ReadRecords::default()
        };
        self.request(read).await
    }

    /// The offset behind the newest message that was not returned yet.
    fn end(&self) -> u64 {
        self.buffer
            .last()
            .map_or(self.unread.end, |(offset, _)| offset + 1)
    }

    /// The latest date that its next message can have. `None` if there is no further one.
    fn newest_ms(&self) -> Option<u64> {
        let buffered = self.buffer.last().map(|(_, message)| message.stored_at_ms);
        buffered.or((!self.unread.is_empty()).then_some(self.read_to_ms))
    }

    /// Reads the next older messages into the empty buffer. Returns the number that it has
    /// selected.
    async fn read_older(&mut self) -> Result<usize, AdminError> {
        let end = self.unread.end;
        let mut from = end.saturating_sub(self.step).max(self.unread.start);
        self.unread.end = from;
        let mut most_at_once = 0;
        while from < end {
            let found = self.read(from, end - from).await?;
            let mut count = 0;
            for record in found.records.iter().filter(|record| record.offset < end) {
                let (message, stored_at_ms) = message_of(self.stream, self.partition, record)?;
                self.read_to_ms = self.read_to_ms.min(stored_at_ms);
                if self.search.selects(&message, stored_at_ms) {
                    let shown_bytes = self.search.place.is_none().then_some(SHOWN_BYTES);
                    let view = StoredMessage {
                        id: format!("{}-{}", self.partition, record.offset),
                        stored_at_ms,
                        message: message_view(self.operator, &message, shown_bytes),
                        is_finished: record.is_finished,
                    };
                    self.buffer.push((record.offset, view));
                }
                count += 1;
            }
            most_at_once = most_at_once.max(count);
            // A partition that was deleted meanwhile has no end.
            from = if found.end < end { end } else { found.next };
            tokio::task::yield_now().await;
        }
        // A step takes a few requests, whatever the size of the messages.
        self.step = (4 * most_at_once).clamp(1, STEP_MAX);
        if most_at_once == 0 {
            self.skip_gap().await?;
        }
        Ok(self.buffer.len())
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
        self.request(read).await
    }

    async fn request(&self, read: ReadRecords) -> Result<Records, AdminError> {
        let streams = self.operator.cluster().streams();
        let found = streams.read(self.stream, self.partition, read).await;
        found.map_err(|error| failure(&self.stream.name, &error))
    }
}
