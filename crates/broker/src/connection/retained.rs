//! Retained messages for new subscriptions. The next page is read when the client has taken the
//! previous one, so any number of them can match.

use std::collections::BTreeMap;
use std::task::{Context, Poll};
use std::time::Duration;

use bytestring::ByteString;
use cluster::proto::RetainedPosition;
use cluster::{ProposeError, RetainedRoom};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mqtt_session::Subscription;

use super::retained_page::{Cursor, Part, Reader};
use super::{Connection, End, FILTERS_PER_BATCH, Stream};

/// Messages and bytes of a page that the connection holds.
const PAGE: (usize, usize) = (64, 64 << 10);
/// The same for a page that goes to a replicated queue, which takes a log entry.
const QUEUED_PAGE: (usize, usize) = (256, 512 << 10);
/// Messages of a page for a client whose window is smaller.
const PAGE_MESSAGES_MIN: usize = 4;
/// Pause before a page is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The subscriptions whose further pages follow.
#[derive(Default)]
pub(super) struct Cursors {
    by_name: BTreeMap<ByteString, Cursor>,
    step: Option<BoxFuture<'static, Step>>,
    /// Copies in the replicated queue that the connection has not fetched.
    unfetched: usize,
    /// The last page failed, or the queue had no room for it.
    is_retry: bool,
}

enum Step {
    Read(Vec<Part>),
    Stored(Vec<Part>),
    /// Nothing has changed.
    Failed,
    /// It is unknown whether the queue has the page. The next connection will know.
    Unknown,
}

impl<S: Stream> Connection<S> {
    /// A cursor at the first retained message of a subscription, or at a stored position.
    pub(super) fn cursor(&self, subscription: Subscription, position: Option<RetainedPosition>) -> Cursor {
        let filter = subscription.filter.filter();
        Cursor {
            lacks_sys: position.is_none() && filter.is_reserved(),
            read: self
                .node
                .cluster
                .shards()
                .retained_read(filter.as_str(), position),
            reading: self.superseded.reading(),
            barrier: None,
            subscription,
        }
    }

    /// Continues the retained messages that the session's previous connection has not queued.
    pub(super) fn continue_retained(&mut self, stored: Vec<(Subscription, RetainedPosition)>) {
        let cursors = stored
            .into_iter()
            .map(|(subscription, position)| self.cursor(subscription, Some(position)));
        let parts = cursors.map(Part::empty).collect();
        self.take_page(parts);
    }

    /// The room for the next page. `waits`: it may wait for memory.
    pub(super) fn page_room(&self, waits: bool) -> RetainedRoom {
        let limits = &self.node.live().session;
        let (messages, bytes) = match self.session.is_durable() {
            // The other half of the queue stays for live messages.
            true => (
                QUEUED_PAGE.0.min(limits.queue_messages_max.div_ceil(2)),
                QUEUED_PAGE.1.min(limits.queue_bytes_max.div_ceil(2)),
            ),
            false => (self.session.send_quota().clamp(PAGE_MESSAGES_MIN, PAGE.0), PAGE.1),
        };
        let messages = messages.saturating_sub(self.retained.len());
        RetainedRoom {
            messages,
            bytes,
            waits,
        }
    }

    /// Prepares for the copies of a page, before the client can get any of them.
    pub(super) fn note_page(&mut self, parts: &[Part]) {
        for part in parts {
            part.topics()
                .for_each(|topic| self.superseded.read_anew(topic, part.cursor.reading));
            self.superseded.in_queue |= !part.copies.is_empty();
        }
    }

    /// Takes the first page of a SUBSCRIBE, whose copies have not been fetched.
    pub(super) fn take_first_page(&mut self, parts: Vec<Part>) {
        let copies: usize = parts.iter().map(|part| part.copies.len()).sum();
        self.take_page(parts);
        if let Some(cursors) = &mut self.cursors {
            cursors.unfetched += copies;
        }
    }

    /// Takes the messages of a page that is read and stored, and the cursors behind it.
    fn take_page(&mut self, parts: Vec<Part>) {
        for part in parts {
            let name = part.cursor.subscription.name.clone();
            self.retained.extend(part.deliveries);
            self.pull |= !part.copies.is_empty();
            if part.cursor.is_done() {
                self.drop_cursor(&name);
                continue;
            }
            let cursors = self.cursors.get_or_insert_default();
            cursors.is_retry |= part.is_refused;
            cursors.by_name.insert(name, part.cursor);
        }
    }

    /// Ends the retained messages of a subscription.
    pub(super) fn drop_cursor(&mut self, name: &ByteString) {
        if let Some(cursors) = &mut self.cursors {
            cursors.by_name.remove(name);
        }
    }

    /// Records that copies were fetched from the replicated queue.
    pub(super) fn copies_fetched(&mut self, count: usize) {
        if let Some(cursors) = &mut self.cursors {
            cursors.unfetched = cursors.unfetched.saturating_sub(count);
        }
    }

    /// Reads and stores the next page. Ok(true): something was done.
    pub(super) fn poll_retained(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let Some(cursors) = &mut self.cursors else {
            return Ok(false);
        };
        let Some(step) = &mut cursors.step else {
            return Ok(self.begin_page());
        };
        let Poll::Ready(step) = step.as_mut().poll(cx) else {
            return Ok(false);
        };
        cursors.step = None;
        match step {
            Step::Read(parts) => self.store_page(parts),
            Step::Stored(parts) => {
                let parts = self.still_wanted(parts);
                self.take_page(parts);
                // Resets the count if the copies were refused, or fetched already.
                self.pull = self.session.is_durable();
            }
            Step::Failed => (cursors.is_retry, cursors.unfetched) = (true, 0),
            Step::Unknown => return Err(End::Unavailable),
        }
        Ok(true)
    }

    /// Begins to read a page, if the client has taken the previous one.
    fn begin_page(&mut self) -> bool {
        let mut room = self.page_room(true);
        let is_taken = self.retained.is_empty() && self.out.len() < self.out_max();
        let Some(cursors) = self.cursors.as_mut() else {
            return false;
        };
        let Some(reading) = cursors.by_name.values().next().map(|first| first.reading) else {
            self.cursors = None;
            return true;
        };
        if !is_taken || cursors.unfetched > 0 {
            return false;
        }
        let next = cursors.by_name.values().take(FILTERS_PER_BATCH);
        let next = next.take_while(|cursor| cursor.reading == reading);
        let parts = next.cloned().map(Part::empty).collect();
        let is_retry = std::mem::take(&mut cursors.is_retry);
        if is_retry {
            // An empty queue takes one message of any size.
            room.messages = 1;
        }
        let reader = Reader::new(&self.attachment);
        let step = async move {
            if is_retry {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            read(&reader, parts, room).await.map_or(Step::Failed, Step::Read)
        };
        cursors.step = Some(step.boxed());
        true
    }

    fn store_page(&mut self, parts: Vec<Part>) {
        let (mut parts, reader) = (self.still_wanted(parts), Reader::new(&self.attachment));
        self.note_page(&parts);
        let has_to_store = parts.iter().any(|part| reader.has_to_store(part, false));
        let Some(cursors) = self.cursors.as_mut().filter(|_| has_to_store) else {
            return self.take_page(parts);
        };
        cursors.unfetched = parts.iter().map(|part| part.copies.len()).sum();
        let step = async move {
            match reader.store(&mut parts, false).await {
                Ok(()) => Step::Stored(parts),
                Err(ProposeError::Busy) => Step::Failed,
                Err(_) => Step::Unknown,
            }
        };
        cursors.step = Some(step.boxed());
    }

    /// Leaves out the parts of subscriptions that were removed or replaced meanwhile.
    fn still_wanted(&self, mut parts: Vec<Part>) -> Vec<Part> {
        let current = |name: &ByteString| Some(self.cursors.as_ref()?.by_name.get(name)?.reading);
        parts.retain(|part| current(&part.cursor.subscription.name) == Some(part.cursor.reading));
        parts
    }
}

/// Reads a further page of subscriptions from the same SUBSCRIBE, or the same earlier connection.
async fn read(reader: &Reader, mut parts: Vec<Part>, room: RetainedRoom) -> Result<Vec<Part>, ProposeError> {
    let reads: Vec<_> = parts.iter().map(|part| part.cursor.read.clone()).collect();
    let are_all_known = parts.iter().all(|part| part.cursor.barrier.is_some());
    let barrier = match parts.last().and_then(|last| last.cursor.barrier.clone()) {
        Some(barrier) if are_all_known => barrier,
        _ => reader.shards().retained_barrier(&reads).await,
    };
    reads.iter().try_for_each(|read| barrier.check(read))?;
    reader.read(&barrier, &mut parts, room).await?;
    Ok(parts)
}
