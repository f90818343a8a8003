//! The target `republish`: publishes messages again in this cluster.
//!
//! No entry takes a message that any entry has published, or a receipt about one. So every message
//! is republished at most once by each entry, whatever their topics are.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use broker::operator::{NewMessage, Operator, Outcome as Published};
use cluster::fault;
use config::{Integration, OrderBy};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use mqtt_topic::TopicSpace;

use crate::attempt::order_key;
use crate::definition::{Mistake, Open, or_default};
use crate::failure::{Failure, Kind, Outcome};
use crate::health::Source;
use crate::message::Message;
use crate::shape::{Shape, is_batch_full};
use crate::target::{BATCH_MESSAGES, Context, Target};

/// The publisher of the new messages is this prefix and the entry's name.
const PUBLISHER_PREFIX: &str = "$republish/";

pub(crate) fn prepare(name: &str, entry: &Integration) -> Result<(String, Open), Mistake> {
    let shape = Arc::new(Shape::of(entry)?);
    let publisher = format!("{PUBLISHER_PREFIX}{name}");
    let order_by = entry.order_by;
    let batch_max = or_default(entry.batch_max, BATCH_MESSAGES);
    let open = move || {
        Box::new(Republish {
            shape: Arc::clone(&shape),
            publisher: publisher.clone(),
            order_by,
            batch_max,
            operator: OnceLock::new(),
        }) as Box<dyn Target>
    };
    Ok((entry.topic.clone().unwrap_or_default(), Box::new(open)))
}

/// Whether a message was republished, or is a receipt about one that was.
pub(crate) fn is_own(message: &Message) -> bool {
    let stored = &message.publication;
    if stored.publisher.starts_with(PUBLISHER_PREFIX) {
        return true;
    }
    if !stored.topic.starts_with('$') {
        return false;
    }
    let space = TopicSpace::containing(&stored.topic);
    let local = space.and_then(|space| space.to_local_topic_text(&stored.topic));
    if !local.unwrap_or(&stored.topic).starts_with("$SYS/receipts/") {
        return false;
    }
    let receipt: serde_json::Value = serde_json::from_slice(&stored.payload).unwrap_or_default();
    receipt["publisher"]
        .as_str()
        .is_some_and(|publisher| publisher.starts_with(PUBLISHER_PREFIX))
}

struct Republish {
    shape: Arc<Shape>,
    publisher: String,
    order_by: OrderBy,
    batch_max: usize,
    /// Set at the start of the run.
    operator: OnceLock<Operator>,
}

impl Target for Republish {
    fn batch_max(&self) -> usize {
        self.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let mut outcomes = match self.operator.get() {
                Some(operator) => self.publish(operator, batch).await,
                None => Vec::new(),
            };
            outcomes.resize(batch.len(), Outcome::Untried);
            // The messages behind a failed one are repeated too, so that the newest comes last.
            let mut held_keys = BTreeSet::new();
            for (message, outcome) in batch.iter().zip(&mut outcomes) {
                let keys = [order_key(message, self.order_by), message.record.topic_key];
                if keys.iter().any(|key| held_keys.contains(key)) {
                    *outcome = Outcome::Untried;
                    held_keys.extend(keys);
                } else if outcome
                    .failure()
                    .is_some_and(|failure| failure.kind == Kind::Busy)
                {
                    held_keys.extend(keys);
                }
            }
            outcomes
        })
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        self.shape.preview(message)
    }

    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        self.operator.get_or_init(|| context.operator.clone());
        context.health.pass(Source::Connection);
        std::future::ready(()).boxed()
    }
}

impl Republish {
    /// Publishes for the first messages of a batch, and returns their outcomes.
    async fn publish(&self, operator: &Operator, batch: &[Arc<Message>]) -> Vec<Outcome> {
        let has_tenants = operator.cluster().has_tenants();
        let now_ms = operator.now_ms();
        let mut new_messages = Vec::new();
        let mut bytes = 0;
        // Each entry is the number of new messages for one original, or the reason for having none.
        let mut counts = Vec::new();
        for message in batch {
            counts.push(self.shape.messages(message, has_tenants, now_ms).map(|new| {
                let count = new.len();
                bytes += new.iter().map(|new| new.payload.len()).sum::<usize>();
                let accepted_ms = Some(message.time_ms());
                new_messages.extend(new.into_iter().map(|new| NewMessage { accepted_ms, ..new }));
                count
            }));
            if is_batch_full(new_messages.len(), bytes) {
                break;
            }
        }
        let mut publisher = self.publisher.as_str();
        fault!(operator.cluster().faults(), republishes_again => publisher = "a device");
        let mut results = operator.publish_as(publisher, new_messages).await.into_iter();
        let outcome = |count| match count {
            Ok(count) => outcome_of(results.by_ref().take(count)),
            Err(reason) => Outcome::rejected(reason),
        };
        counts.into_iter().map(outcome).collect()
    }
}

/// The outcome of a message, from those of its new messages. A failure outweighs a refusal.
fn outcome_of(results: impl Iterator<Item = Published>) -> Outcome {
    let failures = results.filter_map(|result| match result {
        Published::Done(_) => None,
        Published::Refused(reason) => Some(Failure::new(Kind::Permanent, reason)),
        Published::Failed(reason) => Some(Failure::new(Kind::Busy, reason)),
    });
    failures
        .max_by_key(|failure| failure.kind)
        .map_or(Outcome::Done, Outcome::from)
}
