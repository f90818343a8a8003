//! Timers for the API: list, cancel, back up and restore.

use std::time::{Duration, Instant};

use api::encoding::{Encoding, to_base64};
use api::{CancelledTimers, RestoredTimer, SavedTimer, TimerIds, TimerView, TimersQuery};
use api::{Items, LIMIT_MAX, Page, RestoreResult, SessionsQuery, limit_of};
use axum::Extension;
use broker::operator::Operator;
use bytes::Bytes;
use cluster::proto::{Publication, Timer, TimerQuery};
use cluster::{ShardId, ShardUnavailable};
use hex::FromHex;
use prost::Message;
use tracing::info;

use super::message_view::message_view;
use super::messages::{SHOWN_BYTES, check_filter};
use super::saved::{Lines, decode_author, decode_content, properties_text};
use super::sessions::result_of;
use crate::access::Granted;
use crate::error::AdminError;
use crate::http::{BatchReply, Json, Query, Reply, batch_status, check_count};
use crate::node::ThisNode;
use crate::scope::Scope;

/// Time after which a search returns an empty page.
const SEARCH_LIMIT: Duration = Duration::from_secs(1);

pub(crate) async fn timers(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<TimersQuery>,
) -> Reply<Page<TimerView>> {
    let operator = this.operator()?;
    if query.filter.starts_with("$delayed/") {
        return Err(AdminError::invalid(
            "write the filter without `$delayed/SECONDS/`",
        ));
    }
    check_filter(&query.filter)?;
    let (_, after) = parse_position(&query.after, 1)?;
    let id = query.id.as_deref().map(parse_id).transpose()?;
    let shown_bytes = id.is_none().then_some(SHOWN_BYTES);
    let mut query = TimerQuery {
        after,
        limit: limit_of(query.limit) as u64,
        filter: query.filter,
        by_id: id.is_some(),
        publisher: query.client,
        user: query.user,
        tenant: scope.tenant_name(),
        ids: Vec::from_iter(id),
    };
    let began = Instant::now();
    let mut shards = usize::MAX;
    let page = loop {
        let (page, answered) = operator.cluster().ops().available_timers(&query).await;
        shards = shards.min(answered);
        match page.next {
            Some(next) if page.timers.is_empty() && began.elapsed() < SEARCH_LIMIT => query.after = next,
            _ => break page,
        }
    };
    let messages = page.timers.into_iter().filter_map(|timer| timer.publication);
    let items = messages
        .map(|message| view_of(&operator, &message, shown_bytes))
        .collect();
    let next = page.next.map(|place| format_position(0, &place));
    if shards == 0 {
        return Err(unavailable(ShardUnavailable(ShardId(0))));
    }
    Ok(Json(Page {
        covers: this.covers(&operator, shards),
        ..this.page(&operator, items, next)
    }))
}

pub(crate) async fn cancel_timers(
    scope: Scope,
    this: ThisNode,
    Json(TimerIds { ids }): Json<TimerIds>,
) -> Reply<CancelledTimers> {
    check_count(ids.len(), "ids")?;
    let mut parsed = ids.iter().map(|id| parse_id(id)).collect::<Result<_, _>>()?;
    let operator = this.ready()?;
    if scope.tenant().is_some() {
        parsed = own_timers(&operator, &scope, parsed).await?;
    }
    let cancelled = operator.cancel_timers(parsed).await;
    let cancelled = cancelled.map_err(AdminError::unavailable)?;
    info!(target: "audit", event = "timers cancelled", cancelled, ids = ids.join(","));
    Ok(Json(CancelledTimers { cancelled }))
}

/// Those of the ids that belong to timers of the caller's tenant.
async fn own_timers(
    operator: &Operator,
    scope: &Scope,
    mut ids: Vec<Bytes>,
) -> Result<Vec<Bytes>, AdminError> {
    if ids.is_empty() {
        return Ok(ids);
    }
    ids.sort_unstable();
    ids.dedup();
    let query = TimerQuery {
        tenant: scope.tenant_name(),
        by_id: true,
        ids,
        ..TimerQuery::default()
    };
    let mut own = Vec::new();
    let keep = |message: Publication| own.extend(message.timer.map(|timer| timer.id));
    operator
        .visit_timers(&query, keep)
        .await
        .map_err(AdminError::Unavailable)?;
    Ok(own)
}

pub(crate) async fn save_timers(
    this: ThisNode,
    Extension(granted): Extension<Granted>,
    Query(query): Query<SessionsQuery>,
) -> Reply<Page<SavedTimer>> {
    let operator = this.ready()?;
    let shards = operator.cluster().shards().count();
    let (shard, after) = parse_position(&query.after, shards)?;
    let query = TimerQuery {
        after,
        limit: LIMIT_MAX as u64,
        by_id: true,
        ..TimerQuery::default()
    };
    let page = operator.cluster().ops().timers_in(ShardId(shard), &query).await;
    let page = page.map_err(unavailable)?;
    let next = match page.next {
        Some(place) => Some(format_position(shard, &place)),
        None if shard + 1 < shards => Some(format_position(shard + 1, &[])),
        None => None,
    };
    let messages = page.timers.into_iter().filter_map(|timer| timer.publication);
    let items: Vec<_> = messages.map(|message| saved(&operator, message)).collect();
    for timer in &items {
        granted.permit_user_name(&timer.user)?;
        granted.permit_user_name(&timer.owner)?;
    }
    Ok(Json(this.page(&operator, items, next)))
}

pub(crate) async fn restore_timers(
    this: ThisNode,
    Lines(lines): Lines,
    Json(part): Json<Items<SavedTimer>>,
) -> BatchReply<RestoredTimer> {
    check_count(part.items.len(), "timers")?;
    let ids: Vec<_> = part.items.iter().map(|timer| timer.id.clone()).collect();
    let messages = part.items.into_iter().map(message_of).collect::<Result<_, _>>()?;
    let outcomes = this.ready()?.restore_timers(messages, &lines).await;
    let results = ids.into_iter().zip(outcomes.into_iter().map(result_of));
    let items: Vec<_> = results
        .map(|(id, (outcome, reason))| RestoredTimer { id, outcome, reason })
        .collect();
    let any = |wanted| items.iter().any(|item| item.outcome == wanted);
    let status = batch_status(any(RestoreResult::Failed), any(RestoreResult::Refused));
    Ok((status, Json(Items { items })))
}

pub(super) fn unavailable(ShardUnavailable(shard): ShardUnavailable) -> AdminError {
    AdminError::Unavailable(format!(
        "the timers of shard {} cannot be read: try again",
        shard.0
    ))
}

/// Formats a value for `after`. The list, which merges all shards, uses the number 0.
fn format_position(shard: u16, place: &[u8]) -> String {
    format!("{shard}.{}", hex::encode(place))
}

fn parse_position(after: &str, shards: u16) -> Result<(u16, Bytes), AdminError> {
    if after.is_empty() {
        return Ok((0, Bytes::new()));
    }
    let (shard, place) = after.split_once('.').unwrap_or_default();
    match (shard.parse(), hex::decode(place)) {
        (Ok(shard), Ok(place)) if shard < shards => Ok((shard, place.into())),
        _ => Err(AdminError::wrong_cursor("page")),
    }
}

fn parse_id(id: &str) -> Result<Bytes, AdminError> {
    let wrong = |_| {
        AdminError::Invalid(format!(
            "{id:?} is not a timer id, which has 32 hexadecimal digits"
        ))
    };
    Ok(Bytes::copy_from_slice(&<[u8; 16]>::from_hex(id).map_err(wrong)?))
}

fn view_of(operator: &Operator, message: &Publication, shown_bytes: Option<usize>) -> TimerView {
    let timer = message.timer.clone().unwrap_or_default();
    TimerView {
        id: hex::encode(&timer.id),
        message: message_view(operator, message, shown_bytes),
        key: timer.key,
        due_at_ms: operator.due_at(timer.due_ms),
        due_in_s: timer.due_ms.saturating_sub(operator.now_ms()).div_ceil(1000),
        retain: timer.retain,
    }
}

fn saved(operator: &Operator, message: Publication) -> SavedTimer {
    let properties = properties_text(&message);
    let timer = message.timer.unwrap_or_default();
    SavedTimer {
        id: hex::encode(&timer.id),
        topic: message.topic,
        key: timer.key,
        due_at_ms: operator.due_at(timer.due_ms),
        delay_s: timer.delay_s,
        // Base64 bounds the size: JSON text needs six bytes for each control character.
        payload: to_base64(&message.payload),
        properties,
        qos: message.qos as u8,
        retain: timer.retain,
        expiry_s: timer.expiry_s,
        publisher: message.publisher,
        user: timer.user,
        owner: timer.owner,
        author: timer.author.map(|author| to_base64(&author.encode_to_vec())),
    }
}

fn message_of(saved: SavedTimer) -> Result<Publication, AdminError> {
    let wrong = |reason: &str| AdminError::Invalid(format!("timer {}: {reason}", saved.id));
    let author = saved.author.as_deref().map(decode_author).transpose();
    let timer = Timer {
        id: parse_id(&saved.id)?,
        key: saved.key,
        delay_s: saved.delay_s,
        due_ms: saved.due_at_ms,
        retain: saved.retain,
        expiry_s: saved.expiry_s,
        owner: saved.owner,
        user: saved.user,
        author: author.map_err(wrong)?,
        ..Timer::default()
    };
    let content = decode_content(&saved.payload, Encoding::Base64, saved.properties.as_deref());
    let (payload, properties) = content.map_err(wrong)?;
    Ok(Publication {
        topic: saved.topic,
        properties,
        payload,
        qos: saved.qos.into(),
        publisher: saved.publisher,
        timer: Some(Box::new(timer)),
        ..Publication::default()
    })
}
