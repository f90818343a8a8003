//! A batch on its way to the target, and its outcomes.

use std::sync::Arc;

use cluster::TenantKey;
use config::OrderBy;
use tokio::time::Instant;

use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;

/// The attempts that a message gets within an overtaking batch, if its failure may be chance. A
/// message that fails in the same way as its predecessor gets only one.
const LAST_ATTEMPTS: usize = 4;

/// Messages with the same order key reach the target in order.
pub(crate) fn order_key(message: &Message, order_by: OrderBy) -> u32 {
    match order_by {
        OrderBy::Publisher => message.record.publisher_key,
        OrderBy::Topic => message.record.topic_key,
    }
}

/// The tenant of a message's order key. So the order never makes one tenant wait for another.
pub(crate) fn tenant_of_key(message: &Message, order_by: OrderBy) -> TenantKey {
    match order_by {
        OrderBy::Publisher => TenantKey::of_topic(&message.publication.publisher),
        OrderBy::Topic => TenantKey::of_topic(&message.publication.topic),
    }
}

/// Messages in the order of their offsets.
pub(crate) struct Batch {
    pub(crate) messages: Vec<Arc<Message>>,
    pub(crate) track: Track,
    /// Whether the batch tests the target with a failing message and the next ones of its order
    /// key. They are sent one by one until one is delivered. The earlier ones then become dead
    /// letters, which keeps the order.
    pub(crate) overtakes: bool,
    /// The target's last success before this batch, unless an outage was suspected at that time.
    pub(crate) worked_at: Option<Instant>,
}

/// A class of messages that may share a batch. Each track has at most one batch in flight,
/// except that the main track can have one for each tenant.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Track {
    /// Messages that have failed.
    Retry,
    /// Messages whose order key has just had a dead letter. They might spoil the batches of others.
    Quarantine,
    Main,
}

impl Track {
    pub(crate) const ALL: [Self; 3] = [Self::Retry, Self::Quarantine, Self::Main];
}

/// A batch that was sent.
pub(crate) struct Attempt {
    pub(crate) batch: Batch,
    pub(crate) outcomes: Vec<Outcome>,
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

impl Batch {
    /// Passes the messages to `send`, together or one by one.
    pub(crate) async fn send_with<'a, F>(
        &'a self,
        mut send: impl FnMut(&'a [Arc<Message>]) -> F,
    ) -> Vec<Outcome>
    where
        F: Future<Output = Vec<Outcome>>,
    {
        if !self.overtakes {
            return send(&self.messages).await;
        }
        let mut outcomes = vec![Outcome::Untried; self.messages.len()];
        let kind_of = |outcome: &Outcome| outcome.failure().map(|failure| failure.kind);
        let mut previous = None;
        for (message, outcome) in self.messages.chunks(1).zip(&mut outcomes) {
            for _ in 0..LAST_ATTEMPTS {
                *outcome = send(message).await.pop().unwrap_or(Outcome::Untried);
                let may_be_random = matches!(
                    kind_of(outcome),
                    Some(Kind::RetryableError | Kind::RetryableRefusal)
                );
                if !may_be_random || kind_of(outcome) == previous {
                    break;
                }
            }
            previous = kind_of(outcome);
            if !previous.is_some_and(|kind| kind.is_ambiguous() || kind == Kind::Permanent) {
                break;
            }
        }
        outcomes
    }
}

impl Attempt {
    pub(crate) fn results(&self) -> impl Iterator<Item = (&Arc<Message>, &Outcome)> {
        self.batch.messages.iter().zip(&self.outcomes)
    }

    pub(crate) fn failures(&self) -> impl Iterator<Item = &Arc<Failure>> {
        self.outcomes.iter().filter_map(Outcome::failure)
    }

    /// Whether the target has taken any of its messages.
    pub(crate) fn has_passed(&self) -> bool {
        self.outcomes.iter().any(Outcome::is_done)
    }
}
