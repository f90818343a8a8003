//! Messages for the API: publish, retain, watch.

use std::iter::zip;
use std::time::Duration;

use api::encoding::encode;
use api::{Message, Outcome, Page, Receipts, ReceiverReceipt, RetainedView, WAIT_MS_MAX, Watched};
use api::{Messages, OneTopic, Outcomes, RetainQuery, RetainedQuery, WatchQuery, limit_of};
use axum::Extension;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{ErrorResponse, NoContent, Response};
use broker::operator::{self, KEY_PROPERTY, NewMessage, Operator, ReceiptTally, ReplyWaiter};
use broker::operator::{WaitingPlace, WatchError};
use cluster::proto::Publication;
use cluster::tag;
use futures_util::stream::unfold;
use mqtt_codec::MessageProperties;
use mqtt_topic::{TopicFilter, TopicName};
use tokio::time::Instant;
use tracing::info;

use super::conditions::{Condition, Tagged, etag};
use super::message_view::message_view;
use super::saved::{Lines, decode_content, properties_text};
use super::tree::nothing_matches;
use super::warned::Warned;
use crate::access::{AccessWatch, Granted};
use crate::audit::Published;
use crate::connection::WAITING_MAX;
use crate::error::AdminError;
use crate::http::{Json, Query, Reply, batch_status, check_count, stream};
use crate::node::ThisNode;
use crate::scope::Scope;

/// Payload bytes shown in a list of retained messages, timers or queued messages.
pub(super) const SHOWN_BYTES: usize = 256;
/// Limit for one page with complete payloads. The rest is on the next page.
const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) async fn retained(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<RetainedQuery>,
) -> Reply<Page<RetainedView>> {
    let operator = this.operator()?;
    let filter = query.filter.as_str();
    check_filter(filter)?;
    let limit = limit_of(query.limit);
    let filters = match scope.tenant() {
        Some(space) if filter.is_empty() => space.filters().into(),
        _ => vec![scope.narrow(filter)?],
    };
    let mut found = Vec::new();
    for filter in &filters {
        let shards = operator.cluster().shards();
        // One more than requested shows whether there is another page.
        let page = shards.retained_page(filter, &query.after, limit + 1).await;
        found.extend(page.map_err(AdminError::unavailable)?);
    }
    found.sort_by(|one, other| one.topic.cmp(&other.topic));
    let mut more = found.len() > limit;
    found.truncate(limit);
    if query.full {
        let mut bytes = 0;
        let fits = found.iter().take_while(|one| {
            let first = bytes == 0;
            bytes += one.payload.len() + one.properties.len() + 64;
            first || bytes <= PAGE_BYTES_MAX
        });
        let fits = fits.count();
        more |= fits < found.len();
        found.truncate(fits);
    }
    let next = found.last().filter(|_| more).map(|last| last.topic.clone());
    let shown_bytes = if query.full { usize::MAX } else { SHOWN_BYTES };
    let mut items = Vec::new();
    for one in &found {
        let mut view = retained_view(&operator, one, Some(shown_bytes));
        // A backup needs the properties only in their encoded form.
        if query.full {
            view.message.properties = properties_text(one);
        }
        items.push(view);
    }
    let mut page: Page<RetainedView> = this.page(&operator, items, next);
    if found.is_empty() && query.after.is_empty() && !query.full && !matches!(filter, "" | "#") {
        page.notes
            .push(nothing_matches(&operator, &this.config, &filters[0]).await);
    }
    Ok(Json(page))
}

pub(crate) async fn retained_message(
    scope: Scope,
    this: ThisNode,
    Query(OneTopic { topic }): Query<OneTopic>,
) -> Result<Tagged<Json<RetainedView>>, AdminError> {
    scope.check_topic(&topic)?;
    let operator = this.operator()?;
    let missing = || AdminError::NotFound(format!("topic `{topic}` has no retained message"));
    let message = find_retained(&operator, &topic).await?.ok_or_else(missing)?;
    let view = retained_view(&operator, &message, None);
    Ok(Tagged(Some(view.etag.clone()), Json(view)))
}

async fn find_retained(operator: &Operator, topic: &str) -> Result<Option<Publication>, AdminError> {
    TopicName::parse(topic.into()).map_err(AdminError::invalid)?;
    let found = operator.cluster().shards().retained(topic, 1).await;
    Ok(found.map_err(AdminError::unavailable)?.pop())
}

pub(crate) async fn delete_retained(
    scope: Scope,
    this: ThisNode,
    Condition(if_tag): Condition,
    Query(OneTopic { topic }): Query<OneTopic>,
) -> Result<Warned<NoContent>, AdminError> {
    scope.check_topic(&topic)?;
    let operator = this.ready()?;
    if if_tag.is_none() && find_retained(&operator, &topic).await?.is_none() {
        let warning = nothing_matches(&operator, &this.config, &topic).await;
        return Ok(Warned(vec![warning], NoContent));
    }
    let nothing = Message {
        topic,
        ..Message::default()
    };
    let mut outcomes = retain_and_audit(&operator, vec![nothing], false, if_tag, &[]).await?;
    let outcome = outcomes
        .pop()
        .ok_or_else(|| AdminError::unavailable("the deletion has no result"))?;
    match outcome.reason {
        None => Ok(Warned(Vec::new(), NoContent)),
        Some(reason) if outcome.refused => Err(AdminError::Invalid(reason)),
        Some(reason) => Err(AdminError::Unavailable(reason)),
    }
}

pub(crate) async fn publish(
    scope: Scope,
    this: ThisNode,
    Extension(granted): Extension<Granted>,
    headers: HeaderMap,
    Json(messages): Json<Messages>,
) -> Result<OutcomeResponse, ErrorResponse> {
    let began = Instant::now();
    let mut messages = checked(messages)?;
    complete_keys(&mut messages, &headers)?;
    let operator = this.ready()?;
    if operator.cluster().awaits_restore() {
        return Err(AdminError::unavailable(api::AWAITS_RESTORE).into());
    }
    for message in &messages {
        if let Err(refused) = permit(&granted, &scope, operator.final_topic(&message.topic), message) {
            let published = Published::to(std::iter::once(&message.topic));
            return Err((Extension(published), refused).into());
        }
    }
    let place = waiting_place(&operator, &messages)?;
    let topics = topics_of(&messages);
    let waiter = expect_reply(&operator, &granted, &mut messages).await?;
    let messages = new_messages(messages, Some(&granted))?;
    if let Some(tenant) = scope.tenant() {
        if operator.exceed_tenant_rate(tenant, &messages) {
            let reason = "these messages exceed what the tenant may publish in a second: split the request";
            return Err(AdminError::TooLarge(reason.to_owned()).into());
        }
        operator
            .pace_tenant(tenant, &messages)
            .await
            .map_err(AdminError::TooFast)?;
    }
    let results = operator.publish(messages, place.as_ref()).await;
    let outcomes = topics.into_iter().zip(results).map(|(topic, published)| Outcome {
        id: published.id,
        timer: published.timer.map(hex::encode),
        receipts: published.receipts.map(receipts_of),
        ..outcome_of(topic, published.outcome)
    });
    let mut outcomes: Vec<Outcome> = outcomes.collect();
    if let (Some((waiter, wait)), Some(place), [outcome]) = (waiter, &place, &mut outcomes[..])
        && outcome.done
    {
        let reply = operator.await_reply(waiter, began + wait, place).await;
        outcome.reply = reply.map(|reply| watched_view(&operator, reply));
    }
    Ok(outcome_response(outcomes))
}

/// Gives messages without the field `idempotency_key` the key from their user property or from the
/// header. The header `K` stands for `K`, `K/1`, `K/2` and so on.
fn complete_keys(messages: &mut [Message], headers: &HeaderMap) -> Result<(), AdminError> {
    let header = headers.get(KEY_PROPERTY).map(|value| value.to_str()).transpose();
    let header = header.map_err(|_| AdminError::invalid("the header Idempotency-Key is not ASCII"))?;
    // The draft of the standard puts the value in quotes.
    let header = header.map(|key| key.trim_matches('"'));
    if header == Some("") {
        return Err(AdminError::invalid("the header Idempotency-Key is empty"));
    }
    for (index, message) in messages.iter_mut().enumerate() {
        let property = message
            .user_properties
            .iter()
            .find(|(name, _)| name == KEY_PROPERTY);
        let default = match (property, header) {
            (Some((_, key)), _) => key.clone(),
            (None, Some(key)) if index == 0 => key.to_owned(),
            (None, Some(key)) => format!("{key}/{index}"),
            (None, None) => continue,
        };
        message.idempotency_key.get_or_insert(default);
    }
    Ok(())
}

/// Begins to wait for a reply, if the request asks for one. A message without correlation data gets
/// some, so that concurrent requests can share a response topic.
async fn expect_reply(
    operator: &Operator,
    granted: &Granted,
    messages: &mut [Message],
) -> Result<Option<(ReplyWaiter, Duration)>, AdminError> {
    let Some(wait_ms) = messages.iter().find_map(|message| message.reply_wait_ms) else {
        return Ok(None);
    };
    let [message] = messages else {
        return Err(AdminError::invalid(
            "`reply_wait_ms` is only for a single message",
        ));
    };
    let topic = message.response_topic.as_ref();
    let topic = topic.filter(|topic| *topic != operator.final_topic(&message.topic));
    let topic = topic
        .ok_or_else(|| AdminError::invalid("`reply_wait_ms` needs a `response_topic` other than `topic`"))?;
    TopicName::parse(topic.as_str().into()).map_err(AdminError::invalid)?;
    // A token that may only publish must not get to read whatever else arrives on the topic.
    let takes_uncorrelated =
        message.correlation_data.is_none() && !matches!(granted.role, api::Role::Publish);
    let correlation = message
        .correlation_data
        .get_or_insert_with(|| match &message.idempotency_key {
            // A repeat has to wait for the reply to the first attempt.
            Some(key) => hex::encode(&granted.key(key.clone()).hash()[16..]),
            None => format!("{:032x}", rand::random::<u128>()),
        });
    let waiter = operator.expect_reply(topic, correlation.clone().into(), takes_uncorrelated);
    let waiter = waiter.await.map_err(AdminError::unavailable)?;
    Ok(Some((waiter, Duration::from_millis(wait_ms.into()))))
}

/// Checks that the caller may publish a message that ends up on `topic`.
fn permit(granted: &Granted, scope: &Scope, topic: &str, message: &Message) -> Result<(), AdminError> {
    scope.check_topic(topic)?;
    message
        .wait_for
        .iter()
        .try_for_each(|client| scope.check_client(client))?;
    if let (Some(_), Some(response_topic)) = (message.reply_wait_ms, &message.response_topic) {
        // The caller gets to read this topic.
        scope.check_topic(response_topic)?;
        granted.permit_topic(response_topic)?;
    }
    granted.permit_topic(topic)
}

/// The request counts for the tenant of the message that waits longest.
fn waiting_place(operator: &Operator, messages: &[Message]) -> Result<Option<WaitingPlace>, AdminError> {
    let waits = messages
        .iter()
        .filter_map(|message| Some((message.wait_ms.max(message.reply_wait_ms)?, &message.topic)));
    let Some((longest, topic)) = waits.max() else {
        return Ok(None);
    };
    if longest > WAIT_MS_MAX {
        return Err(AdminError::Invalid(format!(
            "`wait_ms` is at most {WAIT_MS_MAX}, and so is `reply_wait_ms`"
        )));
    }
    operator
        .waiting_place(operator.final_topic(topic), WAITING_MAX)
        .map(Some)
        .ok_or_else(|| {
            AdminError::Unavailable(format!(
                "{WAITING_MAX} requests wait already, so nothing was published: try again, or subscribe \
                 to $SYS/receipts/# and the response topics"
            ))
        })
}

fn receipts_of(tally: ReceiptTally) -> Receipts {
    let receivers = tally
        .receivers
        .into_iter()
        .map(|(client_id, state)| ReceiverReceipt {
            client_id,
            state: state.event,
            reason: state.reason,
        });
    Receipts {
        delivered: tally.delivered,
        dropped: tally.dropped,
        waiting: tally.waiting,
        receivers: receivers.collect(),
    }
}

pub(crate) async fn retain(
    scope: Scope,
    this: ThisNode,
    Query(RetainQuery { only_missing }): Query<RetainQuery>,
    Lines(lines): Lines,
    Condition(if_tag): Condition,
    Json(messages): Json<Messages>,
) -> Result<OutcomeResponse, AdminError> {
    let messages = checked(messages)?;
    for message in &messages {
        scope.check_topic(&message.topic)?;
        // A restore is exempt from quotas.
        scope.forbid(
            !message.payload.is_empty(),
            "restore retained messages: publish them instead",
        )?;
    }
    let is_for_publish =
        |one: &Message| one.wait_ms.or(one.reply_wait_ms).is_some() || one.idempotency_key.is_some();
    if messages.iter().any(is_for_publish) {
        return Err(AdminError::invalid(
            "`wait_ms` is only for /api/v1/publish, as are `reply_wait_ms` and `idempotency_key`",
        ));
    }
    let operator = this.ready()?;
    let outcomes = retain_and_audit(&operator, messages, only_missing, if_tag, &lines).await?;
    Ok(outcome_response(outcomes))
}

/// Sets or deletes retained messages, and writes the deletions to the audit log.
async fn retain_and_audit(
    operator: &Operator,
    messages: Vec<Message>,
    only_missing: bool,
    if_tag: Option<u64>,
    lines: &[cluster::proto::SavedLine],
) -> Result<Vec<Outcome>, AdminError> {
    if if_tag.is_some() && messages.len() > 1 {
        return Err(AdminError::invalid(
            "a request with a condition must have one message",
        ));
    }
    let are_deletions = Vec::from_iter(messages.iter().map(|message| message.payload.is_empty()));
    let topics = topics_of(&messages);
    let messages = new_messages(messages, None)?;
    let results = operator.retain(messages, only_missing, if_tag, lines).await;
    if if_tag.is_some() && matches!(results[..], [operator::Outcome::Done(false)]) {
        return Err(AdminError::Changed);
    }
    let outcomes = Vec::from_iter(zip(topics, results).map(|(topic, result)| outcome_of(topic, result)));
    let deleted = zip(&outcomes, are_deletions).filter(|(one, is_deletion)| one.done && *is_deletion);
    let topics = Vec::from_iter(deleted.map(|(one, _)| &one.topic));
    if !topics.is_empty() {
        info!(target: "audit", event = "retained messages deleted", deleted = topics.len(), topics = ?topics);
    }
    Ok(outcomes)
}

pub(crate) async fn watch(
    scope: Scope,
    this: ThisNode,
    Extension(access): Extension<AccessWatch>,
    Query(WatchQuery { filter, client }): Query<WatchQuery>,
) -> Result<Response, AdminError> {
    let operator = this.ready()?;
    let watching = operator.watch(&scope.narrow(&filter)?).await;
    let watching = watching.map_err(|error| match error {
        WatchError::Filter(reason) => AdminError::Invalid(reason),
        error => AdminError::Unavailable(error.to_string()),
    })?;
    let source = (watching, client, operator);
    let views = unfold(source, |(mut watching, client, operator)| async move {
        loop {
            let watched = watching.next().await?;
            if client.as_ref().is_none_or(|client| *client == watched.client) {
                let view = watched_view(&operator, watched);
                return Some((view, (watching, client, operator)));
            }
            // A flood from other clients must not keep the connection from noticing its end.
            tokio::task::coop::consume_budget().await;
        }
    });
    Ok(stream(views, access))
}

fn watched_view(operator: &Operator, watched: operator::Watched) -> Watched {
    let (payload, encoding) = encode(&watched.payload);
    let pairs = watched.properties.user_properties.iter();
    Watched {
        at_ms: operator.date_of(watched.at_ms).unix_ms(),
        client_id: watched.client,
        topic: watched.topic,
        qos: watched.qos,
        retain: watched.retain,
        payload,
        encoding,
        user_properties: pairs
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
    }
}

/// Checks the topic filter of a list. An empty one stands for all topics.
pub(super) fn check_filter(filter: &str) -> Result<(), AdminError> {
    if !filter.is_empty() {
        TopicFilter::parse(filter.into()).map_err(AdminError::invalid)?;
    }
    Ok(())
}

fn checked(messages: Messages) -> Result<Vec<Message>, AdminError> {
    let messages = match messages {
        Messages::One(message) => vec![*message],
        Messages::Many(list) => list.messages,
    };
    if messages.is_empty() {
        return Err(AdminError::invalid("the request contains no message"));
    }
    check_count(messages.len(), "messages").map(|()| messages)
}

fn topics_of(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message| message.topic.clone()).collect()
}

/// `sender` is the caller, if the messages are published.
fn new_messages(messages: Vec<Message>, sender: Option<&Granted>) -> Result<Vec<NewMessage>, AdminError> {
    let convert = |mut message: Message| {
        let key = sender.zip(message.idempotency_key.take());
        Ok(NewMessage {
            token_name: sender.and_then(|sender| sender.name.clone()),
            tenant: sender.and_then(|sender| sender.tenant.clone()),
            key: key.map(|(sender, text)| sender.key(text)),
            ..new_message(message)?
        })
    };
    messages.into_iter().map(convert).collect()
}

fn new_message(message: Message) -> Result<NewMessage, AdminError> {
    let wrong = |what: &str| AdminError::Invalid(format!("`{}`: {what}", message.topic));
    if message.wait_for.is_some() && message.wait_ms.is_none() {
        return Err(wrong("`wait_for` needs `wait_ms`"));
    }
    let content = decode_content(&message.payload, message.encoding, message.properties.as_deref());
    let (payload, wire) = content.map_err(wrong)?;
    let properties_wire = message.properties.is_some().then_some(wire);
    let texts = [
        &message.content_type,
        &message.response_topic,
        &message.correlation_data,
    ];
    let fits = |text: &String| text.len() <= usize::from(u16::MAX);
    let mut user = message.user_properties.iter();
    if !(texts.into_iter().flatten().all(fits) && user.all(|(name, value)| fits(name) && fits(value))) {
        return Err(wrong("a property is longer than 65,535 bytes"));
    }
    if let Some(topic) = &message.response_topic {
        TopicName::parse(topic.as_str().into())
            .map_err(|error| wrong(&format!("response_topic: {error}")))?;
    }
    let user_properties = message.user_properties.into_iter();
    let properties = MessageProperties {
        payload_format_indicator: None,
        content_type: message.content_type.map(Into::into),
        response_topic: message.response_topic.map(Into::into),
        correlation_data: message.correlation_data.map(|text| text.into_bytes().into()),
        user_properties: user_properties
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
    };
    Ok(NewMessage {
        topic: message.topic,
        payload,
        qos: message.qos,
        retain: message.retain,
        expiry_s: message.expires_in_s,
        properties,
        properties_wire,
        wait: message.wait_ms.map(|ms| Duration::from_millis(ms.into())),
        wait_for: message.wait_for,
        ..NewMessage::default()
    })
}

fn outcome_of(topic: String, outcome: operator::Outcome) -> Outcome {
    let (done, matched, reason, refused) = match outcome {
        operator::Outcome::Done(matched) => (true, matched, None, false),
        operator::Outcome::Refused(reason)
        | operator::Outcome::OnlyAbsent(reason)
        | operator::Outcome::OnlyRetained { cause: reason, .. } => (false, false, Some(reason), true),
        operator::Outcome::Failed(reason) => (false, false, Some(reason), false),
    };
    Outcome {
        topic,
        done,
        matched,
        reason,
        refused,
        ..Outcome::default()
    }
}

type OutcomeResponse = (StatusCode, Extension<Published>, Json<Outcomes>);

fn outcome_response(items: Vec<Outcome>) -> OutcomeResponse {
    let has_failed = items.iter().any(|outcome| !outcome.done && !outcome.refused);
    let status = batch_status(has_failed, items.iter().any(|outcome| outcome.refused));
    let mut published = Published::to(items.iter().map(|outcome| &outcome.topic));
    published.reply_topic = items
        .iter()
        .find_map(|one| Some(one.reply.as_ref()?.topic.clone()));
    (status, Extension(published), Json(Outcomes { items }))
}

pub(super) fn retained_view(operator: &Operator, stored: &Publication, shown: Option<usize>) -> RetainedView {
    RetainedView {
        shard: u32::from(operator.cluster().shards().shard_of_topic(&stored.topic)),
        message: message_view(operator, stored, shown),
        etag: etag(tag::of_retained(stored)),
        stored_at_ms: (stored.retained_at_s != 0).then(|| u64::from(stored.retained_at_s) * 1000),
    }
}

#[cfg(test)]
mod tests {
    use api::Encoding;
    use broker::operator::beginning;

    use super::*;

    #[test]
    fn shortened_payload_ends_at_a_character() {
        let text = "x".repeat(SHOWN_BYTES - 1) + "ä";
        assert_eq!(beginning(text.as_bytes(), SHOWN_BYTES).len(), SHOWN_BYTES - 1);
        assert_eq!(beginning(&[0xff; 300], SHOWN_BYTES).len(), SHOWN_BYTES);
        assert_eq!(beginning(b"ab", SHOWN_BYTES), b"ab");
    }

    #[test]
    fn invalid_message_is_rejected_with_its_topic() {
        let message = |payload: &str, response: Option<&str>| Message {
            topic: "t".to_owned(),
            payload: payload.to_owned(),
            encoding: Encoding::Base64,
            response_topic: response.map(str::to_owned),
            ..Message::default()
        };
        assert_eq!(&new_message(message("Zm9v", None)).unwrap().payload[..], b"foo");
        for broken in [message("?", None), message("", Some("a/#"))] {
            let Err(AdminError::Invalid(reason)) = new_message(broken) else {
                panic!("an invalid message was accepted");
            };
            assert!(reason.starts_with("`t`: "), "{reason}");
        }
    }
}
