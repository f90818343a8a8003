//! Retained messages for new subscriptions. The next page is read when the client has taken the
//! previous one, so any number of them can match.
//!
//! Clients expect retained messages before later live ones, however slow their network is. So the
//! first pages are read at once, and *lead*: the live messages in the mailbox wait behind them.
//! Live messages may pass further pages.
//!
//! A *cursor* is one subscription's position in the retained messages, and a *part* is its share of
//! a page. The messages that it gets are *copies*. For a persistent session, copies above QoS 0 are
//! stored in its replicated queue, and are sent from there.

use std::collections::BTreeMap;
use std::task::{Context, Poll};
use std::time::Duration;

use bytestring::ByteString;
use cluster::proto::RetainedPosition;
use cluster::{ProposeError, RetainedRoom};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mqtt_codec::QoS;
use mqtt_session::{Delivery, Subscription};

use super::Delivering;
use super::retained_page::{self, Cursor, Part};
use crate::connection::handle::SessionHandle;
use crate::connection::{Client, End, FILTERS_PER_BATCH, OUT_MAX};

/// Messages and bytes of a page that the connection holds.
const PAGE_MESSAGES: usize = 64;
const PAGE_BYTES: usize = 64 << 10;
/// The same for a page that goes to a replicated queue, which takes a log entry.
const QUEUED_PAGE_MESSAGES: usize = 256;
const QUEUED_PAGE_BYTES: usize = 512 << 10;
/// Messages of a page for a client whose window is smaller.
const PAGE_MESSAGES_MIN: usize = 4;
/// Pages after the first that go before live messages, and so are read without waiting for the
/// client.
const LEADING_PAGES: usize = 15;
/// The pauses before a page is tried again. The first is short, since a small queue usually lacks
/// room only until the acknowledgements of the previous page are committed.
const RETRY_PAUSES_MS: [u64; 3] = [5, 25, 100];

/// The subscriptions whose further pages follow.
#[derive(Default)]
pub(super) struct Cursors {
    by_name: BTreeMap<ByteString, Cursor>,
    step: Option<BoxFuture<'static, Step>>,
    /// Copies in the replicated queue that the connection has not fetched.
    unfetched: usize,
    /// The pages in a row that have failed, or for which the queue had no room.
    failed_pages: usize,
    pages_begun: usize,
}

enum Step {
    Read(Vec<Part>),
    Stored(Vec<Part>),
    /// The page was not read or not stored, and is tried again.
    Failed,
    /// It is unknown whether the queue has the page. The next connection will know.
    Unknown,
}

impl Delivering {
    /// Begins a SUBSCRIBE. Values that are sent until `take_first_page` may be newer than its
    /// copies.
    pub(crate) fn begin_subscribe(&mut self) {
        self.work.superseded.begin_reading();
    }

    /// Whether copies of retained messages are on their way to the client.
    pub(super) fn awaits_copies(&self) -> bool {
        self.work.superseded.may_have_copies() || self.has_unsent_retained()
    }

    /// Whether a page of retained messages waits here, or further pages follow.
    pub(super) fn has_unsent_retained(&self) -> bool {
        self.work.cursors.is_some() || !self.work.retained.is_empty()
    }

    /// Whether the mailbox has to wait for retained messages. It does not wait for those that a
    /// rate limit or the largest window holds back.
    pub(crate) fn has_leading_retained(&self, client: &Client) -> bool {
        let fits = |next: &Delivery| {
            next.qos == QoS::AtMostOnce && client.session.queued().0 == 0
                || client.session.send_quota_max() > 0
        };
        self.work.leading > 0
            && self.work.retained.front().is_some_and(fits)
            && self.paced_until(client).is_none()
    }

    /// Lets the waiting retained messages go before the mailbox, unless older values of them may
    /// be waiting.
    fn let_retained_lead(&mut self, client: &Client) {
        let is_early = self
            .work
            .cursors
            .as_ref()
            .is_none_or(|cursors| cursors.pages_begun <= LEADING_PAGES);
        if is_early && !self.work.retained.is_empty() && !self.has_waiting_value(client, None) {
            self.work.leading = self.work.retained.len() as u32;
        }
    }

    /// Whether a live message of a topic, or of any topic, waits that may be older than a copy.
    fn has_waiting_value(&self, client: &Client, topic: Option<&str>) -> bool {
        // Postponed messages may wait for the client's own ones, which wait for the copies.
        client.handle.mailbox.has_retained(topic) || self.work.own.is_none() && self.has_postponed(topic)
    }

    fn pop_retained(&mut self) -> Option<Delivery> {
        self.work.leading = self.work.leading.saturating_sub(1);
        self.work.retained.pop_front()
    }

    /// Whether a fast network link and the largest window would have taken the waiting retained
    /// messages.
    fn may_read_ahead(&self, client: &Client) -> bool {
        let waiting = &self.work.retained;
        let fits =
            |last: &Delivery| last.qos == QoS::AtMostOnce || waiting.len() < client.session.send_quota_max();
        self.work
            .cursors
            .as_ref()
            .is_some_and(|cursors| cursors.pages_begun < LEADING_PAGES)
            && waiting.back().is_some_and(fits)
            && !client.node.quotas.memory.is_short()
            && waiting.iter().map(|one| one.publication.size()).sum::<usize>() < OUT_MAX
    }

    /// Sends the current page, once no queued message is in front of it.
    pub(super) fn send_retained(&mut self, client: &mut Client, out_max: usize) {
        // After the leading messages, the mailbox has its turn.
        let has_led = self.work.leading > 0;
        while client.out.len() < out_max
            && (!has_led || self.work.leading > 0)
            && client.session.queued().0 == 0
            && self.paced_until(client).is_none()
        {
            let Some(next) = self.work.retained.front() else {
                self.work.retained.shrink_to_fit();
                if !self.awaits_copies() {
                    self.work.superseded.clear();
                }
                return;
            };
            let copy = &next.publication;
            if self
                .work
                .superseded
                .replaces(copy.topic().as_str(), copy.payload_slice())
            {
                self.pop_retained();
                continue;
            }
            if next.qos > QoS::AtMostOnce && client.session.send_quota() == 0
                || !has_led && self.has_waiting_value(client, Some(copy.topic().as_str()))
            {
                return;
            }
            if let Some(delivery) = self.pop_retained() {
                self.deliver(client, delivery);
            }
        }
    }

    /// A cursor at the first retained message of a subscription, or at a stored position.
    pub(crate) fn cursor(
        &self,
        client: &Client,
        subscription: Subscription,
        position: Option<RetainedPosition>,
    ) -> Cursor {
        let filter = subscription.filter.filter();
        Cursor {
            lacks_sys: position.is_none() && filter.is_reserved(),
            read: client.handle.shards().retained_read(filter.as_str(), position),
            subscribe_number: self.work.superseded.subscribe_number(),
            barrier: None,
            subscription,
        }
    }

    /// Continues the retained messages that the session's previous connection has not queued.
    pub(crate) fn continue_retained(
        &mut self,
        client: &Client,
        stored: Vec<(Subscription, RetainedPosition)>,
    ) {
        let cursors = stored
            .into_iter()
            .map(|(subscription, position)| self.cursor(client, subscription, Some(position)));
        let parts = cursors.map(Part::empty).collect();
        self.take_page(client, parts);
    }

    /// The size limits of the next page. With `waits`, reading it may wait for memory.
    pub(crate) fn page_room(&self, client: &Client, waits: bool) -> RetainedRoom {
        let mut room = Self::whole_page(client, waits);
        room.messages = room.messages.saturating_sub(self.work.retained.len());
        room
    }

    fn whole_page(client: &Client, waits: bool) -> RetainedRoom {
        let limits = &client.node.live().session;
        let (messages, bytes) = if client.session.is_durable() {
            // The other half of the queue stays for live messages.
            (
                QUEUED_PAGE_MESSAGES.min(limits.queue_messages_max.div_ceil(2)),
                QUEUED_PAGE_BYTES.min(limits.queue_bytes_max.div_ceil(2)),
            )
        } else {
            (
                client
                    .session
                    .send_quota_max()
                    .clamp(PAGE_MESSAGES_MIN, PAGE_MESSAGES),
                PAGE_BYTES,
            )
        };
        RetainedRoom {
            messages,
            bytes,
            waits,
        }
    }

    /// Prepares for the copies of a page, before the client can get any of them.
    pub(crate) fn note_page(&mut self, parts: &[Part]) {
        for part in parts {
            for topic in part.topics() {
                self.work
                    .superseded
                    .forget_older(topic, part.cursor.subscribe_number);
            }
            self.work.superseded.in_queue |= !part.copies.is_empty();
        }
    }

    /// Takes the first page of a SUBSCRIBE, whose copies have not been fetched.
    pub(crate) fn take_first_page(&mut self, client: &Client, parts: Vec<Part>) {
        let copies: usize = parts.iter().map(|part| part.copies.len()).sum();
        self.take_page(client, parts);
        if let Some(cursors) = &mut self.work.cursors {
            cursors.unfetched += copies;
        }
        self.work.superseded.end_reading();
    }

    /// Takes the messages of a page that is read and stored, and the cursors behind it.
    fn take_page(&mut self, client: &Client, parts: Vec<Part>) {
        let is_refused = parts.iter().any(|part| part.is_refused);
        for part in parts {
            let name = part.cursor.subscription.name.clone();
            self.work.retained.extend(part.deliveries);
            if !part.copies.is_empty() {
                self.work.pull = true;
                self.work.superseded.note_queued(part.queue_end);
            }
            if part.cursor.is_done() {
                self.drop_cursor(&name);
                continue;
            }
            let cursors = self.work.cursors.get_or_insert_default();
            cursors.by_name.insert(name, part.cursor);
        }
        if let Some(cursors) = &mut self.work.cursors {
            cursors.failed_pages = if is_refused { cursors.failed_pages + 1 } else { 0 };
        }
        self.let_retained_lead(client);
    }

    /// Ends the retained messages of a subscription.
    pub(crate) fn drop_cursor(&mut self, name: &ByteString) {
        if let Some(cursors) = &mut self.work.cursors {
            cursors.by_name.remove(name);
        }
    }

    /// Ends the retained messages of all subscriptions.
    pub(crate) fn drop_cursors(&mut self) {
        self.work.cursors = None;
    }

    pub(super) fn copies_fetched(&mut self, count: usize) {
        if let Some(cursors) = &mut self.work.cursors {
            cursors.unfetched = cursors.unfetched.saturating_sub(count);
        }
    }

    /// Whether the last page was not stored. Finished deliveries then should not wait for a commit.
    pub(super) fn waits_for_queue_room(&self) -> bool {
        let cursors = self.work.cursors.as_ref();
        cursors.is_some_and(|cursors| cursors.failed_pages > 0)
    }

    /// Reads and stores the next page. Returns true on progress.
    pub(super) fn poll_retained(&mut self, client: &Client, cx: &mut Context<'_>) -> Result<bool, End> {
        let Some(cursors) = &mut self.work.cursors else {
            return Ok(false);
        };
        let Some(step) = &mut cursors.step else {
            return Ok(self.begin_page(client));
        };
        let Poll::Ready(step) = step.as_mut().poll(cx) else {
            return Ok(false);
        };
        cursors.step = None;
        match step {
            Step::Read(parts) => self.store_page(client, parts),
            Step::Stored(parts) => {
                self.note_stored_page(client, parts.iter().any(|part| part.is_refused));
                let parts = self.still_wanted(parts);
                self.take_page(client, parts);
                // An empty fetch resets `unfetched`, if the copies were refused or fetched already.
                self.work.pull = client.session.is_durable();
            }
            Step::Failed => {
                cursors.failed_pages += 1;
                cursors.unfetched = 0;
            }
            Step::Unknown => return Err(End::UNCONFIRMED),
        }
        Ok(true)
    }

    /// Begins to read a page, if it leads or the client has taken the previous one.
    fn begin_page(&mut self, client: &Client) -> bool {
        let mut room = Self::whole_page(client, true);
        let is_taken = self.work.retained.is_empty() && client.out.len() < client.out_max();
        let is_due = is_taken || self.may_read_ahead(client);
        let Some(cursors) = self.work.cursors.as_mut() else {
            return false;
        };
        let Some(number) = cursors
            .by_name
            .values()
            .next()
            .map(|first| first.subscribe_number)
        else {
            self.work.cursors = None;
            return true;
        };
        if !is_due || cursors.unfetched > 0 {
            return false;
        }
        cursors.pages_begun += 1;
        let next = cursors.by_name.values().take(FILTERS_PER_BATCH);
        let next = next.take_while(|cursor| cursor.subscribe_number == number);
        let parts = next.cloned().map(Part::empty).collect();
        let failed = cursors.failed_pages.min(RETRY_PAUSES_MS.len());
        if failed == RETRY_PAUSES_MS.len() {
            // An empty queue takes one message of any size.
            room.messages = 1;
        }
        let handle = client.handle.clone();
        let step = async move {
            if failed > 0 {
                tokio::time::sleep(Duration::from_millis(RETRY_PAUSES_MS[failed - 1])).await;
            }
            read(&handle, parts, room).await.map_or(Step::Failed, Step::Read)
        };
        cursors.step = Some(step.boxed());
        true
    }

    fn store_page(&mut self, client: &Client, parts: Vec<Part>) {
        let mut parts = self.still_wanted(parts);
        let handle = client.handle.clone();
        self.note_page(&parts);
        let has_to_store = parts.iter().any(|part| part.has_to_store(&handle, false));
        if !has_to_store {
            return self.take_page(client, parts);
        }
        // Wanted parts have cursors.
        let Some(cursors) = &mut self.work.cursors else {
            return;
        };
        cursors.unfetched = parts.iter().map(|part| part.copies.len()).sum();
        let step = async move {
            match retained_page::store(&handle, &mut parts, false).await {
                Ok(()) => Step::Stored(parts),
                Err(ProposeError::Busy) => Step::Failed,
                Err(_) => Step::Unknown,
            }
        };
        cursors.step = Some(step.boxed());
    }

    /// Leaves out the parts of subscriptions that were removed or replaced meanwhile.
    fn still_wanted(&self, mut parts: Vec<Part>) -> Vec<Part> {
        let current =
            |name: &ByteString| Some(self.work.cursors.as_ref()?.by_name.get(name)?.subscribe_number);
        parts.retain(|part| current(&part.cursor.subscription.name) == Some(part.cursor.subscribe_number));
        parts
    }
}

/// Reads a further page of subscriptions from the same SUBSCRIBE, or the same earlier connection.
async fn read(
    handle: &SessionHandle,
    mut parts: Vec<Part>,
    room: RetainedRoom,
) -> Result<Vec<Part>, ProposeError> {
    let reads: Vec<_> = parts.iter().map(|part| part.cursor.read.clone()).collect();
    let are_all_known = parts.iter().all(|part| part.cursor.barrier.is_some());
    let barrier = match parts.last().and_then(|last| last.cursor.barrier.clone()) {
        Some(barrier) if are_all_known => barrier,
        _ => handle.shards().retained_barrier(&reads).await,
    };
    reads.iter().try_for_each(|read| barrier.check(read))?;
    retained_page::read(handle, &barrier, &mut parts, room).await?;
    Ok(parts)
}
