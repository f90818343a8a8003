//! Keeps a requeued dead letter from setting a retained value back. It is still delivered, but
//! without the RETAIN flag if a later value or deletion exists. For a topic in this cluster, the
//! shard decides that by the message's `Original`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use cluster::Date;
use cluster::proto::{Original, Publication};

use crate::failure::{Failure, Kind};
use crate::message::Message;
use crate::target::Context;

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

/// The place of a message or record that was taken in at this date.
pub(crate) fn original_at(context: &Context, date_ms: u64, offset: u64) -> Original {
    Original {
        time_ms: context.operator.time_of(Date::from_unix_ms(date_ms)),
        offset,
        is_requeued: false,
    }
}

/// The place of a message of the backlog. A dead letter of a whole record has its own: it arrived at
/// the record's time, which the producer has chosen.
pub(crate) fn original_of(context: &Context, message: &Message) -> Original {
    let arrival = message.arrival();
    let own = message.publication.original.as_deref().copied();
    Original {
        is_requeued: message.is_requeued(),
        ..own.unwrap_or_else(|| original_at(context, arrival.at_ms, arrival.offset))
    }
}

/// The retained message of a topic. A missing one is empty, like a deletion.
async fn value_of(context: &Context, topic: &str) -> Result<Publication, Failure> {
    let found = context.operator.cluster().shards().retained(topic, 1).await;
    let failure = |error| Failure::new(Kind::Busy, format!("cannot read a retained message yet: {error}"));
    Ok(found.map_err(failure)?.pop().unwrap_or_default())
}
