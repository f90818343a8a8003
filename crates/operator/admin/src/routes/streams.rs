//! Streams and groups for the API: list, declare and delete.

mod backup;
mod dead_letters;
mod integrations;
mod messages;
mod rewind;
mod search;

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{ConfigDifference, GroupMemberView, OneStream, PartitionKey, StreamDeclaration};
use api::{StreamKind, StreamList, StreamView, StreamsQuery};
use axum::response::NoContent;
use broker::operator::Operator;
use cluster::proto::change_integration::Field;
use cluster::proto::{DeclareStream, OffsetRecord, PartitionFacts, Publication, SessionQuery, Stream};
use cluster::{StreamError, StreamStatus, tag};
use mqtt_topic::expand_queue;
use tokio::sync::Mutex;
use tracing::info;

use super::conditions::{Condition, Tagged, etag};
use super::warned::Warned;
use crate::error::AdminError;
use crate::http::{Done, Json, Query};
use crate::last_known::stream_status;
use crate::node::ThisNode;
use crate::scope::Scope;

pub(super) use self::{backup::*, dead_letters::*, integrations::*, messages::*, rewind::*};

pub(super) use dead_letters::dead_letters_of;

/// Tenants declare one at a time, so that parallel requests cannot exceed their shares.
static TENANTS_DECLARING: Mutex<()> = Mutex::const_new(());

pub(crate) async fn streams(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<StreamsQuery>,
) -> Result<Tagged<Json<StreamList>>, AdminError> {
    let operator = this.operator()?;
    let name = query.name.as_deref().map(expand_queue);
    name.iter()
        .try_for_each(|name| scope.check_stream(&operator, name))?;
    let is_wanted = |stream: &Stream| {
        name.as_ref().is_none_or(|name| *name == stream.name)
            && query.kind.is_none_or(|kind| kind == kind_of(stream))
            && cluster::proto::has_part(&stream.name, &query.filter)
            && scope.has_stream(stream)
    };
    let all = stream_status(&operator).await;
    let now_ms = operator.now_ms();
    let wanted = all.iter().filter(|status| is_wanted(&status.stream));
    let view = |status: &StreamStatus| {
        let mut view = stream_view(status, (this.process.config_differences)(&status.stream), now_ms);
        if status.stream.is_shared() && operator.cluster().streams().members_take_turns() {
            view.suggestion = suggest_in_flight_max(&view);
        }
        view
    };
    let streams: Vec<_> = wanted.map(view).collect();
    let etag = match name {
        Some(name) => Some(streams.first().ok_or_else(|| not_found(&name))?.etag.clone()),
        None => None,
    };
    Ok(Tagged(etag, Json(StreamList { streams })))
}

pub(crate) async fn declare_stream(
    scope: Scope,
    this: ThisNode,
    Condition(if_tag): Condition,
    Json(request): Json<StreamDeclaration>,
) -> Result<Warned<NoContent>, AdminError> {
    let operator = this.ready()?;
    let streams = operator.cluster().streams();
    let name = expand_queue(&request.name);
    let _turn = match scope.tenant() {
        Some(_) => Some(TENANTS_DECLARING.lock().await),
        None => None,
    };
    check_tenants_declaration(&operator, &scope, &name, &request)?;
    if name.starts_with(Stream::INTEGRATION_PREFIX) {
        return Err(AdminError::Invalid(format!(
            "{name:?} belongs to an integration: change its section in the configuration"
        )));
    }
    let present = streams.find(&name);
    // The declaration is completed from this state, so the condition has to hold for it as well.
    if !tag::holds(if_tag, present.as_deref().map_or(tag::ABSENT, tag::of_stream)) {
        return Err(AdminError::Changed);
    }
    let declaration = declaration_of(request, &present.unwrap_or_default())?;
    let wanted_partitions = declaration.partitions.unwrap_or(0) as usize;
    let stream = streams.declare_if(&name, declaration, if_tag).await;
    let stream = stream.map_err(|error| failure(&name, &error))?;
    info!(target: "audit", event = "stream declared", name = ?name, filters = ?stream.filters,
        keep_for_s = stream.keep_for_ms / 1000, bytes_max = stream.bytes_max,
        deliveries_max = stream.deliveries_max, raise_qos_0 = stream.raises_qos_0,
        in_flight_max = stream.in_flight_max);
    let doubts = stream
        .filters
        .iter()
        .filter_map(|filter| this.config.doubt_about_filter(filter));
    let mut warnings: Vec<String> = doubts.collect();
    if this.config.tenants.is_on() && scope.tenant().is_none() {
        warnings.extend(without_tenant(&operator, &stream.filters).await);
    }
    let partitions = stream.shards.len();
    if partitions < wanted_partitions {
        warnings.push(format!(
            "{name:?} has {partitions} partitions, because `storage.shards` allows no more"
        ));
    }
    for difference in (this.process.config_differences)(&stream) {
        warnings.push(format!("{name:?}: {difference}: update its `[[streams]]` block"));
    }
    Ok(Warned(warnings, NoContent))
}

/// A tenant declares only its own topics, and takes no more than its share of the cluster.
fn check_tenants_declaration(
    operator: &Operator,
    scope: &Scope,
    name: &str,
    request: &StreamDeclaration,
) -> Result<(), AdminError> {
    let Some(tenant) = scope.tenant() else {
        return Ok(());
    };
    scope.check_stream(operator, name)?;
    scope.check_declaration(name, request.filters.as_deref().unwrap_or_default())?;
    let streams = operator.cluster().streams();
    let present = streams.find(name);
    let partitions = present.as_ref().map(|stream| stream.shards.len() as u32);
    let changes_partitions = request.partitions.is_some() && request.partitions != partitions;
    scope.forbid(changes_partitions, "choose the number of partitions")?;
    let quota = operator.tenant_settings().of(tenant.name()).streams_max;
    match streams.group_room().limit_of(tenant.name(), quota) {
        Some(limit) if present.is_none() => Err(AdminError::Conflict(format!(
            "{name:?} was not declared, because {}: delete a stream or group first",
            limit.as_str()
        ))),
        _ => Ok(()),
    }
}

/// Warns of each filter whose first level is not the name of a tenant with clients.
async fn without_tenant(operator: &Operator, filters: &[String]) -> Vec<String> {
    let mut warnings = Vec::new();
    for filter in filters
        .iter()
        .filter(|filter| !filter.starts_with(['+', '#', '$']))
    {
        let tenant = filter.split('/').next().unwrap_or_default();
        let query = SessionQuery {
            behind: format!("{tenant}/"),
            limit: 1,
            ..SessionQuery::default()
        };
        let first = operator.cluster().ops().sessions(&query).await.items.pop();
        if !first.is_some_and(|session| session.client.starts_with(&query.behind)) {
            warnings.push(format!(
                "`{filter}` may match nothing: no connection or session belongs to a tenant `{tenant}`. \
                 If that is not a tenant's name, write `TENANT/{filter}` for one tenant, or \
                 `+/{filter}` for all"
            ));
        }
    }
    warnings
}

pub(crate) async fn delete_stream(
    scope: Scope,
    this: ThisNode,
    Condition(if_tag): Condition,
    Query(query): Query<OneStream>,
) -> Done {
    let operator = this.ready()?;
    let name = expand_queue(&query.name);
    scope.check_stream(&operator, &name)?;
    integrations::refuse_if_configured(&operator, &name).await?;
    let deleted = operator.cluster().streams().delete(&name, if_tag).await;
    deleted.map_err(|error| failure(&name, &error))?;
    info!(target: "audit", event = "stream deleted", name = ?name);
    Ok(NoContent)
}

/// Completes a request with the present settings, so that a change of one limit keeps the others.
fn declaration_of(request: StreamDeclaration, present: &Stream) -> Result<DeclareStream, AdminError> {
    if request.deliveries_max == Some(0) {
        let reason = "`deliveries_max` is 0: use a number from 3 to 1000";
        return Err(AdminError::Invalid(reason.to_owned()));
    }
    let keep_for_ms = request.keep_for_seconds.map(|seconds| {
        let too_long = || AdminError::Invalid(format!("`keep_for_seconds` is too large: {seconds}"));
        seconds.checked_mul(1000).ok_or_else(too_long)
    });
    let (filters, deliveries_max) = settings_of_kind(present);
    Ok(DeclareStream {
        filters: request.filters.unwrap_or(filters),
        partitions: request.partitions,
        is_keyed_by_topic: request.key.map(|key| key == PartitionKey::Topic),
        keep_for_ms: keep_for_ms.transpose()?.unwrap_or(present.keep_for_ms),
        bytes_max: request.bytes_max.unwrap_or(present.bytes_max),
        deliveries_max: request.deliveries_max.unwrap_or(deliveries_max),
        raises_qos_0: request.raise_qos_0,
        in_flight_max: request.in_flight_max,
        ..DeclareStream::default()
    })
}

/// The filters and `deliveries_max` as a declaration has them: each belongs to one kind only.
fn settings_of_kind(stream: &Stream) -> (Vec<String>, u32) {
    if stream.is_shared() {
        (Vec::new(), stream.deliveries_max)
    } else {
        (stream.filters.clone(), 0)
    }
}

/// The members of a group, summed over its partitions.
fn member_views<'a>(
    partitions: impl Iterator<Item = &'a PartitionFacts>,
    now_ms: u64,
) -> Vec<GroupMemberView> {
    let mut views = BTreeMap::new();
    for member in partitions.flat_map(|facts| &facts.members) {
        let view = views.entry(&member.client).or_insert_with(|| GroupMemberView {
            client_id: member.client.clone(),
            unfinished: 0,
            declined: 0,
            finished_per_second: 0.0,
            oldest_unfinished_seconds: None,
        });
        view.unfinished += member.unfinished;
        view.declined += member.declined;
        view.finished_per_second += member.finished_per_second;
        let age = (member.oldest_lent_ms > 0).then(|| now_ms.saturating_sub(member.oldest_lent_ms) / 1000);
        view.oldest_unfinished_seconds = view.oldest_unfinished_seconds.max(age);
    }
    views.into_values().collect()
}

fn stream_view(status: &StreamStatus, config_differences: Vec<ConfigDifference>, now_ms: u64) -> StreamView {
    let stream = &status.stream;
    let answered = || status.partitions.iter().flatten();
    let sum = |value: fn(&PartitionFacts) -> u64| answered().map(value).sum();
    let rate = |value: fn(&PartitionFacts) -> f64| answered().map(value).fold(0.0, |sum, rate| sum + rate);
    let oldest_ms = answered()
        .map(|facts| facts.oldest_ms)
        .filter(|at| *at != 0)
        .min();
    StreamView {
        name: stream.name.clone(),
        kind: kind_of(stream),
        is_declared: stream.is_declared,
        etag: etag(tag::of_stream(stream)),
        filters: stream.filters.clone(),
        partitions: stream.shards.len() as u32,
        key: key_of(stream),
        keep_for_seconds: stream.keep_for_ms.div_ceil(1000),
        bytes_max: stream.bytes_max,
        deliveries_max: stream.deliveries_max,
        raise_qos_0: stream.raises_qos_0,
        in_flight_max: stream.in_flight_max,
        is_complete: status.partitions.iter().all(Option::is_some),
        messages: sum(|facts| facts.messages),
        bytes: sum(|facts| facts.bytes),
        backlog: sum(|facts| facts.backlog),
        oldest_age_seconds: oldest_ms.map(|at| now_ms.saturating_sub(at) / 1000),
        dead_letters: sum(|facts| facts.dead_letters),
        appended_total: sum(|facts| facts.appended_total),
        finished_total: sum(|facts| facts.finished_total),
        dropped_total: sum(|facts| facts.dropped_total),
        appended_per_second: rate(|facts| facts.appended_per_second),
        finished_per_second: rate(|facts| facts.finished_per_second),
        members: member_views(answered(), now_ms),
        config_differences,
        suggestion: None,
    }
}

/// Suggests `in_flight_max` if some members have held nearly the whole backlog for a while, and
/// another has nothing to do.
fn suggest_in_flight_max(group: &StreamView) -> Option<String> {
    const HELD_MIN: u64 = 10;
    const SECONDS_MIN: u64 = 5;
    let busiest = group.members.iter().max_by_key(|member| member.unfinished)?;
    let held: u64 = group.members.iter().map(|member| member.unfinished).sum();
    let is_idle = |member: &GroupMemberView| member.unfinished == 0 && member.declined == 0;
    let is_uneven = group.in_flight_max == 0
        && busiest.unfinished >= HELD_MIN
        && held * 5 >= group.backlog * 4
        && held as f64 > group.finished_per_second * SECONDS_MIN as f64
        // Messages that workers hold with QoS 2 have left the backlog.
        && group.oldest_age_seconds.is_none_or(|age| age >= SECONDS_MIN)
        && group.members.iter().any(is_idle);
    is_uneven.then(|| {
        format!(
            "{:?} holds {} of {} messages while another worker is idle: if jobs take long, limit each \
             worker with `flotilla ctl shares declare NAME --in-flight-max 2`",
            busiest.client_id,
            busiest.unfinished,
            group.backlog.max(held)
        )
    })
}

fn kind_of(stream: &Stream) -> StreamKind {
    if stream.is_group() {
        StreamKind::Group
    } else {
        StreamKind::Stream
    }
}

fn key_of(stream: &Stream) -> PartitionKey {
    if stream.is_keyed_by_topic {
        PartitionKey::Topic
    } else {
        PartitionKey::Client
    }
}

fn find(operator: &Operator, scope: &Scope, name: &str) -> Result<Arc<Stream>, AdminError> {
    scope.check_stream(operator, name)?;
    let name = expand_queue(name);
    let found = operator.cluster().streams().find(&name);
    found.ok_or_else(|| not_found(&name))
}

fn find_group(operator: &Operator, scope: &Scope, name: &str) -> Result<Arc<Stream>, AdminError> {
    let stream = find(operator, scope, name)?;
    if !stream.is_group() {
        return Err(AdminError::Invalid(format!(
            "{name:?} is a stream, not a group: write a group as `$share/NAME/FILTER`"
        )));
    }
    Ok(stream)
}

fn not_found(name: &str) -> AdminError {
    if let Some(name) = name.strip_prefix(Stream::INTEGRATION_PREFIX) {
        return AdminError::NotFound(format!("there is no integration {name:?}"));
    }
    AdminError::NotFound(if name.starts_with("$share/") {
        format!("there is no group {name:?}: a group needs a declaration or a persistent member")
    } else {
        format!("there is no stream {name:?}")
    })
}

/// Changes the integration whose group has this name.
pub(super) async fn change_integration(
    operator: &Operator,
    name: &str,
    field: Field,
) -> Result<(), AdminError> {
    let changed = operator.cluster().streams().change_integration(name, field).await;
    changed.map_err(|error| failure(name, &error))
}

/// The response for an operation on the stream with this name that has failed.
fn failure(name: &str, error: &StreamError) -> AdminError {
    let reason = error.to_string();
    match error {
        StreamError::NotFound => not_found(name),
        StreamError::Invalid(_) => AdminError::Invalid(reason),
        StreamError::Conflict(_) => AdminError::Conflict(reason),
        StreamError::Changed => AdminError::Changed,
        StreamError::Unavailable(_) => AdminError::Unavailable(reason),
    }
}

/// The message of a record, and the time at which it was stored.
fn message_of(
    stream: &Stream,
    partition: usize,
    one: &OffsetRecord,
) -> Result<(Publication, u64), AdminError> {
    let unreadable = |reason: String| {
        let (name, offset) = (&stream.name, one.offset);
        AdminError::Unavailable(format!(
            "{name:?}: message {partition}-{offset} is unreadable: {reason}"
        ))
    };
    let record = one.record.as_ref();
    let record = record.ok_or_else(|| unreadable("it has no content".to_owned()))?;
    let publication = cluster::publication_of(record).map_err(|error| unreadable(error.to_string()))?;
    Ok((publication, record.date().unix_ms()))
}

#[cfg(test)]
mod tests {
    use cluster::proto::MemberLoans;

    use super::*;

    #[test]
    fn partitions_are_summed_and_a_silent_one_makes_the_view_incomplete() {
        let facts = |backlog, oldest_ms, unfinished| PartitionFacts {
            backlog,
            oldest_ms,
            members: vec![MemberLoans {
                client: "worker".to_owned(),
                unfinished,
                ..MemberLoans::default()
            }],
            ..PartitionFacts::default()
        };
        let answers = [facts(5, 9_000, 2), facts(0, 0, 0), facts(7, 4_000, 1)];
        let status = StreamStatus {
            stream: Arc::default(),
            partitions: answers.into_iter().map(Some).chain([None]).collect(),
        };
        let view = stream_view(&status, Vec::new(), 10_000);
        assert_eq!((view.backlog, view.oldest_age_seconds), (12, Some(6)));
        assert_eq!((view.members.len(), view.members[0].unfinished), (1, 3));
        assert!(!view.is_complete);
    }

    #[test]
    fn a_limit_is_suggested_only_while_a_worker_lacks_what_another_holds() {
        let is_suggested = |backlog, age_ms: u64, held: [u64; 2]| {
            let member = |(unfinished, client): (u64, &str)| MemberLoans {
                client: client.to_owned(),
                unfinished,
                ..MemberLoans::default()
            };
            let facts = PartitionFacts {
                backlog,
                oldest_ms: 60_000 - age_ms,
                members: held.into_iter().zip(["a", "b"]).map(member).collect(),
                ..PartitionFacts::default()
            };
            let status = StreamStatus {
                stream: Arc::default(),
                partitions: vec![Some(facts)],
            };
            suggest_in_flight_max(&stream_view(&status, Vec::new(), 60_000)).is_some()
        };
        assert!(is_suggested(300, 9000, [0, 298]));
        assert!(!is_suggested(300, 9000, [150, 150]), "both are busy");
        assert!(
            !is_suggested(300, 9000, [0, 20]),
            "messages are left for the other"
        );
        assert!(!is_suggested(300, 100, [0, 300]), "a burst");
    }
}
