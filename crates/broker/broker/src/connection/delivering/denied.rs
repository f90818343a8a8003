//! Holds back the messages of suspended subscriptions, so that a mistake in the access rules does
//! not erase a queue.
//!
//! A denied message stays in the replicated queue, and allowed ones pass it. When the client's rights
//! change, the queue is read again from the first held message. The session's shard stores the time
//! at which holding began. A day later, the messages that are still denied are dropped.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use cluster::Queued;
use cluster::proto::{self, shard_command::Command};

use super::Delivering;
use crate::connection::Client;
use crate::connection::handle::SessionHandle;
use crate::connection::subscribing::Subscriptions;
use crate::observe::drops::Loss;

const HOLD_MS: u64 = 24 * 3600 * 1000;

/// The messages that this connection holds back. The queue cannot tell them from those that were
/// sent, since it learns of acknowledgements later.
#[derive(Default)]
pub(super) struct HeldMessages {
    /// A sparse bitmap of their sequence numbers, by the first number of each word.
    words: BTreeMap<u64, u64>,
    /// The messages before this number were checked against the client's current rights.
    pub(super) checked_to: u64,
    /// The end of the day on the cluster's clock. `None`: it is over.
    drops_at_ms: Option<u64>,
}

impl HeldMessages {
    fn first(&self) -> Option<u64> {
        let (start, word) = self.words.first_key_value()?;
        Some(start + u64::from(word.trailing_zeros()))
    }

    fn insert(&mut self, sequence: u64) {
        *self.words.entry(sequence / 64 * 64).or_default() |= 1 << (sequence % 64);
    }

    pub(super) fn contains(&self, sequence: u64) -> bool {
        let word = self.words.get(&(sequence / 64 * 64));
        word.is_some_and(|word| word & (1 << (sequence % 64)) != 0)
    }

    /// Forgets the unchecked messages before a number. Some may have left the queue meanwhile.
    fn check_to(&mut self, end: u64) {
        let from = self.checked_to;
        self.checked_to = from.max(end);
        let clear = |start: &u64, word: &mut u64| {
            let bits_from =
                |number: u64| u64::MAX.unbounded_shl(number.saturating_sub(*start).min(64) as u32);
            *word &= !bits_from(from) | bits_from(end);
            *word == 0
        };
        let starts = from / 64 * 64..self.checked_to;
        self.words.extract_if(starts, clear).for_each(drop);
    }

    /// The end of the day on the steady clock.
    pub(super) fn deadline(&self, client: &Client) -> Option<u64> {
        Some(client.steady + self.drops_at_ms?.saturating_sub(client.now()))
    }
}

impl Delivering {
    pub(crate) fn holds_denied(&self) -> bool {
        self.work.held.is_some()
    }

    /// The number below which deliveries may have been sent. Held ones that count as sent would be
    /// delivered even after their expiry.
    pub(crate) fn sent_before(&self, client: &Client) -> u64 {
        let next = client.session.next_sequence();
        match self.work.held.as_ref().and_then(|held| held.first()) {
            Some(first) if !client.session.has_in_flight(first..u64::MAX) => first.min(next),
            _ => next,
        }
    }

    /// Reads the queue again from the first held message.
    pub(crate) fn recheck_held(&mut self) {
        if let Some(held) = &mut self.work.held
            && let Some(first) = held.first()
        {
            held.checked_to = 0;
            self.fetch_from = self.fetch_from.min(first);
            self.sent_to = self.sent_to.min(first);
            self.work.pull = true;
        }
    }

    /// Begins to drop the held messages once their day is over.
    pub(super) fn expire_held(&mut self, client: &Client) {
        if let Some(held) = &mut self.work.held
            && held.drops_at_ms.take_if(|at| *at <= client.now()).is_some()
        {
            self.recheck_held();
        }
    }

    /// Stops holding a fetched message. Returns the number of missed messages before it.
    pub(super) fn release_held(&mut self, queued: &Queued) -> u64 {
        let Some(held) = &mut self.work.held else {
            return queued.missed;
        };
        let mut missed = queued.missed;
        if held.contains(queued.sequence) {
            // A message that was just dropped passes its count on, but that is counted already.
            missed = missed.min(queued.sequence.saturating_sub(held.checked_to));
        }
        held.check_to(queued.sequence + 1);
        missed
    }

    /// Holds a denied message back. Returns false if it has to be dropped. That is usual for a wide
    /// subscription, so only drops at the end of the day count as losses.
    pub(super) fn hold(
        &mut self,
        client: &Client,
        subscriptions: &mut Subscriptions,
        queued: &Queued,
    ) -> bool {
        if !subscriptions.is_suspended_for(&queued.publication.topic) {
            return false;
        }
        let held = self.work.held.get_or_insert_with(|| {
            report_denied(&client.handle, true);
            let at_ms = subscriptions.take_denied_since_ms().unwrap_or(client.now()) + HOLD_MS;
            Box::new(HeldMessages {
                checked_to: queued.sequence + 1,
                drops_at_ms: (client.now() < at_ms).then_some(at_ms),
                ..HeldMessages::default()
            })
        });
        if held.drops_at_ms.is_none() {
            client.node.metrics.lost(Loss::Declined, client.id(), 1);
            return false;
        }
        held.insert(queued.sequence);
        true
    }

    /// Tells the shard when a check has reached the end of the queue and holds no message.
    pub(super) fn finish_check(&mut self, client: &Client, subscriptions: &mut Subscriptions, end: u64) {
        // Parked messages are not checked yet.
        if self.follows_waiting(true, "") {
            return;
        }
        if let Some(held) = &mut self.work.held {
            held.check_to(end);
        }
        let has_ended = self.work.held.take_if(|held| held.words.is_empty()).is_some();
        if has_ended || subscriptions.take_denied_since_ms().is_some() {
            report_denied(&client.handle, false);
        }
    }
}

/// Tells the session's shard whether messages are held back. If the command is lost, the next
/// connection repeats it.
pub(in crate::connection) fn report_denied(handle: &SessionHandle, holds_denied: bool) {
    handle.propose_soon(Command::Acknowledge(proto::Acknowledge {
        client: handle.client().to_string(),
        epoch: handle.epoch.0,
        holds_denied: Some(holds_denied),
        ..proto::Acknowledge::default()
    }));
}
