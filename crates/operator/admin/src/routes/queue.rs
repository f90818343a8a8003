//! The messages in the queue of a persistent session.

use api::{Page, QueueQuery, QueuedMessage, limit_of};
use cluster::proto::{QueuedFacts, SessionOf};

use super::clients::{silent_shard, unknown_client};
use super::message_view::message_view;
use super::messages::SHOWN_BYTES;
use crate::error::AdminError;
use crate::http::{Json, Query, Reply};
use crate::node::ThisNode;
use crate::scope::Scope;

pub(crate) async fn queue(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<QueueQuery>,
) -> Reply<Page<QueuedMessage>> {
    scope.check_client(&query.client)?;
    let operator = this.operator()?;
    let first: u64 = match query.after.as_str() {
        "" => 0,
        after => after.parse().map_err(|_| AdminError::wrong_cursor("page"))?,
    };
    let limit = limit_of(query.id.map_or(query.limit, |_| Some(1)));
    let of = SessionOf {
        client: query.client.clone(),
        // One more than requested shows whether there is another page.
        queue_max: limit as u64 + 1,
        queue_from: query.id.unwrap_or(first),
        with_messages: true,
    };
    let ops = operator.cluster().ops();
    let session = ops.session_of(of).await.map_err(silent_shard)?;
    let session = session.filter(|session| scope.has_session(session));
    let session = session.ok_or_else(|| unknown_client(&query.client))?;
    // A replica reads only a few MiB of messages, and one of protocol 9 returns none.
    let last = session.queue.iter().rposition(|item| item.message.is_some());
    if last.is_none() && !session.queue.is_empty() {
        let reason = "the queue cannot be read: try again, once all nodes run 0.8.0";
        return Err(AdminError::unavailable(reason));
    }
    let end = last.map_or(0, |last| limit.min(last + 1));
    let next = session.queue.get(end).filter(|_| query.id.is_none());
    let next = next.map(|item| item.sequence.to_string());
    let is_wanted = |item: &&QueuedFacts| query.id.is_none_or(|id| id == item.sequence);
    let view = |item: &QueuedFacts| {
        let message = item.message.as_ref().filter(|one| scope.has_topic(&one.topic))?;
        let published_ms = item.receipt_id.as_deref().and_then(time_in_id);
        Some(QueuedMessage {
            id: item.sequence,
            message: message_view(&operator, message, query.id.is_none().then_some(SHOWN_BYTES)),
            receipt_id: item.receipt_id.clone(),
            published_at_ms: published_ms.map(|time| operator.date_of(time).unix_ms()),
            sent_before: item.sequence < session.facts.sent_before,
            received: item.received,
        })
    };
    let items = session.queue[..end].iter().filter(is_wanted).filter_map(view);
    Ok(Json(this.page(&operator, items.collect(), next)))
}

/// A queue stores no times, but the id of a command begins with the cluster's time at its publish.
/// An awaited one has a prefix. That of an integration begins with a letter that is no hex digit.
fn time_in_id(id: &str) -> Option<u64> {
    let id = id.trim_start_matches(broker::AWAITED_ID_PREFIX);
    u64::from_str_radix(id.split_once('-')?.0, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_its_time_whether_or_not_a_request_awaits_it() {
        let awaited = format!("{}1f-2-3", broker::AWAITED_ID_PREFIX);
        assert_eq!(time_in_id("1f-2-3"), Some(0x1f));
        assert_eq!(time_in_id(&awaited), Some(0x1f));
        assert_eq!(time_in_id("r1f-0"), None);
    }
}
