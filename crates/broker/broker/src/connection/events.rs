//! Takes events from the mailbox, and passes each to the part of the connection that handles it.
//!
//! An event is a message for the client, or an answer from the cluster. Messages stay in the
//! mailbox while the output is full, as it is on a slow *line* (the network path to the client).
//! Answers and flags, such as a request to close, overtake those messages.

use std::task::Context;

use super::{Connection, End, Stream};
use crate::routing::mailbox::{Close, Event, Flags};

impl<S: Stream> Connection<S> {
    /// Handles events from the mailbox, as long as the socket has room for messages. Returns true
    /// if it took any.
    pub(super) fn poll_mailbox(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        let out_max = self.client.out_max();
        // The session's queue has the older messages, so the mailbox must not starve it.
        self.delivering.send_session_queue(&mut self.client, out_max);
        let mut any = false;
        while self.client.out.len() < out_max && !self.delivering.has_leading_retained(&self.client) {
            // A message takes at least one byte, so `out_max` also bounds their number. It is small
            // on a slow line, so most of a long backlog stays untouched.
            let count_max = out_max;
            let count = self.take_events(count_max, out_max, cx)?;
            any |= count > 0;
            if count < count_max {
                return Ok(any);
            }
        }
        let flags = self.client.handle.mailbox.peek(cx.waker());
        self.apply_flags_after_burst(flags)?;
        Ok(self.take_answers()? || any)
    }

    /// Takes events, and puts those back that find the output full. Returns how many it has taken.
    fn take_events(&mut self, count_max: usize, out_max: usize, cx: &mut Context<'_>) -> Result<usize, End> {
        let mut events = std::mem::take(&mut self.events);
        let mailbox = &self.client.handle.mailbox;
        let flags = mailbox.take_first(count_max, &mut events, cx.waker());
        let count = events.len();
        let mut failure = None;
        let mut begun = None;
        let mut waiting = events.drain(..);
        while self.client.out.len() < out_max
            && let Some(event) = waiting.next()
        {
            if event.is_message() {
                begun = self.delivering.deliver_event(&mut self.client, event, out_max);
            } else {
                failure = failure.or(self.event(event).err());
            }
        }
        if begun.is_some() || waiting.len() > 0 {
            self.client
                .handle
                .mailbox
                .put_back(begun.into_iter().chain(waiting));
        } else {
            drop(waiting);
            // A persistent session gets these messages from its queue.
            if count < count_max
                && let missed @ 1.. = self.client.handle.mailbox.take_missed()
                && !self.client.session.is_durable()
            {
                self.client.session.miss_new(missed.into());
            }
        }
        self.events = events;
        if let Some(end) = failure
            && flags.close.is_none()
        {
            return Err(end);
        }
        self.apply_flags_after_burst(flags)?;
        if flags.queue_grew {
            self.delivering.queue_grew();
        }
        Ok(count)
    }

    /// Waits for the node's lease without reading or writing. The connection can still be closed.
    pub(super) fn pause(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        let flags = self.client.handle.mailbox.peek(cx.waker());
        let cluster = &self.client.node.cluster;
        // `TakenOver` without a new connection means that this node was declared down.
        let is_down =
            matches!(flags.close, Some(Close::TakenOver)) && self.client.handle.mailbox.taken_by().is_none();
        if is_down || !cluster.keeps_clients() {
            return Err(End::Closed(Close::Fenced));
        }
        // The lease may have returned before the mailbox had the waker.
        if cluster.may_acknowledge() {
            cx.waker().wake_by_ref();
        }
        self.apply_flags(flags)
    }

    /// Like `apply_flags`, but an orderly close waits while the next write still tests the line's
    /// speed, so that a fast client gets its backlog first. A move also waits for the other
    /// messages in memory.
    fn apply_flags_after_burst(&mut self, mut flags: Flags) -> Result<(), End> {
        if matches!(flags.close, Some(Close::ShuttingDown | Close::Moving))
            && self.client.probes_line()
            && !self.operation.holds_connack()
        {
            flags.close = None;
        }
        if matches!(flags.close, Some(Close::Moving)) && self.delivering.delays_move(&self.client) {
            flags.close = None;
        }
        self.apply_flags(flags)
    }

    fn apply_flags(&mut self, flags: Flags) -> Result<(), End> {
        if let Some(close) = flags.close {
            return Err(End::Closed(close));
        }
        if let Some(kept) = flags.shed_to {
            super::delivering::shed(&mut self.client, kept);
        }
        if flags.recheck {
            self.client.reload_settings();
            self.reload_limits();
            self.access_handler().recheck()?;
        }
        Ok(())
    }

    /// Applies the rate limits that follow from the configuration and the client's user groups.
    pub(super) fn reload_limits(&mut self) {
        self.publishing.reload_limits(&self.client);
        self.delivering.reload_limits(&self.client);
    }

    /// Handles the answers of the cluster, which do not wait behind messages.
    pub(super) fn take_answers(&mut self) -> Result<bool, End> {
        let answers = self.client.handle.mailbox.take_answers();
        let any = !answers.is_empty();
        let mut outcome = Ok(());
        for answer in answers {
            outcome = outcome.and(self.event(answer));
        }
        outcome.map(|()| any)
    }

    /// Handles an answer. Callers filter messages out, but one that came here would be delivered.
    pub(super) fn event(&mut self, event: Event) -> Result<(), End> {
        let client = &mut self.client;
        match event {
            Event::Deliver { .. } | Event::DeliverOne(_) => self.delivering.deliver_whole(client, event),
            Event::Committed(answer, began) => self.publishing.batch_answered(client, answer, began)?,
            Event::ReceivedStored(sequences) => {
                for sequence in sequences {
                    client.session.pubrec_stored(sequence, &mut client.out);
                }
            }
            Event::Released(packet_id) => self.publishing.released(client, packet_id),
            Event::ReleasedEarly => self.publishing.released_early(),
            Event::Change(change) => self.operation.queue_change(*change),
            Event::Failed => return Err(End::UNCONFIRMED),
        }
        Ok(())
    }
}
