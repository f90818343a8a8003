//! Lists tenants with their usage and quotas.

use std::collections::BTreeMap;

use api::{Page, TenantQuotas, TenantView, TenantsQuery, Volume, limit_of};
use axum::extract::Path;
use broker::config;
use broker::operator::Operator;
use cluster::proto::{Amount, BanKind, TenantQuery, TenantUsage};
use mqtt_topic::TopicSpace;

use super::access_lists::ban_view;
use super::warned::Warned;
use crate::error::AdminError;
use crate::http::{Json, Query, Reply, end_page};
use crate::last_known::stream_status;
use crate::node::{MemberNames, ThisNode};
use crate::scope::Scope;

pub(crate) async fn tenants(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<TenantsQuery>,
) -> Reply<Page<TenantView>> {
    let operator = this.operator()?;
    if !operator.cluster().has_tenants() {
        let mut page = this.page(&operator, Vec::new(), None);
        page.notes.push(NO_TENANTS.to_owned());
        return Ok(Json(page));
    }
    if let Some(own) = scope.tenant() {
        let mut page = only(&this, &scope, &operator, own.name()).await;
        page.items
            .retain(|tenant| tenant.name.starts_with(&query.filter) && tenant.name > query.after);
        return Ok(Json(page));
    }
    let limit = limit_of(query.limit);
    let first = query.filter.clone().max(query.after + "\0");
    // One more than requested shows whether there is another page.
    let mut page = listed(&this, &operator, first, limit + 1).await;
    page.items.retain(|tenant| tenant.name.starts_with(&query.filter));
    page.next = end_page(&mut page.items, limit, |last| last.name.clone());
    Ok(Json(page))
}

pub(crate) async fn tenant(
    scope: Scope,
    this: ThisNode,
    Path(name): Path<String>,
) -> Result<Warned<Json<TenantView>>, AdminError> {
    let operator = this.operator()?;
    let space = space_of(&operator, &name)?;
    scope.forbid(scope.tenant() != Some(&space), "look at other tenants")?;
    let mut page = only(&this, &scope, &operator, &name).await;
    Ok(Warned(page.notes, Json(page.items.remove(0))))
}

/// A page with exactly this tenant.
async fn only(this: &ThisNode, scope: &Scope, operator: &Operator, name: &str) -> Page<TenantView> {
    let mut page = listed(this, operator, name.to_owned(), 1).await;
    if page.covers.shards < page.covers.of {
        page.notes
            .push("Some shards did not respond, so the stored amounts are too low.".to_owned());
    }
    page.items.retain(|tenant| tenant.name == name);
    if page.items.is_empty() {
        page.notes.push(format!(
            "The tenant {name:?} stores nothing, and has had no client."
        ));
        let usage = TenantUsage {
            name: name.to_owned(),
            ..TenantUsage::default()
        };
        page.items.push(view(operator, usage, Amount::default()));
    }
    if let (Some(_), Some(suspension)) = (scope.tenant(), &mut page.items[0].suspension) {
        suspension.reason.clear();
        suspension.etag.clear();
    }
    page
}

const NO_TENANTS: &str = "This cluster has no tenants: `tenants.from` is empty.";

/// Checks the name of a tenant.
pub(super) fn space_of(operator: &Operator, name: &str) -> Result<TopicSpace, AdminError> {
    if !operator.cluster().has_tenants() {
        return Err(AdminError::Conflict(NO_TENANTS.to_owned()));
    }
    TopicSpace::new(name).map_err(|_| {
        AdminError::Invalid(format!(
            "{name:?} is not a tenant's name: that is one topic level of at most 64 bytes, without + and #"
        ))
    })
}

/// The messages in the streams and groups of each tenant that has any of those.
pub(super) async fn stream_amounts(operator: &Operator) -> BTreeMap<String, Amount> {
    let mut amounts = BTreeMap::<String, Amount>::new();
    for status in stream_status(operator).await {
        let Some(space) = TopicSpace::of_stream(&status.stream.name, &status.stream.filters) else {
            continue;
        };
        let amount = amounts.entry(space.name().to_owned()).or_default();
        for facts in status.partitions.iter().flatten() {
            amount.count += facts.messages;
            amount.bytes += facts.bytes;
        }
    }
    amounts
}

/// Up to `limit` tenants from the name `first` on.
async fn listed(this: &ThisNode, operator: &Operator, first: String, limit: usize) -> Page<TenantView> {
    let query = TenantQuery {
        first,
        limit: limit as u64,
        ..TenantQuery::default()
    };
    let ops = operator.cluster().ops();
    let (tenants, streams) = tokio::join!(ops.tenants(&query), stream_amounts(operator));
    let cluster::Gathered { found, missing } = tenants;
    let mut by_name: BTreeMap<_, _> = found
        .items
        .into_iter()
        .map(|one| (one.name.clone(), one))
        .collect();
    for name in streams.keys().cloned().chain(suspended(operator)) {
        by_name.entry(name).or_insert_with_key(|name| TenantUsage {
            name: name.clone(),
            ..TenantUsage::default()
        });
    }
    let views = by_name.split_off(&query.first).into_iter().take(limit);
    let views =
        views.map(|(name, usage)| view(operator, usage, streams.get(&name).copied().unwrap_or_default()));
    Page {
        items: views.collect(),
        covers: this.covers(operator, found.shards),
        next: None,
        notes: MemberNames::of(operator).silence_notes(missing, "its connections and traffic"),
    }
}

fn suspended(operator: &Operator) -> Vec<String> {
    let now_ms = operator.now_ms();
    operator.cluster().read_access(|state| {
        let bans = state.bans().of_kind(BanKind::Tenant, now_ms);
        bans.map(|ban| ban.value.clone()).collect()
    })
}

fn view(operator: &Operator, usage: TenantUsage, streams: Amount) -> TenantView {
    let (cluster, now_ms) = (operator.cluster(), operator.now_ms());
    let ban = cluster.read_access(|state| state.bans().get(BanKind::Tenant, &usage.name, now_ms).cloned());
    let volume = |amount: Option<Amount>| {
        let Amount { count, bytes } = amount.unwrap_or_default();
        Volume {
            messages: count,
            bytes,
        }
    };
    let settings = operator.tenant_settings();
    let suspension = ban.map(|ban| ban_view(&ban, &cluster.clock(), now_ms));
    let deleted_ms = cluster.read_access(|state| state.deleted_ms(&usage.name));
    TenantView {
        is_deleted: suspension
            .as_ref()
            .is_some_and(|ban| deleted_ms >= Some(ban.since_ms)),
        suspension,
        connections: usage.connections,
        sessions: usage.sessions,
        queued: volume(usage.queued),
        pending: volume(usage.pending),
        retained: volume(usage.retained),
        timers: volume(usage.timers),
        streams: volume(Some(streams)),
        published: volume(usage.published),
        sent: volume(usage.sent),
        refusals: usage.refusals,
        quotas: quotas_view(&settings.of(&usage.name)),
        user_prefix: settings.user_prefix(&usage.name),
        name: usage.name,
    }
}

fn quotas_view(quotas: &config::Tenants) -> TenantQuotas {
    let volume = |messages: u32, bytes: config::ByteSize| Volume {
        messages: messages.into(),
        bytes: bytes.get(),
    };
    TenantQuotas {
        connections_max: quotas.connections_max.into(),
        sessions_max: quotas.sessions_max.into(),
        subscriptions_max: quotas.subscriptions_max.into(),
        publish_per_second_max: volume(
            quotas.publish_messages_per_second_max,
            quotas.publish_bytes_per_second_max,
        ),
        retained_max: volume(quotas.retained_messages_max, quotas.retained_bytes_max),
        timers_max: volume(quotas.timers_max, quotas.timer_bytes_max),
        streams_max: quotas.streams_max.into(),
        stored_bytes_max: quotas.stored_bytes_max.get(),
    }
}
