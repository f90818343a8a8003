//! Deletes all that a tenant owns, in steps that keep no state and can be repeated.
//!
//! A session can leave a will, a will can set a timer, and a timer can retain a message. So each
//! step goes through them in this order, and waits for what is under way. It ends early while a kind
//! may have more than a page.

use api::{Belongings, DeletionPreview, DeletionStep, LIMIT_MAX};
use axum::extract::Path;
use broker::config::Config;
use broker::operator::Operator;
use cluster::StreamError;
use cluster::proto::{ChangeAccess, LevelQuery, SessionQuery, TenantQuery, TenantUsage, TimerQuery};
use futures_util::future::try_join_all;
use mqtt_topic::TopicSpace;
use tracing::info;
use utoipa_axum::routes;

use super::retire::delete_retained;
use super::tenants::{suspend, suspension};
use super::{Lists, Routes, timers};
use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::node::ThisNode;
use crate::routes::tenants::{space_of, user_prefix};
use crate::routes::topics::may_overlap;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(preview_tenant_deletion, delete_tenant))
}

/// What the deletion of a tenant would remove, and where else its data may be.
#[utoipa::path(
    get, path = "/api/v1/tenants/{tenant}/deletion",
    params(("tenant" = String, Path, description = "Name of the tenant.")),
    responses((status = 200, body = DeletionPreview), (status = 409)),
)]
async fn preview_tenant_deletion(this: ThisNode, Path(name): Path<String>) -> Reply<DeletionPreview> {
    let operator = this.ready()?;
    let space = space_of(&operator, &name)?;
    let usage = usage(&operator, &space, false).await?;
    let queries = timer_queries(&space);
    let timers = try_join_all(queries.iter().map(|query| timers::count(&operator, query))).await?;
    let removes = Belongings {
        users: users(&operator, &space, usize::MAX).len() as u64,
        sessions: usage.sessions,
        retained: count_retained(&operator, &space).await?,
        timers: timers.into_iter().sum(),
        streams: streams(&operator, &space),
    };
    let leaves = other_holders(&operator, &this.config, &space);
    Ok(Json(DeletionPreview { removes, leaves }))
}

/// Suspends a tenant, and removes a part of what it owns. Repeat it until `is_done`, also after a
/// failure.
///
/// No will is published. The tenant stays suspended.
#[utoipa::path(
    post, path = "/api/v1/tenants/{tenant}/deletion",
    params(("tenant" = String, Path, description = "Name of the tenant.")),
    responses((status = 200, body = DeletionStep), (status = 409)),
)]
async fn delete_tenant(this: ThisNode, lists: Lists, Path(name): Path<String>) -> Reply<DeletionStep> {
    let operator = this.ready()?;
    let space = space_of(&operator, &name)?;
    if suspension(&lists, &name).is_none_or(|ban| ban.until_ms.is_some()) {
        suspend(&lists, &name, "deleted".to_owned()).await?;
    }
    let mut removed = Belongings::default();
    let step = remove_some(&operator, &lists, &space, &mut removed).await;
    info!(target: "audit", event = "tenant data deleted", tenant = ?name, users = removed.users,
        sessions = removed.sessions, retained = removed.retained, timers = removed.timers,
        streams = ?removed.streams);
    Ok(Json(DeletionStep {
        is_done: step?,
        removed,
    }))
}

/// Returns true if nothing is left.
async fn remove_some(
    operator: &Operator,
    lists: &Lists,
    space: &TopicSpace,
    removed: &mut Belongings,
) -> Result<bool, AdminError> {
    removed.sessions = end_sessions(operator, space).await?;
    removed.users = remove_users(operator, lists, space).await?;
    if removed.sessions + removed.users > 0 {
        return Ok(false);
    }
    // Retained messages also precede the timers, because each search for those reads all of them.
    if !remove_retained(operator, space, &mut removed.retained).await? {
        return Ok(false);
    }
    usage(operator, space, true).await?;
    for query in timer_queries(space) {
        removed.timers += timers::cancel(operator, query).await? as u64;
    }
    if !remove_retained(operator, space, &mut removed.retained).await? {
        return Ok(false);
    }
    // Once only, since a group starts again if it has a member without a tenant.
    for name in streams(operator, space) {
        match operator.cluster().streams().delete(&name).await {
            Ok(_) | Err(StreamError::NotFound) => removed.streams.push(name),
            Err(error) => return Err(AdminError::unavailable(error)),
        }
    }
    Ok(true)
}

fn check_all_shards(operator: &Operator, answered: usize) -> Result<(), AdminError> {
    if answered < usize::from(operator.cluster().shards().count()) {
        return Err(AdminError::unavailable(
            "a shard did not respond: check `flotilla ctl cluster`, and repeat the request",
        ));
    }
    Ok(())
}

/// With `awaits_outbox`, it first waits until the wills that were due have been published.
async fn usage(
    operator: &Operator,
    space: &TopicSpace,
    awaits_outbox: bool,
) -> Result<TenantUsage, AdminError> {
    let query = TenantQuery {
        first: space.name().to_owned(),
        limit: 1,
        awaits_outbox,
    };
    let mut found = operator.cluster().ops().tenants_stored(&query).await;
    check_all_shards(operator, found.shards)?;
    Ok(found
        .items
        .pop()
        .filter(|usage| usage.name == query.first)
        .unwrap_or_default())
}

async fn end_sessions(operator: &Operator, space: &TopicSpace) -> Result<u64, AdminError> {
    let query = SessionQuery {
        behind: space.to_global_text(""),
        limit: LIMIT_MAX as u64,
        ..SessionQuery::default()
    };
    let found = operator.cluster().ops().sessions(&query).await;
    check_all_shards(operator, found.shards)?;
    let own = found
        .items
        .iter()
        .filter(|one| one.client.starts_with(&query.behind));
    let ending = own.map(async |session| {
        operator
            .cluster()
            .sessions()
            .discard_will(&session.client)
            .await?;
        operator.disconnect(&session.client, true).await
    });
    let ended = try_join_all(ending).await.map_err(AdminError::unavailable)?;
    Ok(ended.len() as u64)
}

fn users(operator: &Operator, space: &TopicSpace, limit: usize) -> Vec<String> {
    let Some(prefix) = user_prefix(&operator.tenant_settings(), space.name()) else {
        return Vec::new();
    };
    operator.cluster().read_access(|state| {
        let bare = state.users().get(&prefix).map(|_| prefix.as_str());
        let later = state.users().after(&prefix).map(|(name, _)| name);
        let own = bare
            .into_iter()
            .chain(later.take_while(|name| name.starts_with(&prefix)));
        own.take(limit).map(str::to_owned).collect()
    })
}

async fn remove_users(operator: &Operator, lists: &Lists, space: &TopicSpace) -> Result<u64, AdminError> {
    let removed_users = users(operator, space, LIMIT_MAX);
    let count = removed_users.len() as u64;
    if count > 0 {
        let change = ChangeAccess {
            removed_users,
            ..ChangeAccess::default()
        };
        // A removal can widen what a user may do, but the suspension keeps these out.
        lists.propose(change).await?;
    }
    Ok(count)
}

async fn count_retained(operator: &Operator, space: &TopicSpace) -> Result<u64, AdminError> {
    let mut count = 0;
    for branch in space.prefixes() {
        let name = &branch[..branch.len() - 1];
        let query = LevelQuery {
            prefix: name[..name.len() - space.name().len()].to_owned(),
            // The dot is the character before the slash.
            after: format!("{name}.{}", char::MAX),
            limit: 1,
        };
        let found = operator.cluster().ops().retained_level(&query).await;
        check_all_shards(operator, found.shards)?;
        count += found
            .items
            .iter()
            .find(|entry| entry.topic == branch)
            .map_or(0, |entry| entry.count);
    }
    Ok(count)
}

/// Returns true if it has removed all that there were. It does not look again, since a back end may
/// go on publishing.
async fn remove_retained(
    operator: &Operator,
    space: &TopicSpace,
    count: &mut u64,
) -> Result<bool, AdminError> {
    let mut is_last_page = true;
    for filter in space.filters() {
        let found = operator
            .cluster()
            .shards()
            .retained_page(&filter, "", LIMIT_MAX)
            .await;
        let found = found.map_err(AdminError::unavailable)?;
        let topics: Vec<String> = found.into_iter().map(|message| message.topic).collect();
        delete_retained(operator, &topics).await?;
        *count += topics.len() as u64;
        is_last_page &= topics.len() < LIMIT_MAX;
    }
    Ok(is_last_page)
}

fn timer_queries(space: &TopicSpace) -> [TimerQuery; 2] {
    space.filters().map(|filter| TimerQuery {
        filter,
        ..TimerQuery::default()
    })
}

fn streams(operator: &Operator, space: &TopicSpace) -> Vec<String> {
    let all = operator.cluster().streams().all();
    let own = all
        .iter()
        .filter(|stream| owns(space, &stream.name, &stream.filters));
    own.map(|stream| stream.name.clone()).collect()
}

fn owns(space: &TopicSpace, stream: &str, filters: &[String]) -> bool {
    TopicSpace::of_stream(stream, filters).as_ref() == Some(space)
}

/// Describes what may hold the tenant's data or bring it back, but is the operator's.
fn other_holders(operator: &Operator, config: &Config, space: &TopicSpace) -> Vec<String> {
    let own_filters = space.filters();
    let overlaps = |filter: &String| own_filters.iter().any(|own| may_overlap(filter, own));
    let mut holders = Vec::new();
    for stream in operator.cluster().streams().all().iter() {
        if !owns(space, &stream.name, &stream.filters) && stream.filters.iter().any(overlaps) {
            holders.push(format!("its messages in `{}`", stream.name));
        }
    }
    let declared = config
        .streams
        .iter()
        .filter(|block| owns(space, &block.name, &block.filters));
    holders.extend(declared.map(|block| {
        format!(
            "the block of `{}` in the configuration, which declares it again",
            block.name
        )
    }));
    let settings = operator.tenant_settings();
    let others = [
        (
            settings.without == broker::config::WithoutTenant::Allow,
            "the queues of clients without a tenant, and what those publish to its topics later",
        ),
        (
            config.auth.password_file.is_some(),
            "its users in `auth.password_file`",
        ),
        (
            settings.quotas.contains_key(space.name()),
            "its entry in `tenants.quotas`",
        ),
        (true, "rules and bans that name it, the audit log, and backups"),
    ];
    holders.extend(
        others
            .iter()
            .filter(|(exists, _)| *exists)
            .map(|(_, text)| (*text).to_owned()),
    );
    holders
}
