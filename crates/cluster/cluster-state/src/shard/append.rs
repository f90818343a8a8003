//! Appends a published message to the queues of matching sessions. The message is stored once, and
//! each queue holds a reference.
//!
//! A message goes to all plain subscribers, or to the one session in `only_client`, such as the
//! selected member of a shared subscription. A session with several matching subscriptions gets
//! their highest QoS, limited by the message's. QoS 0 is never queued.
//!
//! Another shard (the *source*) may send a message twice, and `sources` filters out the repetition.
//! A *tracked* message causes receipts: events that report the outcome of each delivery.

use std::sync::Arc;

use cluster_proto::{
    Append, Appended, IfUntaken, Publication, ReceiptKind, ShardResponse, Tracking, rejected::Reason,
    shard_response::Response,
};

use super::deadlines::Due;
use super::growth::final_limits;
use super::messages::{is_past, size_of};
use super::queue::DeliveryOptions;
use super::session::{Options, SessionId, StoredSession};
use super::sources::SourceCommand;
use super::tick::sweep_after;
use super::{ApplyContext, DropReason, Effect, MessageId, Outcome, ShardState, answer, record};
use crate::protocol;

/// The most deliveries that make room for one message. A limit that is far below a queue's length is
/// reached over many messages.
const DISPLACED_MAX: u32 = 10_000;

/// A subscription that matches the message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Match {
    pub(super) session: SessionId,
    pub(super) options: Options,
}

impl ShardState {
    pub(super) fn append(
        &mut self,
        context: &ApplyContext,
        mut command: Append,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let publication = command
            .publication
            .take()
            .filter(record::is_storable)
            .ok_or(Reason::Malformed)?;
        let all = command.only_client.is_empty();
        let source_command = match command.source_floor {
            Some(floor) if all => SourceCommand::AppendFrom(floor),
            None if all => SourceCommand::Append,
            Some(floor) => SourceCommand::ShareFrom(&command.share_filter, floor),
            None => SourceCommand::Share(&command.share_filter),
        };
        if self
            .sources
            .has(command.source_shard, command.source_number, source_command)
        {
            return Ok(answer::appended(0, 0));
        }
        let mut matches = std::mem::take(&mut self.matches);
        matches.clear();
        if all {
            self.find_matches(&publication, &mut matches);
        } else if let Some(chosen) = self.find_subscription(&command.only_client, &command.share_filter) {
            matches.push(chosen);
        } else {
            self.matches = matches;
            return Err(Reason::NoSession);
        }
        self.sources.note(
            command.source_shard,
            command.source_number,
            command.source_gaps.as_deref(),
            source_command,
        );
        let is_barred = command
            .repeatable_command
            .is_some_and(|key| self.leave_out_barred(key, context.now_ms, &mut matches));
        let response = if is_barred && matches.is_empty() {
            answer::appended(0, 0)
        } else if command.is_only_destination && command.tracking() != Tracking::None && matches.is_empty() {
            self.report_unmatched(context, publication, effects);
            answer::appended(0, 0)
        } else {
            self.append_to(context, command, publication, &matches, effects)
        };
        self.matches = matches;
        Ok(response)
    }

    /// Queues a message for the matching sessions that have room, or returns it.
    fn append_to(
        &mut self,
        context: &ApplyContext,
        command: Append,
        publication: Publication,
        matches: &[Match],
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        let if_untaken = if self.keeps_messages() {
            command.if_untaken()
        } else {
            IfUntaken::Drop
        };
        let size = size_of(&publication);
        let mut options = AppendOptions {
            share: (!command.only_client.is_empty() && !command.retained)
                .then_some(command.share_filter.as_str()),
            retained: command.retained,
            is_borrowed: command.is_borrowed,
            allows_window: command.allows_window,
            copy_per_identifier: command.copy_per_identifier,
            times_waiting: command.times_waiting,
            tracking: command.tracking(),
            without_room: &[],
            may_overdraw: if_untaken == IfUntaken::Overdraw,
        };
        // These are found before any queue changes, because that changes the shares, and each
        // replica visits the sessions in another order.
        let lacks_room = |id: &SessionId| match if_untaken {
            // A queue at its final limit drops the message by itself, with that reason.
            IfUntaken::Skip => !matches!(self.fit(*id, size, options), Fit::Full),
            _ if command.is_borrowed && self.keeps_messages() => false,
            _ => self.lacks_room(*id, size, command.fair_share.as_deref()),
        };
        let without_room = Vec::from_iter(matches.iter().map(|found| found.session).filter(lacks_room));
        options.without_room = &without_room;
        let is_expired = matches
            .iter()
            .all(|found| self.is_expired_for(context, &publication, found));
        let may_be_refused =
            command.is_returnable || if_untaken == IfUntaken::Return && !without_room.is_empty();
        let is_refused_by_all =
            may_be_refused && !is_expired && self.is_refused_by_all(matches, size, options);
        if if_untaken == IfUntaken::Return && is_refused_by_all {
            let append = Append {
                publication: Some(publication),
                ..command
            };
            return self.returned(context, append, matches, &without_room);
        }
        let refusal = self.refusal_before_protocol_10(&command, matches, &without_room, is_refused_by_all);
        let mut counts = refusal.unwrap_or_else(|| {
            // Sessions match in a different order on each replica, so receipts are collected and
            // sorted. That began with cluster protocol 6, which `allows_window` implies. Even an
            // untracked message can cause receipts, by displacing tracked ones.
            self.unsorted_receipts = command.allows_window.then(Vec::new);
            let counts = self.deliver(context, publication, matches, options, effects);
            self.release_receipts(effects);
            counts
        });
        counts.are_absent = is_refused_by_all && !matches.iter().any(|found| self.is_queuing_online(found));
        answer::of(Response::Appended(counts))
    }

    /// Removes the sessions for which a command was cancelled. Returns true if there were any.
    fn leave_out_barred(&mut self, command: u64, now_ms: u64, matches: &mut Vec<Match>) -> bool {
        self.bars.expire(now_ms);
        let before = matches.len();
        if self.bars.has(command) {
            matches.retain(|found| {
                let entry = self.sessions.entry(found.session);
                entry.is_none_or(|(client, _)| !self.bars.keeps_out(command, client))
            });
        }
        matches.len() < before
    }

    fn report_unmatched(
        &mut self,
        context: &ApplyContext,
        publication: Publication,
        effects: &mut Vec<Effect>,
    ) {
        let id = context.message();
        let tenant = super::TenantKey::of_topic(&publication.topic);
        self.messages.insert(id, publication, 0, effects);
        self.messages.charge(id, tenant);
        self.add_receipt(context, Arc::default(), id, ReceiptKind::NoSubscribers, effects);
    }

    /// Whether a message is meant for queues, and none of them has room or can make any.
    fn is_refused_by_all(&self, matches: &[Match], size: u64, options: AppendOptions<'_>) -> bool {
        let mut receivers = matches.iter().filter(|found| found.options.qos > 0).peekable();
        receivers.peek().is_some()
            && receivers.all(|found| {
                options.lacks_room(found.session)
                    || matches!(self.fit(found.session, size, options), Fit::Full)
            })
    }

    /// Whether a message comes too late for a session. With the expiry 0, it does for an absent one.
    fn is_expired_for(&self, context: &ApplyContext, publication: &Publication, found: &Match) -> bool {
        is_past(publication.expires_at_ms, context.now_ms)
            || publication.has_zero_expiry
                && context.protocol >= protocol::ZERO_EXPIRY
                && !self
                    .sessions
                    .get(found.session)
                    .is_some_and(|session| session.connected)
    }

    pub(super) fn is_queuing_online(&self, found: &Match) -> bool {
        let session = self.sessions.get(found.session);
        found.options.qos > 0 && session.is_some_and(|session| session.connected)
    }

    /// Finds the non-shared subscriptions that match a message, grouped by session. The order of
    /// the sessions differs between replicas.
    fn find_matches(&self, publication: &Publication, matches: &mut Vec<Match>) {
        self.filters.for_each_match(&publication.topic, |subscribers| {
            matches.extend(subscribers.iter().map(|(session, options)| Match {
                session,
                options: *options,
            }));
        });
        // No Local applies to each subscription separately. [MQTT-3.8.3-3]
        matches.retain(|found| {
            !(found.options.no_local && self.is_client(found.session, &publication.publisher))
        });
        matches.sort_by_key(|found| found.session);
    }

    fn is_client(&self, id: SessionId, client: &str) -> bool {
        self.sessions.entry(id).is_some_and(|(name, _)| **name == *client)
    }

    fn find_subscription(&self, client: &str, filter: &str) -> Option<Match> {
        let id = self.sessions.find(client)?;
        let options = self.sessions.get(id)?.subscriptions.get(filter)?;
        Some(Match {
            session: id,
            options: *options,
        })
    }

    fn deliver(
        &mut self,
        context: &ApplyContext,
        publication: Publication,
        matches: &[Match],
        options: AppendOptions<'_>,
        effects: &mut Vec<Effect>,
    ) -> Appended {
        let id = context.message();
        let mut counts = Appended::default();
        // The sessions with a tracked delivery, and its sequence number or its outcome.
        let mut tracked = Vec::new();
        for of_session in matches.chunk_by(|one, other| one.session == other.session) {
            let wanted = of_session
                .iter()
                .map(|found| found.options.qos)
                .max()
                .unwrap_or(0);
            let qos = publication.qos.min(u32::from(wanted)) as u8;
            if qos == 0 {
                continue;
            }
            let session = of_session[0].session;
            let dropped_before = counts.dropped;
            let queued = if self.is_expired_for(context, &publication, &of_session[0]) {
                self.count_dropped(session, DropReason::Expired, 1, effects);
                Err(ReceiptKind::Expired)
            } else if options.lacks_room(session) && !self.may_overdraw(session, options) {
                self.count_dropped(session, DropReason::NoRoom, 1, effects);
                self.miss(session, effects);
                counts.without_room += u32::from(!self.keeps_messages());
                Err(ReceiptKind::NoRoom)
            } else {
                self.enqueue(
                    context,
                    &publication,
                    of_session,
                    qos,
                    options,
                    &mut counts,
                    effects,
                )
                .ok_or(ReceiptKind::QueueFull)
            };
            let dropped = counts.dropped - dropped_before;
            self.count_dropped(session, DropReason::QueueFull, dropped.into(), effects);
            if options.tracking != Tracking::None {
                tracked.push((session, queued));
            }
        }
        if counts.sessions > 0 || !tracked.is_empty() {
            self.messages
                .insert(id, publication, u64::from(counts.sessions), effects);
        }
        for (session, queued) in tracked {
            match queued {
                Ok(sequence) => self.report_if_away(context, session, sequence, effects),
                Err(outcome) => self.report(context, session, id, outcome, effects),
            }
        }
        counts
    }

    fn may_overdraw(&self, id: SessionId, options: AppendOptions<'_>) -> bool {
        options.may_overdraw && self.sessions.get(id).is_some_and(StoredSession::may_overdraw)
    }

    /// Queues the message for one session. Returns its sequence number, or `None` if there is no
    /// room.
    #[expect(
        clippy::too_many_arguments,
        reason = "one step of `deliver`, which has all of them at hand"
    )]
    fn enqueue(
        &mut self,
        context: &ApplyContext,
        publication: &Publication,
        of_session: &[Match],
        qos: u8,
        options: AppendOptions<'_>,
        counts: &mut Appended,
        effects: &mut Vec<Effect>,
    ) -> Option<u64> {
        let id = of_session.first()?.session;
        let size = size_of(publication);
        let dropped_before = counts.dropped;
        if !options.is_borrowed && !self.make_room(context, id, size, options, counts, effects) {
            counts.dropped += 1;
            self.miss(id, effects);
            return None;
        }
        let mut ids = identifiers(of_session);
        ids.sort_unstable();
        let retain_as_published = of_session.iter().any(|found| found.options.retain_as_published);
        let delivery = DeliveryOptions {
            qos,
            retain: options.retained || (publication.retain && retain_as_published),
            share: options.share,
            subscription_ids: &ids,
            expires_at_ms: publication.expires_at_ms,
        };
        let (client, session) = self.sessions.get_mut(id)?;
        session.note_overdraft(size, !options.lacks_room(id));
        let first = session.queue.next_sequence();
        if options.copy_per_identifier && ids.len() > 1 {
            // The copies share the room that was made for one.
            for subscription_ids in mqtt_topic::copies_per_identifier(&ids) {
                session.queue.push(
                    context.message(),
                    size,
                    &DeliveryOptions {
                        subscription_ids,
                        ..delivery
                    },
                );
            }
        } else {
            session.queue.push(context.message(), size, &delivery);
        }
        // The receipt is about the last copy, since a full queue drops the others first.
        let sequence = session.queue.next_sequence() - 1;
        if options.tracking != Tracking::None {
            session.queue.set_tracking(sequence, options.tracking);
        }
        if session.connected {
            effects.push(session.queue_grew(client));
        }
        if options.times_waiting && options.tracking != Tracking::None {
            self.start_waiting(context, id, sequence, counts.dropped > dropped_before);
        }
        for _ in first..=sequence {
            counts.sessions += 1;
            self.note_queued(id, publication.expires_at_ms, size);
        }
        Some(sequence)
    }

    /// Updates totals and deadlines after a message was queued.
    pub(super) fn note_queued(&mut self, id: SessionId, expires_at_ms: u64, size: u64) {
        self.totals.queued_messages += 1;
        self.totals.queued_bytes += size;
        self.schedule_sweep(id, expires_at_ms);
    }

    /// Schedules the search for expired messages, if the session is disconnected.
    pub(super) fn schedule_sweep(&mut self, id: SessionId, expires_at_ms: u64) {
        let keeps_messages = self.keeps_messages();
        if let Some((client, session)) = self.sessions.get_mut(id)
            && !session.connected
            && expires_at_ms != 0
        {
            let due_ms = sweep_after(session, expires_at_ms, keeps_messages);
            if session.sweep.due_ms.is_none_or(|known| due_ms < known) {
                self.deadlines.cancel(session.sweep.due_ms, Due::Sweep, client);
                session.sweep.due_ms = Some(due_ms);
                self.deadlines.set(session.sweep.due_ms, Due::Sweep, client);
            }
        }

        self.sessions.queue_changed(id);
    }

    /// Makes room in a queue, dropping older deliveries if the session's policy allows it. Returns
    /// whether the new message fits.
    fn make_room(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        size: u64,
        options: AppendOptions<'_>,
        counts: &mut Appended,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let mut displaced = 0;
        loop {
            match self.fit(id, size, options) {
                Fit::Free => return true,
                Fit::Full => return false,
                Fit::AfterDropping(..) if displaced == DISPLACED_MAX && self.keeps_messages() => return true,
                Fit::AfterDropping(sequence, message) => {
                    if self.keeps_messages()
                        && let Some((_, session)) = self.sessions.get_mut(id)
                    {
                        session.queue.add_gap(sequence, 1);
                    }
                    self.finish(context, id, sequence, message, ReceiptKind::QueueFull, effects);
                    counts.dropped += 1;
                    displaced += 1;
                }
            }
        }
    }

    #[inline]
    fn fit(&self, id: SessionId, size: u64, options: AppendOptions<'_>) -> Fit {
        let Some(session) = self.sessions.get(id) else {
            return Fit::Full;
        };
        let window = if options.allows_window { session.window } else { 0 };
        let limits = final_limits(session.limits_with_window(window), self.queue_room.as_ref());
        if limits.has_room(&session.queue, 1, size) {
            return Fit::Free;
        }
        if !limits.drop_oldest || (limits.bytes_max != 0 && size > limits.bytes_max) {
            return Fit::Full;
        }
        match session.queue.droppable(session.connected, window) {
            Some((sequence, delivery)) => Fit::AfterDropping(sequence, delivery.message()),
            None => Fit::Full,
        }
    }
}

/// The way in which a new message fits the final limits of a queue.
enum Fit {
    Free,
    Full,
    /// The delivery with this sequence number and message has to go first.
    AfterDropping(u64, MessageId),
}

/// The options of an `Append` that apply to each of its deliveries.
#[derive(Clone, Copy)]
struct AppendOptions<'a> {
    /// The shared subscription that selected the session.
    share: Option<&'a str>,
    /// The message is a retained one, sent because of a new subscription.
    retained: bool,
    /// The member has asked for this message of its group, so the queue's limits do not apply.
    is_borrowed: bool,
    /// A queue may exceed its message limit by the client's window of deliveries in flight.
    allows_window: bool,
    /// A connected client that is slow to acknowledge also causes a `waiting` receipt.
    times_waiting: bool,
    copy_per_identifier: bool,
    tracking: Tracking,
    /// The sessions that have outgrown the room or are above their fair share, sorted.
    without_room: &'a [SessionId],
    /// The message was acknowledged earlier.
    may_overdraw: bool,
}

impl AppendOptions<'_> {
    fn lacks_room(&self, session: SessionId) -> bool {
        self.without_room.binary_search(&session).is_ok()
    }
}

/// Subscription identifiers of all matching subscriptions. [MQTT-3.3.4-3]
fn identifiers(of_session: &[Match]) -> Vec<u32> {
    of_session
        .iter()
        .map(|found| found.options.subscription_id)
        .filter(|id| *id != 0)
        .collect()
}
