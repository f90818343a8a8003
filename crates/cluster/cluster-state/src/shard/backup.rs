//! Backup and restore of sessions. A backup reads copies of the sessions and their queued messages.
//! A restore commits one `RestoreSession`, and then a `RestoreMessage` for each message.
//!
//! A restore never replaces a live session, and can be repeated after an interruption. A restored
//! session has the backup as its owner until a client connects. Only that long do its messages get
//! their saved numbers; `once` adds later ones to the queue's end. A command either carries its
//! message, or names an already stored one by its digest.

use std::sync::Arc;

use cluster_proto::{
    Ending, Owner, Publication, ReceiptKind, RestoreLimits, RestoreMessage, RestoreSession, StreamPosition,
    Subscription, Tracking, Will, rejected::Reason, shard_response::Response,
};

use super::answer::appended;
use super::connect::after;
use super::deadlines::Due;
use super::dormant::{DORMANT_MS, if_woken};
use super::growth::final_limits;
use super::messages::{is_past, size_of};
use super::queue::{DeliveryOptions, Queue};
use super::session::{NEVER_S, QueueLimits, SessionId, StoredSession};
use super::subscribe::{ParsedSubscription, parse_subscriptions};
use super::{
    ApplyContext, DropReason, Effect, EndReason, MessageId, Outcome, QueueItem, ShardState, answer, once,
    record,
};
use crate::protocol::HARMLESS_RESTORES;

/// Highest sequence number that a restored session may start with. It is far above real ones, and
/// leaves room for later messages.
const SEQUENCE_MAX: u64 = u64::MAX / 2;

/// A session without its messages.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct SessionCopy {
    /// The client id.
    pub client: Arc<str>,
    /// The user name that the client authenticated with.
    pub user: String,
    /// Session Expiry Interval in seconds.
    pub session_expiry_s: u32,
    /// Expiry time, if the client is disconnected and the session expires.
    pub expires_at_ms: Option<u64>,
    /// The subscriptions, ordered by filter.
    pub subscriptions: Vec<Subscription>,
    /// The sequence number of the next message.
    pub next_sequence: u64,
    /// Messages below this number may have been sent.
    pub sent_before: u64,
    /// The messages that the session has missed since its last queued one.
    pub missed_at_end: u64,
    /// The positions of subscriptions that read a stream.
    pub streams: Vec<StreamPosition>,
    /// The retained will. The copy of a session that is not persistent has nothing else.
    pub will: Option<Will>,
}

/// A message of a session's queue, without its body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MessageCopy {
    /// The delivery.
    pub item: QueueItem,
    /// The shared subscription that selected the session.
    pub share_filter: Option<String>,
    /// A `waiting` receipt has reported it in its client's present absence.
    pub is_reported: bool,
}

/// A message of a backup on its way into a queue.
struct SavedDelivery {
    message: MessageId,
    /// `None`: the shard has the message already.
    publication: Option<Publication>,
    size: u64,
    expires_at_ms: u64,
    /// A client has used the session, so the message goes to the end of the queue.
    is_late: bool,
    /// The queue has a delivery with its saved number.
    is_queued: bool,
}

impl ShardState {
    /// The next persistent session after a client id. `with_wills` adds retained wills, and the
    /// other sessions that have one.
    pub fn session_copy_after(&self, client: &str, with_wills: bool, now_ms: u64) -> Option<SessionCopy> {
        for (client, _, session) in self.sessions.after(client) {
            let will = if with_wills { session.retained_will() } else { None };
            let is_persistent = session.expiry_s != 0 && session.is_alive(now_ms);
            if !is_persistent && will.is_none() {
                continue;
            }
            let only_will = SessionCopy {
                client: Arc::clone(client),
                user: session.user.to_string(),
                will,
                ..SessionCopy::default()
            };
            if !is_persistent {
                return Some(only_will);
            }
            let subscriptions = session.subscriptions.iter();
            return Some(SessionCopy {
                session_expiry_s: session.expiry_s,
                expires_at_ms: session.expires_at_ms.map(|at_ms| if_woken(at_ms, now_ms)),
                subscriptions: subscriptions
                    .map(|(filter, options)| options.with_filter(filter))
                    .collect(),
                streams: session.positions(),
                next_sequence: session.queue.next_sequence(),
                missed_at_end: session.queue.missed_before(session.queue.next_sequence()),
                // A connected client may have been sent any of its messages.
                sent_before: if session.connected {
                    session.queue.next_sequence()
                } else {
                    session.queue.sent_before()
                },
                ..only_will
            });
        }
        None
    }

    /// A session's messages from a sequence number on, up to both limits. Returns at least one
    /// message if there is any.
    pub fn message_copies(
        &self,
        client: &str,
        from_sequence: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Vec<MessageCopy> {
        let session = self.sessions.named(client);
        let is_reported =
            |sequence| self.keeps_messages() && session.is_some_and(|one| one.has_reported(sequence));
        let share_of = |sequence| {
            let queue = &session?.queue;
            let (_, delivery) = queue.first_in(sequence..=sequence)?;
            queue.share_of(delivery).map(str::to_owned)
        };
        let (items, _) = self.queue_from(client, from_sequence, messages_max, bytes_max);
        let copy = |item: QueueItem| MessageCopy {
            share_filter: share_of(item.sequence),
            is_reported: is_reported(item.sequence),
            item,
        };
        items.into_iter().map(copy).collect()
    }

    pub(super) fn restore_backup_session(
        &mut self,
        context: &ApplyContext,
        command: RestoreSession,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        if !is_valid(&command) {
            return Err(Reason::Malformed);
        }
        let subscriptions = parse_subscriptions(&command.subscriptions).ok_or(Reason::Malformed)?;
        if let Some(id) = self.sessions.find(&command.client) {
            if self.is_of_backup(id, command.backup) {
                return Ok(self.subscribed(context, id, &subscriptions, vec![true]));
            }
            if self.may_merge(context, id, &command) {
                return self.merge_session(context, id, command, subscriptions, effects);
            }
            let expired = self.sessions.get(id);
            if command.is_dormant || expired.is_some_and(|session| session.is_alive(context.now_ms)) {
                return Err(Reason::SessionExists);
            }
            self.cut_grace_short(id);
            if self
                .end_in_parts(context, id, EndReason::Expired, 0, effects)
                .is_err()
            {
                return Ok(answer::of(Response::Ending(Ending::default())));
            }
        }
        self.last_epoch += 1;
        let expires = !matches!(command.session_expiry_s, 0 | NEVER_S);
        let start_ms = if command.is_dormant {
            DORMANT_MS
        } else {
            context.now_ms
        };
        let expires_at_ms = expires.then(|| after(start_ms, command.expires_in_s));
        let mut queue = Queue::restore(command.next_sequence, command.sent_before, Vec::new());
        if self.keeps_messages() {
            queue.restore_gap(0, command.missed_at_end);
        }
        let session = StoredSession {
            owner: backup_owner(command.backup, self.last_epoch),
            user: command.user.as_str().into(),
            restored_backup: once::backup_of(context, &command),
            expiry_s: command.session_expiry_s,
            expires_at_ms,
            left_at_ms: self.leaving_time_ms(context.now_ms),
            limits: QueueLimits {
                messages_max: command.queue_messages_max,
                bytes_max: command.queue_bytes_max,
                drop_oldest: command.drop_oldest,
            },
            queue,
            ..StoredSession::default()
        };
        let client: Arc<str> = command.client.as_str().into();
        self.deadlines.set(expires_at_ms, Due::Expiry, &client);
        let id = self.sessions.insert(client, session);
        self.totals.sessions += 1;
        self.sessions.session_changed(id);
        self.add_saved_subscriptions(context, id, &subscriptions, command.streams, effects);
        if let Some(will) = command.will {
            self.restore_will(id, *will);
        }
        Ok(self.subscribed(context, id, &subscriptions, vec![false]))
    }

    pub(super) fn add_saved_subscriptions(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        subscriptions: &[ParsedSubscription],
        positions: Vec<StreamPosition>,
        effects: &mut Vec<Effect>,
    ) {
        for (parsed, filter, options) in subscriptions {
            self.add_subscription(context, id, parsed, filter, *options, effects);
        }
        if let Some((_, session)) = self.sessions.get_mut(id) {
            session.set_positions(positions);
        }
        self.sessions.queue_changed(id);
    }

    /// Stores the will of a dormant session. It gets a grace, so that it outlasts its session and
    /// ends with a return.
    fn restore_will(&mut self, id: SessionId, will: Will) {
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return;
        };
        session.will_due_ms = Some(after(DORMANT_MS, will.delay_s.min(session.expiry_s)));
        self.deadlines.set(session.will_due_ms, Due::Will, client);
        self.sessions.replace_will(id, Some(Will { grace_s: 1, ..will }));
    }

    pub(super) fn restore_backup_message(
        &mut self,
        context: &ApplyContext,
        mut command: RestoreMessage,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let publication = command.publication.take().filter(record::is_storable);
        if publication.is_some() != command.digest.is_empty() || !matches!(command.qos, 1 | 2) {
            return Err(Reason::Malformed);
        }
        let found = self.sessions.find(&command.client);
        let has_queue = |id: &SessionId| self.sessions.get(*id).is_some_and(|one| !one.is_only_will());
        let takes_it =
            |id: &SessionId| self.is_of_backup(*id, command.backup) || self.takes_late(*id, &command);
        let id = found
            .filter(has_queue)
            .filter(takes_it)
            .ok_or(Reason::NoSession)?;
        let known = self.messages.digests.find(&command.digest);
        let (size, expires_at_ms) = match (&publication, known.and_then(|known| self.messages.get(known))) {
            (Some(publication), _) => (size_of(publication), publication.expires_at_ms),
            (None, Some(stored)) => (stored.size, stored.expires_at_ms),
            (None, None) => return Err(Reason::NoBody),
        };
        let is_late = !self.is_of_backup(id, command.backup);
        let is_queued = !is_late && self.has_delivery(id, command.sequence);
        match command.limits {
            // The client has the message, and its present session awaits no PUBREL.
            _ if is_late && command.received => return Ok(appended(0, 0)),
            Some(_) if is_queued => return Ok(appended(0, 0)),
            Some(limits) if !is_late => self.set_restore_limits(id, limits),
            _ => {}
        }
        let saved = SavedDelivery {
            message: known.unwrap_or(context.message()),
            publication,
            size,
            expires_at_ms,
            is_late,
            is_queued,
        };
        self.queue_saved(context, id, command, saved, effects)
    }

    /// Queues a message of a backup, unless it has expired or finds no room.
    fn queue_saved(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        mut command: RestoreMessage,
        saved: SavedDelivery,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let keeps_gaps = self.keeps_messages() && !saved.is_late;
        let missed = if keeps_gaps { command.missed } else { 0 };
        let (client, session) = self.sessions.get_mut(id).ok_or(Reason::NoSession)?;
        // After its PUBREC, only the PUBREL is left to send, so the expiry of the message no longer
        // matters.
        let is_expired = is_past(saved.expires_at_ms, context.now_ms) && !command.received;
        let limits = final_limits(session.limits, self.queue_room.as_ref());
        // An expired message behind a gap is queued too. It passes the gap on when it is dropped.
        if (is_expired && missed == 0) || !limits.has_room(&session.queue, 1, saved.size) {
            if keeps_gaps && !saved.is_queued {
                let missed = missed.saturating_add((!is_expired).into());
                session.queue.restore_gap(command.sequence, missed);
                self.sessions.queue_changed(id);
            }
            let outcome = if is_expired {
                ReceiptKind::Expired
            } else {
                ReceiptKind::QueueFull
            };
            // A lack of room is not the command's outcome: a repeated restore may still queue it.
            let is_final = is_expired || context.protocol < HARMLESS_RESTORES;
            if command.tracking() != Tracking::None && is_final && !command.received && !saved.is_queued {
                self.refer_to(saved.message, saved.publication, effects);
                self.report(context, id, saved.message, outcome, effects);
                self.messages.release(saved.message, effects);
            }
            let dropped = u32::from(!is_expired);
            self.count_dropped(id, DropReason::QueueFull, dropped.into(), effects);
            return Ok(appended(0, dropped));
        }
        if saved.is_late {
            command.sequence = session.queue.reserve_sequence();
        }
        if !insert_restored(&mut session.queue, &command, &saved, missed) {
            return Ok(appended(0, 0));
        }
        if session.connected {
            effects.push(session.queue_grew(client));
        }
        if keeps_gaps && command.is_reported && !command.received && command.tracking() != Tracking::None {
            // This is the state after a `waiting` receipt, so none follows below.
            session.queue.set_tracking(command.sequence, Tracking::Outcome);
            session.is_absence_reported = true;
            self.sessions.session_changed(id);
        }
        // An expired one schedules no search, which would drop it before its successor is restored.
        self.note_queued(id, if is_expired { 0 } else { saved.expires_at_ms }, saved.size);
        self.refer_to(saved.message, saved.publication, effects);
        if !is_expired {
            self.report_if_away(context, id, command.sequence, effects);
        }
        Ok(appended(1, 0))
    }

    fn has_delivery(&self, id: SessionId, sequence: u64) -> bool {
        let session = self.sessions.get(id);
        session.is_some_and(|session| session.queue.first_in(sequence..=sequence).is_some())
    }

    /// Sets the queue's limits for one more restored message. The message limit grows as needed by
    /// up to `limits.window`, because the backup also has the messages that were in flight.
    fn set_restore_limits(&mut self, id: SessionId, limits: RestoreLimits) {
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return;
        };
        let extended = limits.messages_max.saturating_add(limits.window.into());
        session.limits.messages_max = (session.queue.len() + 1).clamp(limits.messages_max, extended);
        session.limits.bytes_max = limits.bytes_max;
        self.sessions.session_changed(id);
    }

    /// Adds a reference to a message, and stores it if the command has brought it along.
    fn refer_to(&mut self, message: MessageId, body: Option<Publication>, effects: &mut Vec<Effect>) {
        if let Some(body) = body {
            self.messages.insert(message, body, 0, effects);
        }
        self.messages.add_reference(message);
    }

    /// Whether this backup restored the session, and no client has connected to it since.
    pub(super) fn is_of_backup(&self, id: SessionId, backup: u64) -> bool {
        let session = self.sessions.get(id);
        session.is_some_and(|session| session.owner == backup_owner(backup, session.owner.epoch))
    }
}

impl StoredSession {
    /// Whether a delivery has receipts, and its absent client is owed no further `waiting`.
    fn has_reported(&self, sequence: u64) -> bool {
        let delivery = self.queue.first_in(sequence..=sequence);
        let is_quiet = !self.connected && self.is_absence_reported && self.waiting_due_ms().is_none();
        is_quiet && delivery.is_some_and(|(_, delivery)| delivery.tracking() == Tracking::Outcome)
    }

    fn retained_will(&self) -> Option<Will> {
        let will = self.will.as_ref()?.decode();
        will.publication.as_ref()?.retain.then_some(will)
    }
}

/// Adds a restored delivery behind its gap. Returns false if its number is too high or in use.
fn insert_restored(queue: &mut Queue, command: &RestoreMessage, saved: &SavedDelivery, missed: u64) -> bool {
    let delivery = DeliveryOptions {
        qos: command.qos as u8,
        retain: command.retain,
        share: Some(command.share_filter.as_str()).filter(|share| !share.is_empty()),
        subscription_ids: &command.subscription_ids,
        expires_at_ms: saved.expires_at_ms,
    };
    if !queue.insert_restored(command.sequence, saved.message, saved.size, &delivery) {
        return false;
    }
    if command.received {
        queue.receive(command.sequence);
    } else {
        queue.set_tracking(command.sequence, command.tracking());
    }
    queue.restore_gap(command.sequence, missed);
    // The next gap has fewer unused numbers now.
    queue.restore_gap(command.sequence + 1, 0);
    true
}

fn is_valid(command: &RestoreSession) -> bool {
    let name_fits = !command.client.is_empty() && command.client.len() <= record::NAME_BYTES_MAX;
    let numbers_fit = command.sent_before <= command.next_sequence && command.next_sequence <= SEQUENCE_MAX;
    let is_persistent = command.session_expiry_s != 0;
    let content_fits = match command.will {
        Some(_) => command.is_dormant && (is_persistent || command.subscriptions.is_empty()),
        None => is_persistent,
    };
    name_fits && numbers_fit && content_fits && command.backup != 0
}

/// Marks a session as restored by a backup. Node id 0 is never used, and the next connection
/// replaces the owner.
fn backup_owner(backup: u64, epoch: u64) -> Owner {
    Owner {
        node: 0,
        incarnation: backup,
        epoch,
        arrived_ms: 0,
    }
}
