//! Drops the retained messages that a subscription replays, unless they are news here.

use std::sync::Arc;

use broker::operator::{NewMessage, RESTORING_PUBLISHER};
use cluster::proto::Publication;
use futures_util::future::join_all;
use hash_maps::HashMap;
use mqtt_topic::overlaps;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::mirror::Mirror;
use crate::failure::{Failure, Kind};
use crate::health::Source;
use crate::pace::Backoff;
use crate::target::Context;

const READS_AT_ONCE: usize = 64;
/// A larger difference in the end of two equal values means that it was published again.
const EXPIRY_TOLERANCE_MS: u64 = 10_000;

/// The messages without those at `replays` that this cluster has, or whose topic it writes itself.
pub(super) async fn without_known(
    context: &Context,
    mirror: &Mutex<Mirror>,
    outgoing: &[String],
    messages: Vec<NewMessage>,
    replays: &[usize],
) -> Vec<NewMessage> {
    let (Some(stream), [_, ..]) = (&context.stream, replays) else {
        return messages;
    };
    let mut stored = HashMap::default();
    for part in replays.chunks(READS_AT_ONCE) {
        let values = join_all(
            part.iter()
                .map(|place| retained(context, &messages[*place].topic)),
        )
        .await;
        stored.extend(
            values
                .into_iter()
                .flatten()
                .map(|value| (value.topic.clone(), value)),
        );
    }
    let mut news = Vec::new();
    for (place, message) in messages.into_iter().enumerate() {
        let expires_at_ms = message
            .expiry_s
            .map_or(0, |seconds| context.operator.now_ms() + u64::from(seconds) * 1000);
        let is_known = |value: &Publication| {
            let is_written_here = value.publisher != stream.name && value.publisher != RESTORING_PUBLISHER;
            let is_own = is_written_here && outgoing.iter().any(|filter| overlaps(filter, &value.topic));
            is_own
                || value.payload == message.payload
                    && value.expires_at_ms.abs_diff(expires_at_ms) < EXPIRY_TOLERANCE_MS
        };
        let was_cleared = || message.expiry_s.is_none() && mirror.lock().has_imported(&message);
        if replays.binary_search(&place).is_ok()
            && stored.get(&message.topic).map_or_else(was_cleared, is_known)
        {
            continue;
        }
        // A later message of the batch is compared with this one.
        if message.retain {
            let value = Publication {
                payload: message.payload.clone(),
                publisher: stream.name.clone(),
                expires_at_ms,
                ..Publication::default()
            };
            stored.insert(message.topic.clone(), value);
        }
        news.push(message);
    }
    news
}

/// The retained message of a topic. It waits while the shard is not available, as a publish would.
async fn retained(context: &Context, topic: &str) -> Option<Publication> {
    let mut backoff = Backoff::default();
    loop {
        match context.operator.cluster().shards().retained(topic, 1).await {
            Ok(mut found) => {
                context.health.pass(Source::Inbound);
                return found.pop();
            }
            Err(error) => {
                let failure = Failure::new(
                    Kind::Unavailable,
                    format!("cannot read a retained message yet: {error}"),
                );
                context.health.fail(Source::Inbound, &Arc::new(failure));
                sleep(backoff.next_delay()).await;
            }
        }
    }
}
