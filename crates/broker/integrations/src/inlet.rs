//! Publishes the messages of a backlog in this cluster: the originals of a `republish`, and the
//! requeued dead letters of a consumer.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::operator::{Feed, NewMessage, Outcome as Published};
use config::OrderBy;

use crate::attempt::order_key;
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::requeue;
use crate::shape::is_batch_full;
use crate::target::Context;

pub(crate) struct Inlet<'a> {
    pub(crate) context: &'a Context,
    pub(crate) feed: Feed,
    pub(crate) publisher: &'a str,
    pub(crate) order_by: OrderBy,
}

impl Inlet<'_> {
    /// Publishes the new messages that `convert` makes of each message, and returns an outcome for
    /// each. An error of `convert` says why a message does not fit.
    pub(crate) async fn send(
        &self,
        batch: &[Arc<Message>],
        convert: impl Fn(&Message) -> Result<Vec<NewMessage>, String>,
    ) -> Vec<Outcome> {
        let mut new_messages = Vec::new();
        let mut bytes = 0;
        // Each entry is the number of new messages for one original, or the reason for having none.
        let mut counts = Vec::new();
        for message in batch {
            counts.push(convert(message).map(|new| {
                let count = new.len();
                bytes += new.iter().map(|new| new.payload.len()).sum::<usize>();
                new_messages.extend(new.into_iter().map(|new| NewMessage {
                    accepted_ms: Some(message.time_ms()),
                    original: Some(requeue::original_of(self.context, message)),
                    retain: new.retain && message.may_retain(),
                    ..new
                }));
                count
            }));
            if is_batch_full(new_messages.len(), bytes) {
                break;
            }
        }
        let results = self
            .context
            .publish(self.feed, self.publisher, new_messages)
            .await;
        let mut results = results.into_iter();
        let outcome = |count| match count {
            Ok(count) => outcome_of(results.by_ref().take(count)),
            Err(reason) => Outcome::rejected(reason),
        };
        let mut outcomes: Vec<_> = counts.into_iter().map(outcome).collect();
        outcomes.resize(batch.len(), Outcome::Untried);
        self.keep_order(batch, &mut outcomes);
        outcomes
    }

    /// Has the messages behind a failed one repeated too, so that the newest comes last.
    fn keep_order(&self, batch: &[Arc<Message>], outcomes: &mut [Outcome]) {
        let mut busy_keys = BTreeSet::new();
        for (message, outcome) in batch.iter().zip(outcomes) {
            let keys = [order_key(message, self.order_by), message.record.topic_key];
            if keys.iter().any(|key| busy_keys.contains(key)) {
                *outcome = Outcome::Untried;
                busy_keys.extend(keys);
            } else if outcome
                .failure()
                .is_some_and(|failure| failure.kind == Kind::Busy)
            {
                busy_keys.extend(keys);
            }
        }
    }
}

/// The outcome of a message, from those of its new messages. A failure outweighs a refusal.
fn outcome_of(results: impl Iterator<Item = Published>) -> Outcome {
    let failures = results.filter_map(|result| match result {
        Published::Done(_) => None,
        Published::Refused(reason)
        | Published::OnlyAbsent(reason)
        | Published::OnlyRetained { cause: reason, .. } => Some(Failure::new(Kind::Permanent, reason)),
        Published::Failed(reason) => Some(Failure::new(Kind::Busy, reason)),
    });
    failures
        .max_by_key(|failure| failure.kind)
        .map_or(Outcome::Done, Outcome::from)
}
