//! Keeps a requeued dead letter from setting a retained value back. It is still delivered, but
//! without the RETAIN flag if a later value or deletion exists.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use broker::operator::NewMessage;
use cluster::proto::Publication;
use futures_util::future::try_join_all;
use hash_maps::HashMap;

use crate::failure::{Failure, Kind};
use crate::message::Message;
use crate::target::Context;

/// Most remembered dates. A value without one counts from the time at which it was stored.
const DATES_MAX: usize = 100_000;

/// The dates of the originals of the values that a requeue has stored, by topic and `as_of_ms`.
/// Without them, the first dead letter of a topic would look newer than those behind it.
pub(crate) type OriginalDates = HashMap<(String, u64), u64>;

/// Marks the requeued messages that were retained here, and whose topic has another value by now.
pub(crate) async fn mark_superseded(context: &Context, batch: &[Arc<Message>]) -> Result<(), Failure> {
    for letter in batch.iter().filter(|one| one.publication.retain) {
        if letter.is_requeued() {
            let value = value_of(context, &letter.publication.topic).await?;
            let is_superseded = value.payload != letter.publication.payload;
            letter.is_superseded.store(is_superseded, Relaxed);
        }
    }
    Ok(())
}

/// Clears the RETAIN flag of the new messages whose topic has a value from after their original.
pub(crate) async fn spare_later_values(context: &Context, new: &mut [NewMessage]) -> Result<(), Failure> {
    // Missing values have the empty topic, which no message has.
    let mut dates = HashMap::default();
    for value in values_of(context, new).await? {
        let key = (value.topic.clone(), value.as_of_ms);
        let date_ms = match context.original_dates.lock().get(&key) {
            Some(date_ms) => *date_ms,
            None if value.as_of_ms == 0 => u64::MAX,
            // A value from the same millisecond may be the later one.
            None => context.operator.date_of(value.as_of_ms).unix_ms() + 1,
        };
        dates.insert(value.topic, date_ms);
    }
    for message in new.iter_mut().filter(|message| message.retain) {
        let accepted_ms = message.accepted_ms.unwrap_or_default();
        let latest_ms = dates.entry(message.topic.clone()).or_default();
        message.retain = *latest_ms <= accepted_ms;
        *latest_ms = accepted_ms.max(*latest_ms);
    }
    Ok(())
}

/// Records the dates of the originals for the values that these messages have stored.
pub(crate) async fn remember_dates(context: &Context, new: &[NewMessage]) {
    let values = values_of(context, new).await.unwrap_or_default();
    let mut dates = context.original_dates.lock();
    if dates.len() >= DATES_MAX {
        dates.clear();
    }
    for (message, value) in new.iter().filter(|message| message.retain).zip(values) {
        if value.payload == message.payload {
            let key = (value.topic, value.as_of_ms);
            dates.insert(key, message.accepted_ms.unwrap_or_default());
        }
    }
}

/// The present value for each of the messages with the RETAIN flag.
async fn values_of(context: &Context, new: &[NewMessage]) -> Result<Vec<Publication>, Failure> {
    let retained = new.iter().filter(|message| message.retain);
    try_join_all(retained.map(|message| value_of(context, &message.topic))).await
}

/// The retained message of a topic. A missing one is empty, like a deletion.
async fn value_of(context: &Context, topic: &str) -> Result<Publication, Failure> {
    let found = context.operator.cluster().shards().retained(topic, 1).await;
    let failure = |error| Failure::new(Kind::Busy, format!("cannot read a retained message yet: {error}"));
    Ok(found.map_err(failure)?.pop().unwrap_or_default())
}
