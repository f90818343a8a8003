//! Decides whether a client's messages may wait for a *round*, a periodic batch of Raft proposals.
//!
//! Rounds save disk syncs, but delay the *answer* (PUBACK or PUBREC). A sensor that publishes once
//! a second does not notice that. A client that sends each message after the last answer would be
//! slowed to one message a round. So messages wait only if their client pauses after its answers,
//! or goes on publishing without them. Requests and responses never wait.
//!
//! A client earns *credit* by publishing while answers are outstanding. It loses credit when it
//! falls silent before an answer, above all at its *window*, its limit of unanswered messages.

use cluster::{ROUND_MAX, RoundRole};
use mqtt_codec::QoS;

/// A client that pauses this long after an answer did not wait for it.
const PAUSE_MS: u64 = 5 * ROUND_MAX.as_millis() as u64;
/// A client that is silent this long before an answer may have waited for it.
const SILENCE_MS: u64 = 6;
/// The most rounds that a client loses when it begins to wait for its answers.
const CREDIT_MAX: u8 = 8;
/// A window that stops its client in every third round uses up the credit of the other two.
const FULL_WINDOW_COST: u8 = 3;
/// The first credit outlasts one full window, because a random flow sometimes seems to have one.
const TRIAL_CREDIT: u8 = FULL_WINDOW_COST + 1;
/// The time for which a client earns no credit after it has lost all. It doubles with each loss.
const DISTRUST_MS_MIN: u64 = 125;
const DISTRUST_MS_MAX: u64 = 16_000;

/// The way in which one client publishes. Times are those of the steady clock.
pub(super) struct Patience {
    /// A message from this time on follows a pause.
    pause_ends_at: u64,
    /// Whether the client has published since the last answer or delivery.
    has_published: bool,
    /// Whether the latest messages may wait for a round.
    can_wait: bool,
    /// The client's record, from the first time that it has two unanswered messages.
    flow: Option<Box<Flow>>,
}

/// The evidence that a client goes on without its answers.
#[derive(Default)]
struct Flow {
    /// The times of the first and the last message since the last answer.
    sent: Option<(u64, u64)>,
    /// The number of gaps between those messages.
    gaps: u64,
    /// The most unanswered messages so far, which may be the client's limit.
    window: usize,
    /// The client's messages wait for rounds while this is above 0.
    credit: u8,
    distrust_ms: u64,
    distrusted_until: u64,
}

impl Flow {
    fn note_answer(&mut self, steady: u64, unanswered: usize) {
        let Some((first, last)) = self.sent.take() else {
            return;
        };
        let is_window_full = unanswered == self.window;
        if unanswered > self.window {
            // Earlier doubts were about a smaller window.
            self.window = unanswered;
            self.distrust_ms = 0;
        }
        let silent_ms = steady.saturating_sub(last);
        let usual_gap_ms = (last - first).div_ceil(self.gaps.max(1));
        if is_window_full && silent_ms > usual_gap_ms + 1 {
            self.lose(FULL_WINDOW_COST, steady);
        } else if silent_ms >= SILENCE_MS {
            self.lose(1, steady);
        } else if last > first && steady >= self.distrusted_until {
            if self.credit == 0 {
                self.credit = TRIAL_CREDIT;
            } else if last >= first + SILENCE_MS {
                // A quicker answer would prove nothing.
                self.credit = (self.credit + 1).min(CREDIT_MAX);
            }
            if self.credit == CREDIT_MAX {
                self.distrust_ms = 0;
            }
        }
    }

    fn lose(&mut self, credit: u8, steady: u64) {
        if self.credit > 0 && self.credit <= credit {
            self.distrust_ms = (2 * self.distrust_ms).clamp(DISTRUST_MS_MIN, DISTRUST_MS_MAX);
            self.distrusted_until = steady + self.distrust_ms;
        }
        self.credit = self.credit.saturating_sub(credit);
    }
}

impl Patience {
    /// Begins at the time of the CONNACK, which counts as the first answer.
    pub(super) fn new(steady: u64) -> Self {
        Self {
            pause_ends_at: steady + PAUSE_MS,
            has_published: false,
            can_wait: false,
            flow: None,
        }
    }

    /// Counts the time between two connections as a pause.
    pub(super) fn note_absence(&mut self, absent_ms: u64) {
        if absent_ms >= PAUSE_MS {
            self.pause_ends_at = 0;
        }
    }

    /// Records a PUBLISH. `is_request` marks a request or response, for which somebody else waits.
    #[inline]
    pub(super) fn note_publish(&mut self, steady: u64, qos: QoS, is_request: bool) {
        let mut can_wait = steady >= self.pause_ends_at;
        if qos > QoS::AtMostOnce
            && let Some(flow) = &mut self.flow
        {
            flow.gaps = flow.sent.map_or(0, |_| flow.gaps + 1);
            flow.sent = Some((flow.sent.map_or(steady, |(first, _)| first), steady));
            can_wait |= flow.credit > 0;
        }
        // Messages share their proposals, so an urgent one decides until it is answered.
        self.can_wait = can_wait && !is_request && (self.can_wait || !self.has_published);
        self.has_published = true;
    }

    /// Records an answer. `unanswered` counts the messages whose PUBACK or PUBREC is not sent yet.
    pub(super) fn note_answer(&mut self, steady: u64, unanswered: usize) {
        self.pause_ends_at = steady + PAUSE_MS;
        self.has_published = false;
        match &mut self.flow {
            Some(flow) => flow.note_answer(steady, unanswered),
            None if unanswered > 1 => self.flow = Some(Box::default()),
            None => {}
        }
    }

    /// Records a message to the client. Its next one may be a reply.
    pub(super) fn note_delivery(&mut self, steady: u64) {
        self.pause_ends_at = steady + PAUSE_MS;
        self.has_published = false;
        if let Some(flow) = &mut self.flow {
            flow.lose(CREDIT_MAX, steady);
        }
    }

    /// The role of the latest messages, and of their PUBRELs.
    pub(super) fn role(&self) -> RoundRole {
        if self.can_wait {
            RoundRole::Starts
        } else {
            RoundRole::Skips
        }
    }
}

#[cfg(test)]
mod tests;
