//! Applies a subscriber's acknowledgements to its session's queue. `Acknowledge` removes deliveries
//! after a PUBACK, a PUBCOMP or a drop, and `Receive` records PUBRECs.
//!
//! A *tracked* delivery causes one receipt, an event that reports its outcome. At QoS 2 the PUBREC
//! causes the receipt and ends the tracking, so that the PUBCOMP causes no second one.

use cluster_proto::{Acknowledge, ReceiptKind, Receive, Tracking};

use super::session::SessionId;
use super::{ApplyContext, Effect, Outcome, ShardState, answer};
use crate::protocol;

impl ShardState {
    /// Removes completed deliveries. Accepted from a closed connection too, as long as no other one
    /// has taken over: removing deliveries is always safe.
    pub(super) fn acknowledge(
        &mut self,
        context: &ApplyContext,
        command: &Acknowledge,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let id = self.last_owned(&command.client, command.epoch)?;
        if let Some(holds_denied) = command.holds_denied {
            self.note_denied(context, id, holds_denied);
        }
        let mut outcomes = command.outcomes();
        for range in &command.ranges {
            let outcome = outcomes.next().unwrap_or(ReceiptKind::Delivered);
            if matches!(outcome, ReceiptKind::Delivered | ReceiptKind::Refused)
                && let Some((_, session)) = self.sessions.get_mut(id)
                && session.queue.has_gaps()
            {
                session.queue.note_sent(range.first..=range.last);
                self.sessions.queue_changed(id);
            }
            while let Some((sequence, delivery)) = self
                .sessions
                .get(id)
                .and_then(|session| session.queue.first_in(range.first..=range.last))
            {
                if outcome == ReceiptKind::Refused
                    && delivery.qos() == 2
                    && context.protocol >= protocol::KEPT_MESSAGES
                {
                    self.keep_refused(context, id, delivery, effects);
                }
                self.finish(context, id, sequence, delivery.message(), outcome, effects);
            }
        }
        Ok(answer::done())
    }

    /// Records whether the connection holds back messages that the access rules deny.
    fn note_denied(&mut self, context: &ApplyContext, id: SessionId, holds_denied: bool) {
        if self.keeps_messages()
            && let Some((_, session)) = self.sessions.get_mut(id)
            && holds_denied != (session.denied_since_ms > 0)
        {
            session.denied_since_ms = if holds_denied { context.now_ms } else { 0 };
            self.sessions.session_changed(id);
        }
    }

    /// Records PUBRECs. The client has these messages, whether or not a PUBCOMP follows.
    pub(super) fn receive(
        &mut self,
        context: &ApplyContext,
        command: &Receive,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let id = self.last_owned(&command.client, command.epoch)?;
        for &sequence in &command.sequences {
            let Some((_, session)) = self.sessions.get_mut(id) else {
                break;
            };
            session.queue.receive(sequence);
            session.queue.note_sent(sequence..=sequence);
            if let Some((_, delivery)) = session.queue.first_in(sequence..=sequence)
                && delivery.is_tracked()
                && delivery.received()
            {
                session.queue.set_tracking(sequence, Tracking::None);
                self.report(context, id, delivery.message(), ReceiptKind::Delivered, effects);
                self.stop_waiting_if_done(id);
            }
        }
        self.sessions.queue_changed(id);
        Ok(answer::done())
    }
}
