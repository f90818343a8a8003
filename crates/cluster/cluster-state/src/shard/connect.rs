//! Session ownership: connecting, taking over, disconnecting, and the wills and expiry that follow.
//!
//! A client may connect to any node, but at most one connection owns its session. Each `Connect`
//! gets a higher *epoch*, which the connection's later commands carry as a fencing token.
//!
//! Example: a client with epoch 7 on node 1 reconnects to node 2, and gets epoch 8. `OwnerLost`
//! tells node 1 to close its connection, and a late `Disconnect` with epoch 7 is rejected.
//!
//! Wills and presence events go to the outbox, a replicated queue that the shard's leader
//! publishes. So they survive the failure of the client's node.

use std::sync::Arc;

use cluster_proto::{
    Connect, Connected, Disconnect, DisconnectReason, EndSession, Ending, LastDisconnect, NodeDown,
    Overtaken, Owner, PastConnection, ReceiptKind, ShardResponse, Will, rejected::Reason,
    shard_response::Response,
};

use super::arrivals::arrival_of;
use super::deadlines::Due;
use super::end::Unfinished;
use super::messages::MessageId;
use super::outbox::OutboxBody;
use super::presence::{Departure, arrival};
use super::session::{NEVER_S, QueueLimits, SessionId, StoredSession};
use super::{ApplyContext, Effect, EndReason, Outcome, ShardState, answer, record};
use crate::protocol::{MISSING_WILLS, REUSED_NAMES};

/// Stamps a will with its connection's epoch, which orders it after that connection's messages. The
/// proposer cannot know the epoch yet, and asks for this by setting `qos_switches`.
fn with_epoch(mut will: Will, epoch: u64) -> Will {
    if let Some(publication) = &mut will.publication
        && publication.qos_switches > 0
    {
        publication.publisher_epoch = epoch;
    }
    will
}

impl ShardState {
    pub(super) fn connect(
        &mut self,
        context: &ApplyContext,
        command: Connect,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        if command.client.is_empty() || command.client.len() > record::NAME_BYTES_MAX {
            return Err(Reason::Malformed);
        }
        let stored = self.sessions.named(&command.client);
        let live = stored.filter(|session| session.is_alive(context.now_ms));
        if live.is_some_and(|live| is_closed_to(live, &command)) {
            return Err(Reason::OtherUser);
        }
        if self.is_overtaken(context, &command) {
            let now_ms = context.now_ms;
            return Ok(answer::of(Response::Overtaken(Overtaken { now_ms })));
        }
        if let Some(owner) = self.owner_to_wait_for(&command) {
            return Ok(answer::of(Response::Owned(owner)));
        }
        // An ended session that keeps a will still takes up the client's place in the quota.
        if command.existing_only && live.is_none() && !stored.is_some_and(StoredSession::is_only_will) {
            return Err(Reason::NoSession);
        }
        let previous = self.report_lost_owner(&command.client, effects);
        let resumed = match self.session_to_resume(context, &command, effects) {
            Ok(resumed) => resumed,
            Err(Unfinished) => return Ok(answer::of(Response::Ending(Ending { previous }))),
        };
        let session_present = resumed.is_some();
        let id = match resumed {
            Some(id) => id,
            None => {
                self.totals.sessions += 1;
                self.sessions
                    .insert(command.client.as_str().into(), StoredSession::default())
            }
        };
        self.sessions.set_user(id, &command.user);
        self.last_epoch += 1;
        let owner = Owner {
            node: command.node,
            incarnation: command.incarnation,
            epoch: self.last_epoch,
            arrived_ms: arrival_of(context, &command),
        };
        let (client, session) = self.sessions.get_mut(id).ok_or(Reason::Malformed)?;
        session.owner = owner;
        let event = arrival(context, &command);
        session.presence = event
            .as_ref()
            .and_then(|event| event.connection.clone())
            .map(Box::new);
        session.connected = true;
        session.is_absence_reported = false;
        if context.protocol >= REUSED_NAMES {
            session.has_password = command.has_password;
        }
        session.expiry_s = command.session_expiry_s;
        session.is_expiry_capped = command.is_expiry_capped;
        session.limits = QueueLimits {
            messages_max: command.queue_messages_max,
            bytes_max: command.queue_bytes_max,
            drop_oldest: command.drop_oldest,
        };
        self.owners.insert(session.owner_key(client));
        self.totals.connected += 1;
        // Set the window first: a repeated command is answered from the state, and must agree.
        session.set_window(command.window);
        let response = connected(session, session_present, previous);
        self.sessions
            .replace_will(id, command.will.map(|will| with_epoch(will, owner.epoch)));
        self.sessions.session_changed(id);
        self.await_acknowledgements(context, id, 0);
        if let Some(event) = event {
            self.put_in_outbox(OutboxBody::Presence(event), "", effects);
        }
        Ok(answer::of(Response::Connected(response)))
    }

    pub(super) fn live_session(&self, client: &str, now_ms: u64) -> Option<&StoredSession> {
        let session = self.sessions.named(client);
        session.filter(|session| session.is_alive(now_ms))
    }

    /// Returns the current owner if it is on another node, and the proposer has not closed it yet.
    /// The takeover must wait, because that owner's last acknowledgements may not be committed.
    fn owner_to_wait_for(&self, command: &Connect) -> Option<Owner> {
        let closed_epoch = command.closed_epoch?;
        let session = self.sessions.named(&command.client)?;
        let owner = session.owner;
        let waits = session.connected && owner.node != command.node && owner.epoch > closed_epoch;
        waits.then_some(owner)
    }

    /// Reports the connection that owns the session, if there is one, so that it is closed.
    fn report_lost_owner(&mut self, client: &str, effects: &mut Vec<Effect>) -> Option<Owner> {
        let id = self.sessions.find(client)?;
        let (client, session) = self.sessions.get_mut(id)?;
        if !session.connected {
            return None;
        }
        effects.push(Effect::OwnerLost {
            client: Arc::clone(client),
            node: session.owner.node,
            incarnation: session.owner.incarnation,
            epoch: session.owner.epoch,
        });
        Some(session.owner)
    }

    /// Finds the session that a CONNECT resumes, and ends one that it must not resume. Returns
    /// `None` if there is nothing to resume.
    fn session_to_resume(
        &mut self,
        context: &ApplyContext,
        command: &Connect,
        effects: &mut Vec<Effect>,
    ) -> Result<Option<SessionId>, Unfinished> {
        let Some(id) = self.sessions.find(&command.client) else {
            return Ok(None);
        };
        let departure = Departure {
            reason: DisconnectReason::Takeover.into(),
            is_discarded: command.clean_start,
        };
        self.report_departure(context, id, departure, effects);
        if !self
            .sessions
            .get(id)
            .is_some_and(|session| is_same_user(session, command))
        {
            self.cut_grace_short(id);
        }
        if let Some(reason) = self.reason_to_end(context, command, id) {
            self.end_in_parts(context, id, reason, command.release_max, effects)?;
            // A will that is still there was in its grace, and its client is back.
            if let Some(id) = self.sessions.find(&command.client) {
                self.take_will(id);
            }
            return Ok(None);
        }
        if command.records_takeover {
            self.note_disconnect(context, id, DisconnectReason::Takeover.into(), None, effects);
        }
        Ok(self.resume(context, id, effects))
    }

    fn reason_to_end(&self, context: &ApplyContext, command: &Connect, id: SessionId) -> Option<EndReason> {
        let session = self.sessions.get(id)?;
        // This check comes first: a large session that ends by a clean start counts as expired
        // while it is released in parts.
        if command.clean_start {
            Some(EndReason::CleanStart)
        } else if !session.is_alive(context.now_ms) {
            Some(EndReason::Expired)
        } else if session.connected && session.expiry_s == 0 {
            Some(EndReason::Disconnected)
        } else {
            None
        }
    }

    fn resume(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        effects: &mut Vec<Effect>,
    ) -> Option<SessionId> {
        self.forget_connection(id, None);
        let (client, session) = self.sessions.get_mut(id)?;
        let client = Arc::clone(client);
        // Connecting before the delay is over cancels the will. A will without a delay is published
        // for the lost connection. [MQTT-3.1.3-9]
        let is_due = session.will_due_ms.is_some_and(|due_ms| due_ms <= context.now_ms);
        if let Some(will) = self.take_will(id)
            && (is_due || (will.delay_s == 0 && will.grace_s == 0))
        {
            self.publish_will(context, &client, will.decode(), effects);
        }
        Some(id)
    }

    /// Marks a session as disconnected, and cancels its deadlines. `sent_before` is the first
    /// sequence number that was not sent. Without it, any queued message may have been sent.
    pub(super) fn forget_connection(&mut self, id: SessionId, sent_before: Option<u64>) {
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return;
        };
        self.deadlines.cancel(session.will_due_ms, Due::Will, client);
        self.deadlines
            .cancel(session.expires_at_ms.take(), Due::Expiry, client);
        self.deadlines
            .cancel(session.sweep.due_ms.take(), Due::Sweep, client);
        if let Some(waiting) = &mut session.waiting {
            self.deadlines.cancel(waiting.due_ms.take(), Due::Waiting, client);
        }
        if session.connected {
            session.connected = false;
            session.queue.connection_lost(sent_before);
            self.owners.remove(&session.owner_key(client));
            self.totals.connected -= 1;
        }
        self.sessions.session_changed(id);
    }

    pub(super) fn disconnect(
        &mut self,
        context: &ApplyContext,
        command: &Disconnect,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let id = self.owned(&command.client, command.epoch)?;
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return Ok(answer::done());
        };
        // DISCONNECT cannot change an expiry of 0. [MQTT5 3.14.2.2.2]
        if let Some(expiry_s) = command.session_expiry_s
            && session.expiry_s != 0
        {
            session.is_expiry_capped &= expiry_s >= session.expiry_s;
            session.expiry_s = expiry_s;
        }
        if !command.publish_will {
            self.sessions.replace_will(id, None);
        }
        if let Some(grace_s) = command.will_grace_s {
            self.set_grace(id, grace_s);
        }
        self.date_will(context, id, command.lost_at_ms);
        if command.reason != 0 {
            self.note_disconnect(context, id, command.reason, command.reason_code, effects);
        }
        let departure = Departure {
            reason: command.reason,
            is_discarded: command.is_discarded,
        };
        self.report_departure(context, id, departure, effects);
        self.connection_lost(context, id, command.sent_before, effects);
        self.report_if_away(context, id, 0, effects);
        self.hand_over_named(&command.client, &command.hand_over, effects);
        Ok(answer::done())
    }

    /// Records why a session's connection ends, if it has one.
    fn note_disconnect(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        reason: i32,
        reason_code: Option<u32>,
        effects: &mut Vec<Effect>,
    ) {
        let Some((client, session)) = self.sessions.get_mut(id).filter(|(_, session)| session.connected)
        else {
            return;
        };
        session.last_disconnect = Some(LastDisconnect {
            at_ms: context.now_ms,
            reason,
            reason_code,
        });
        let ends_with_node = [
            DisconnectReason::NodeDown,
            DisconnectReason::ServerShutdown,
            DisconnectReason::Moved,
        ];
        if ends_with_node.map(i32::from).contains(&reason) {
            let connection = PastConnection {
                node: session.owner.node,
                epoch: session.owner.epoch,
                user: session.user.to_string(),
                ending: session.last_disconnect,
                ..PastConnection::default()
            };
            effects.push(Effect::OwnerDown {
                client: Arc::clone(client),
                connection: Box::new(connection),
            });
        }
    }

    /// Handles a closed connection: ends the session, or sets the deadlines for its expiry and
    /// will.
    fn connection_lost(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        sent_before: Option<u64>,
        effects: &mut Vec<Effect>,
    ) {
        self.forget_connection(id, sent_before);
        let left_at_ms = self.leaving_time_ms(context.now_ms);
        let Some((client, session)) = self.sessions.get_mut(id) else {
            return;
        };
        session.left_at_ms = left_at_ms;
        if session.expiry_s == 0 {
            return self.end(context, id, EndReason::Disconnected, effects);
        }
        if session.expiry_s != NEVER_S {
            session.expires_at_ms = Some(after(context.now_ms, session.expiry_s));
            self.deadlines.set(session.expires_at_ms, Due::Expiry, client);
        }
        let Some(will) = &session.will else { return };
        if will.grace_s > 0 {
            self.start_grace(context, id);
        } else if will.delay_s > 0 {
            session.will_due_ms = Some(after(context.now_ms, will.delay_s));
            self.deadlines.set(session.will_due_ms, Due::Will, client);
        } else {
            self.will_due(context, id, effects);
        }
    }

    pub(super) fn end_session(
        &mut self,
        context: &ApplyContext,
        command: &EndSession,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let id = self.sessions.find(&command.client).ok_or(Reason::NoSession)?;
        let is_in_use = |session: &StoredSession| {
            command.only_if_offline && session.connected
                || command.only_if_forgotten && !self.is_forgotten(session, context.now_ms)
        };
        if self.sessions.get(id).is_some_and(is_in_use) {
            return Err(Reason::SessionExists);
        }
        let previous = self.report_lost_owner(&command.client, effects);
        self.report_departure(context, id, DisconnectReason::Administrative.into(), effects);
        self.cut_grace_short(id);
        let reason = EndReason::Requested;
        match self.end_in_parts(context, id, reason, command.release_max, effects) {
            Ok(()) => Ok(answer::done()),
            Err(Unfinished) => Ok(answer::of(Response::Ending(Ending { previous }))),
        }
    }

    pub(super) fn discard_will(&mut self, context: &ApplyContext, client: &str) -> Outcome {
        let id = self.sessions.find(client).ok_or(Reason::NoSession)?;
        let had_will = self.take_will(id).is_some();
        if had_will || context.protocol < MISSING_WILLS {
            return Ok(answer::done());
        }
        Ok(answer::existed(vec![false]))
    }

    pub(super) fn node_down(
        &mut self,
        context: &ApplyContext,
        command: &NodeDown,
        effects: &mut Vec<Effect>,
    ) -> ShardResponse {
        let first = (command.node, 0, Arc::from(""));
        let on_node = self.owners.range(first..).take_while(|(node, incarnation, _)| {
            *node == command.node && *incarnation <= command.incarnation
        });
        let mut clients: Vec<Arc<str>> = on_node.map(|(.., client)| Arc::clone(client)).collect();
        clients.sort_unstable();
        for client in clients {
            if let Some(id) = self.sessions.find(&client) {
                self.report_lost_owner(&client, effects);
                if command.is_recorded {
                    self.note_disconnect(context, id, DisconnectReason::NodeDown.into(), None, effects);
                }
                self.report_departure(context, id, DisconnectReason::NodeDown.into(), effects);
                self.date_will(context, id, 0);
                self.connection_lost(context, id, None, effects);
                self.report_if_away(context, id, 0, effects);
            }
            self.hand_over_named(&client, &command.hand_over, effects);
        }
        answer::done()
    }

    /// Publishes a will through the outbox. Its message expiry starts now.
    pub(super) fn publish_will(
        &mut self,
        context: &ApplyContext,
        client: &str,
        will: Will,
        effects: &mut Vec<Effect>,
    ) {
        let Some(mut publication) = will.publication else {
            return;
        };
        if will.message_expiry_s > 0 {
            publication.expires_at_ms = after(context.now_ms, will.message_expiry_s);
        }
        if publication.publisher.is_empty() {
            publication.publisher = client.to_owned();
        }
        let body = OutboxBody::Will(Box::new(publication), will.author);
        self.put_in_outbox(body, client, effects);
    }

    /// The session, if this connection owns it. A session has one owner at a time.
    pub(super) fn owned(&self, client: &str, epoch: u64) -> Result<SessionId, Reason> {
        let id = self.last_owned(client, epoch)?;
        match self.sessions.get(id) {
            Some(session) if session.connected => Ok(id),
            _ => Err(Reason::StaleEpoch),
        }
    }

    /// The session, if this connection was its last owner, connected or not. That is enough for
    /// commands that only remove deliveries.
    pub(super) fn last_owned(&self, client: &str, epoch: u64) -> Result<SessionId, Reason> {
        let id = self.sessions.find(client).ok_or(Reason::NoSession)?;
        match self.sessions.get(id) {
            Some(session) if session.is_only_will() => Err(Reason::NoSession),
            Some(session) if session.owner.epoch == epoch => Ok(id),
            _ => Err(Reason::StaleEpoch),
        }
    }

    /// Removes a delivery from a queue, reports its outcome if it is tracked, and releases its
    /// message.
    pub(super) fn finish(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        sequence: u64,
        message: MessageId,
        outcome: ReceiptKind,
        effects: &mut Vec<Effect>,
    ) {
        let size = self.messages.get(message).map_or(0, |stored| stored.size);
        let Some((_, session)) = self.sessions.get_mut(id) else {
            return;
        };
        if let Some(delivery) = session.queue.remove(sequence, size) {
            if delivery.is_tracked() {
                self.report(context, id, message, outcome, effects);
                self.stop_waiting_if_done(id);
            }
            self.totals.queued_messages -= 1;
            self.totals.queued_bytes -= size;
            self.messages.release(message, effects);
            self.sessions.queue_changed(id);
        }
    }
}

/// Whether a CONNECT has the session's user. A renewed token in the user name is the same user.
fn is_same_user(session: &StoredSession, command: &Connect) -> bool {
    let is_renewal = command.renewed_epoch != 0 && command.renewed_epoch == session.owner.epoch;
    is_renewal || *session.user == command.user
}

/// Whether the session belongs to another user.
fn is_closed_to(session: &StoredSession, command: &Connect) -> bool {
    command.is_bound_to_user && !is_same_user(session, command) && is_other_user(&session.user, &command.user)
}

/// Whether a session of the user `owner` is closed to `user`. Both are empty for anonymous clients,
/// whose sessions belong to nobody.
pub fn is_other_user(owner: &str, user: &str) -> bool {
    !owner.is_empty() && owner != user
}

pub(super) fn connected(
    session: &StoredSession,
    session_present: bool,
    previous: Option<Owner>,
) -> Connected {
    let subscription = |(filter, options): (&Arc<str>, &super::session::Options)| options.with_filter(filter);
    let first = session.queue.first_sequence();
    Connected {
        epoch: session.owner.epoch,
        session_present,
        previous,
        subscriptions: session.subscriptions.iter().map(subscription).collect(),
        first_sequence: first.saturating_sub(session.queue.missed_before(first)),
        next_sequence: session.queue.next_sequence(),
        inbound_packet_ids: session.inbound.keys().copied().map(u32::from).collect(),
        sent_before: session.queue.sent_before(),
        outbox_number: 0,
        window_before: session.window,
        retained: session.cursors(),
        streams: session.positions(),
        disconnected_at_ms: session.last_disconnect.as_ref().map(|last| last.at_ms),
        is_announced: false,
        denied_since_ms: Some(session.denied_since_ms).filter(|since_ms| *since_ms > 0),
    }
}

pub(super) fn after(now_ms: u64, seconds: u32) -> u64 {
    now_ms.saturating_add(u64::from(seconds) * 1000)
}
