//! Keeps the incoming messages that this cluster refuses as dead letters.
//!
//! A requeue puts them into the backlog, among the outgoing messages. Their publisher tells them
//! apart, so that they are published here and never sent back.

use std::sync::Arc;

use broker::operator::{Feed, NewMessage};
use cluster::proto::{DeadLetter, Stream, StreamRecord};
use cluster::protocol::KEPT_MESSAGES;
use config::OrderBy;
use mqtt_codec::Publication;
use mqtt_topic::TopicName;

use crate::consume::letters::{BYTES_MAX, message_of, of_message};
use crate::failure::{Failure, Kind, Outcome};
use crate::inlet::Inlet;
use crate::message::Message;
use crate::target::Context;

/// The publisher of these dead letters.
const PUBLISHER: &str = "$remote";

/// Whether a message of the backlog is a requeued dead letter from the remote broker.
pub(crate) fn is_incoming(message: &Message) -> bool {
    message.record.arrival.is_some() && message.publication.publisher == PUBLISHER
}

/// The dead letter for a refused message, unless it is too large for one.
pub(super) fn letter_of(
    context: &Context,
    stream: &Stream,
    message: &NewMessage,
    reason: &str,
) -> Option<(DeadLetter, StreamRecord)> {
    // A node of an older version would send it to the remote broker after a requeue.
    if context.operator.cluster().protocol() < KEPT_MESSAGES {
        return None;
    }
    let wire = message.properties_wire.clone().unwrap_or_default();
    let decoded = Publication::with_properties(TopicName::empty(), wire, None, Default::default());
    let kept = NewMessage {
        // A requeue must not replace a newer retained value.
        retain: false,
        properties: decoded.properties(),
        ..message.clone()
    };
    let now_ms = context.operator.now_ms();
    let mut record = of_message(&kept, PUBLISHER, now_ms);
    context.operator.cluster().shards().stamp(&mut record);
    let failure = DeadLetter {
        offset: 0,
        deliveries: 1,
        member: stream.name.clone(),
        failed_at_ms: now_ms,
        answer: Failure::new(Kind::Permanent, format!("cannot publish it here: {reason}")).text,
    };
    (record.publication.len() <= BYTES_MAX).then_some((failure, record))
}

/// Publishes requeued dead letters. One that is refused again becomes a dead letter again, so it
/// does not hold up the outgoing messages.
pub(super) async fn publish(context: &Context, batch: &[Arc<Message>]) -> Option<Vec<Outcome>> {
    let inlet = Inlet {
        context,
        feed: Feed::Republish,
        publisher: &context.stream.as_ref()?.name,
        order_by: OrderBy::Topic,
    };
    let now_ms = context.operator.now_ms();
    Some(
        inlet
            .send(batch, |letter| Ok(vec![message_of(letter, now_ms)]))
            .await,
    )
}
