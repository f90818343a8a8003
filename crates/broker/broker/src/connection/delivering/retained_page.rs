//! Reads a page of retained messages for a client. Those above QoS 0 for a persistent session go to
//! its replicated queue, which assigns their packet ids.
//!
//! Each subscription's cursor is stored together with those *copies*, so a client that reconnects
//! continues behind the last stored page.

use cluster::proto::{self, Publication, RetainedCopy, RetainedCursor, ShardCommand, shard_command::Command};
use cluster::{NamedBody, ProposeError, RetainedBarrier, RetainedRead, RetainedRoom, command};
use mqtt_codec::QoS;
use mqtt_session::{Delivery, Subscription};
use smallvec::SmallVec;

use crate::connection::handle::SessionHandle;
use crate::observe::metrics::Overtaking;
use crate::routing::message::{from_stored, to_stored};
use crate::routing::proposal::is_rejected;

/// How far a subscription has got with its retained messages.
#[derive(Clone)]
pub(crate) struct Cursor {
    pub(super) subscription: Subscription,
    pub(crate) read: RetainedRead,
    /// The number of the SUBSCRIBE, counted within this connection.
    pub(super) subscribe_number: u64,
    /// The Raft read indexes that the pages have to reflect; `None` until the first page is read.
    pub(super) barrier: Option<RetainedBarrier>,
    /// Whether this node's `$SYS` messages, which no shard stores, are still to come.
    pub(super) lacks_sys: bool,
}

/// The messages of one subscription in a page.
pub(crate) struct Part {
    /// The cursor behind these messages.
    pub(super) cursor: Cursor,
    /// The cursor's state in front of them.
    read_before: RetainedRead,
    lacked_sys: bool,
    /// The messages that the connection sends directly.
    pub(super) deliveries: Vec<Delivery>,
    /// The messages that go to the replicated queue.
    pub(super) copies: Vec<(QoS, Publication)>,
    /// The sequence number behind the copies, once they are queued.
    pub(super) queue_end: u64,
    /// Whether the queue had no room. The part is then empty and has to be read again.
    pub(super) is_refused: bool,
}

impl Cursor {
    pub(super) fn is_done(&self) -> bool {
        self.read.is_done() && !self.lacks_sys
    }

    fn stored(&self, read: &RetainedRead) -> RetainedCursor {
        RetainedCursor {
            filter: self.subscription.name.to_string(),
            next: read.position(),
        }
    }
}

impl Part {
    pub(crate) fn empty(cursor: Cursor) -> Self {
        Self {
            read_before: cursor.read.clone(),
            lacked_sys: cursor.lacks_sys,
            cursor,
            deliveries: Vec::new(),
            copies: Vec::new(),
            queue_end: 0,
            is_refused: false,
        }
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &str> {
        let sent = self
            .deliveries
            .iter()
            .map(|copy| copy.publication.topic().as_str());
        sent.chain(self.copies.iter().map(|(_, copy)| copy.topic.as_str()))
    }

    /// Whether the session's shard has to store anything for this part. A cursor that ends within
    /// the first page is not stored.
    pub(crate) fn has_to_store(&self, handle: &SessionHandle, is_first: bool) -> bool {
        let is_tracked = handle.persistent && self.cursor.subscription.options.qos > QoS::AtMostOnce;
        let has_changed = if is_first {
            !self.cursor.read.is_done()
        } else {
            self.cursor.read.position() != self.read_before.position()
        };
        !self.copies.is_empty() || is_tracked && has_changed
    }

    fn refuse(&mut self) {
        self.cursor.read = self.read_before.clone();
        self.cursor.lacks_sys = self.lacked_sys;
        self.deliveries.clear();
        self.copies.clear();
        self.is_refused = true;
    }
}

/// Fills empty parts with the next messages, as far as there is room. After an error they stay
/// empty.
pub(crate) async fn read(
    handle: &SessionHandle,
    barrier: &RetainedBarrier,
    parts: &mut [Part],
    mut room: RetainedRoom,
) -> Result<(), ProposeError> {
    let mut reads: Vec<_> = parts.iter().map(|part| part.cursor.read.clone()).collect();
    let page = handle.shards().next_retained(barrier, &mut reads, room).await?;
    // A value is stored before it is routed, so its copy could overtake the values before it.
    if !Box::pin(handle.shards().await_routed(&page)).await {
        handle.node.metrics.overtaking(Overtaking::RetainedUnrouted);
    }
    room.messages -= page.len();
    for (part, read) in parts.iter_mut().zip(reads) {
        part.cursor.read = read;
        part.cursor.barrier = Some(barrier.clone());
        let filter = part.cursor.subscription.filter.filter();
        if part.cursor.lacks_sys && room.messages > 0 {
            part.cursor.lacks_sys = false;
            for message in handle.node.sys.matching(filter) {
                room.messages = room.messages.saturating_sub(1);
                add(handle, part, to_stored(&message, ""));
            }
        }
    }
    for (number, stored) in page {
        add(handle, &mut parts[number], stored);
    }
    Ok(())
}

fn add(handle: &SessionHandle, part: &mut Part, stored: Publication) {
    let Some(message) = from_stored(&stored) else {
        return;
    };
    // A subscription may be wider than the access rules.
    if !handle.mailbox.receive_filter.allows(message.publication.topic()) {
        return;
    }
    let control_characters = &handle.node.metrics.control_characters;
    control_characters.detect(&stored.publisher, &message.publication);
    let subscription = &part.cursor.subscription;
    let qos = message.qos.min(subscription.options.qos);
    if handle.persistent && qos > QoS::AtMostOnce {
        // RETAIN is set on the delivery only, which tells copies from new values.
        let copy = Publication {
            retain: false,
            publisher: String::new(),
            owner: String::new(),
            ..stored
        };
        return part.copies.push((qos, copy));
    }
    let identifier = (subscription.subscription_id != 0).then_some(subscription.subscription_id);
    part.deliveries.push(Delivery {
        publication: message.publication,
        qos,
        retain: true,
        subscription_ids: SmallVec::from_iter(identifier),
        expires_at: message.expires_at.map(u64::from),
        share: None,
    });
}

/// Adds the copies to the session's queue, and records where each subscription continues.
pub(crate) async fn store(
    handle: &SessionHandle,
    parts: &mut [Part],
    is_first: bool,
) -> Result<(), ProposeError> {
    let mut parts: Vec<_> = parts
        .iter_mut()
        .filter(|part| part.has_to_store(handle, is_first))
        .collect();
    let mut bodies = Vec::new();
    let mut commands = Vec::new();
    if is_first {
        commands.push(command(track(handle, parts.iter().map(|part| &**part))));
    }
    let copies = parts.iter().flat_map(|part| &part.copies);
    let bytes = copies
        .map(|(_, copy)| copy.topic.len() + copy.payload.len())
        .sum();
    if bytes > 0 && !handle.node.admit_retained_copies(handle.client(), bytes).await {
        parts.drain(..).for_each(Part::refuse);
        if !is_first {
            return Ok(());
        }
    }
    commands.extend(parts.iter().map(|part| queue(handle, part, &mut bodies)));
    let responses = handle
        .shards()
        .request_with_bodies(handle.shard, commands, bodies)
        .await?;
    if is_first && responses.first().is_some_and(is_rejected) {
        // Another connection has the session.
        return Err(ProposeError::Gone);
    }
    for (part, response) in parts.iter_mut().zip(&responses[usize::from(is_first)..]) {
        if is_rejected(response) {
            part.refuse();
        } else if let Some(proto::shard_response::Response::Done(done)) = &response.response {
            part.queue_end = done.queue_end;
        }
    }
    Ok(())
}

/// Leaves the retained messages of these empty parts to the session's next connection.
pub(crate) fn postpone(handle: &SessionHandle, parts: impl Iterator<Item = Part>) {
    let parts: Vec<Part> = parts.filter(|part| part.has_to_store(handle, true)).collect();
    if !parts.is_empty() {
        handle.propose_soon(track(handle, parts.iter()));
    }
}

/// The command that records where parts begin, in case that the queue has no room for them.
fn track<'a>(handle: &SessionHandle, parts: impl Iterator<Item = &'a Part>) -> Command {
    Command::TrackRetained(proto::TrackRetained {
        client: handle.client().to_string(),
        epoch: handle.epoch.0,
        cursors: parts.map(|part| part.cursor.stored(&part.read_before)).collect(),
    })
}

/// The command that queues a part. Its messages are added to `bodies`.
fn queue(handle: &SessionHandle, part: &Part, bodies: &mut Vec<NamedBody>) -> ShardCommand {
    let copies = part.copies.iter().map(|(qos, publication)| {
        let body = handle.shards().name_body(publication.clone());
        let digest = body.digest.clone();
        bodies.push(body);
        RetainedCopy {
            digest,
            qos: u32::from(*qos as u8),
        }
    });
    command(Command::QueueRetained(proto::QueueRetained {
        client: handle.client().to_string(),
        epoch: handle.epoch.0,
        cursor: Some(part.cursor.stored(&part.cursor.read)),
        copies: copies.collect(),
    }))
}
