//! A batch on its way to the target, and its outcomes.

use std::sync::Arc;

use tokio::time::Instant;

use crate::failure::{Kind, Outcome};
use crate::message::Message;
use crate::window::LAST_ATTEMPTS;

/// Messages in the order of their offsets.
pub(crate) struct Batch {
    pub(crate) messages: Vec<Arc<Message>>,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Purpose {
    /// None of the messages has failed on its own.
    First,
    /// One failed message.
    Retry,
    /// A message that has failed long enough, and the next ones of its publisher. They are sent one
    /// by one until one passes. Those before it then become dead letters, which keeps the order.
    LastChance,
}

/// A batch that was sent.
pub(crate) struct Attempt {
    pub(crate) batch: Batch,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

impl Batch {
    /// Passes the messages to `send`, as their purpose requires.
    pub(crate) async fn send_with<'a, F>(
        &'a self,
        mut send: impl FnMut(&'a [Arc<Message>]) -> F,
    ) -> Vec<Outcome>
    where
        F: Future<Output = Vec<Outcome>>,
    {
        if self.purpose != Purpose::LastChance {
            return send(&self.messages).await;
        }
        let kind_of = |outcome: &Outcome| outcome.failure().map(|failure| failure.kind);
        let mut outcomes = vec![Outcome::Untried; self.messages.len()];
        for (message, outcome) in self.messages.chunks(1).zip(&mut outcomes) {
            for _ in 0..LAST_ATTEMPTS {
                *outcome = send(message).await.pop().unwrap_or(Outcome::Untried);
                if !matches!(kind_of(outcome), Some(Kind::Doubtful | Kind::Unclear)) {
                    break;
                }
            }
            if !matches!(
                kind_of(outcome),
                Some(Kind::Doubtful | Kind::Unclear | Kind::Refused | Kind::Rejected)
            ) {
                break;
            }
        }
        outcomes
    }
}

impl Attempt {
    /// Whether the target has taken any of its messages.
    pub(crate) fn has_passed(&self) -> bool {
        self.outcomes.iter().any(Outcome::is_done)
    }
}
