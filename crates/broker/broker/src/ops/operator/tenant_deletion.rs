//! Deletes all that a tenant owns, in steps that keep no state and can be repeated.
//!
//! A session can leave a will, a will can set a timer, and a timer can retain a message. So each
//! step goes through them in this order, and waits for what is under way. It ends early while a
//! kind may have more than a page. An error says what could not be reached.

use cluster::StreamError;
use cluster::proto::{
    ChangeAccess, LevelQuery, SessionQuery, TenantDeletion, TenantQuery, TenantUsage, TimerQuery,
};
use cluster::protocol::REUSED_NAMES;
use futures_util::future::{BoxFuture, try_join_all};
use mqtt_topic::TopicSpace;

use super::Operator;

/// The most items of a kind that one step removes.
const PAGE_MAX: usize = 1000;

/// The data that a tenant owns.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Belongings {
    /// Stored users whose names put them into the tenant.
    pub users: u64,
    /// Sessions, with their queues and wills.
    pub sessions: u64,
    /// Retained messages on its topics.
    pub retained: u64,
    /// Timers for its topics.
    pub timers: u64,
    /// The names of its streams and groups.
    pub streams: Vec<String>,
}

impl Operator {
    /// Counts what a tenant owns.
    pub fn belongings<'a>(&'a self, space: &'a TopicSpace) -> BoxFuture<'a, Result<Belongings, String>> {
        Box::pin(async move {
            let mut timers = 0;
            self.visit_timers(&timers_of(space), |_| timers += 1).await?;
            Ok(Belongings {
                users: users(self, space, usize::MAX).len() as u64,
                sessions: usage(self, space, false).await?.sessions,
                retained: count_retained(self, space).await?,
                timers,
                streams: streams(self, space),
            })
        })
    }

    /// Removes a part of what a suspended tenant owns, and adds it to `removed`. Returns true if
    /// nothing is left.
    pub fn remove_belongings<'a>(
        &'a self,
        space: &'a TopicSpace,
        removed: &'a mut Belongings,
    ) -> BoxFuture<'a, Result<bool, String>> {
        Box::pin(remove_some(self, space, removed))
    }
}

async fn remove_some(
    operator: &Operator,
    space: &TopicSpace,
    removed: &mut Belongings,
) -> Result<bool, String> {
    record_deletion(operator, space).await?;
    removed.sessions = end_sessions(operator, space).await?;
    removed.users = remove_users(operator, space).await?;
    if removed.sessions + removed.users > 0 {
        return Ok(false);
    }
    // Retained messages also precede the timers, because each search for those reads all of them.
    if !remove_retained(operator, space, &mut removed.retained).await? {
        return Ok(false);
    }
    usage(operator, space, true).await?;
    removed.timers = operator.cancel_all_timers(timers_of(space)).await? as u64;
    if !remove_retained(operator, space, &mut removed.retained).await? {
        return Ok(false);
    }
    // Once only, since a group starts again if it has a member without a tenant.
    for name in streams(operator, space) {
        match operator.cluster().streams().delete(&name, None).await {
            Ok(_) | Err(StreamError::NotFound) => removed.streams.push(name),
            Err(error) => return Err(error.to_string()),
        }
    }
    let forgotten = operator.forget_keys(space.name()).await;
    forgotten.map_err(|error| error.to_string())?;
    // Timers and wills may have stored messages during this step.
    record_deletion(operator, space).await?;
    operator.cluster().ops().forget_tenant(space.name()).await;
    Ok(true)
}

/// Records the date of the deletion, so that no integration or stream brings earlier messages back.
async fn record_deletion(operator: &Operator, space: &TopicSpace) -> Result<(), String> {
    let mut last_stream = 0;
    if operator.cluster().protocol() >= REUSED_NAMES {
        let streams = operator.cluster().streams().all();
        last_stream = streams.iter().map(|stream| stream.id).max().unwrap_or(0);
    }
    let change = ChangeAccess {
        deletion: Some(TenantDeletion {
            tenant: space.name().to_owned(),
            date_ms: operator.date_of(operator.now_ms()).unix_ms(),
            last_stream,
        }),
        request: rand::random(),
        ..ChangeAccess::default()
    };
    let changed = operator.cluster().ops().change_access(change).await;
    changed.map_err(|error| error.to_string())
}

fn check_all_shards(operator: &Operator, answered: usize) -> Result<(), String> {
    if answered < usize::from(operator.cluster().shards().count()) {
        return Err(
            "a shard did not respond: check `flotilla ctl cluster`, and repeat the request".to_owned(),
        );
    }
    Ok(())
}

/// Counts what a tenant stores. `awaits_outbox` first waits until all due wills are published.
async fn usage(operator: &Operator, space: &TopicSpace, awaits_outbox: bool) -> Result<TenantUsage, String> {
    let query = TenantQuery {
        first: space.name().to_owned(),
        limit: 1,
        awaits_outbox,
        ..TenantQuery::default()
    };
    let mut found = operator.cluster().ops().tenants_stored(&query).await;
    check_all_shards(operator, found.shards)?;
    Ok(found
        .items
        .pop()
        .filter(|usage| usage.name == query.first)
        .unwrap_or_default())
}

async fn end_sessions(operator: &Operator, space: &TopicSpace) -> Result<u64, String> {
    let query = SessionQuery {
        behind: space.to_global_text(""),
        limit: PAGE_MAX as u64,
        ..SessionQuery::default()
    };
    let found = operator.cluster().ops().sessions(&query).await;
    check_all_shards(operator, found.shards)?;
    let own = found
        .items
        .iter()
        .filter(|one| one.client.starts_with(&query.behind));
    let ending = own.map(async |session| {
        let sessions = operator.cluster().sessions();
        sessions.discard_will(&session.client).await?;
        operator.disconnect(&session.client, true).await
    });
    let ended = try_join_all(ending).await.map_err(|error| error.to_string())?;
    Ok(ended.len() as u64)
}

fn users(operator: &Operator, space: &TopicSpace, limit: usize) -> Vec<String> {
    let Some(prefix) = operator.tenant_settings().user_prefix(space.name()) else {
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

async fn remove_users(operator: &Operator, space: &TopicSpace) -> Result<u64, String> {
    let removed_users = users(operator, space, PAGE_MAX);
    let count = removed_users.len() as u64;
    if count > 0 {
        let change = ChangeAccess {
            removed_users,
            request: rand::random(),
            ..ChangeAccess::default()
        };
        // A removal can widen what a user may do, but the suspension keeps these out.
        let changed = operator.cluster().ops().change_access(change).await;
        changed.map_err(|error| error.to_string())?;
    }
    Ok(count)
}

async fn count_retained(operator: &Operator, space: &TopicSpace) -> Result<u64, String> {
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
async fn remove_retained(operator: &Operator, space: &TopicSpace, count: &mut u64) -> Result<bool, String> {
    let mut is_last_page = true;
    for filter in space.filters() {
        let shards = operator.cluster().shards();
        let found = shards.retained_page(&filter, "", PAGE_MAX).await;
        let found = found.map_err(|error| error.to_string())?;
        let topics: Vec<String> = found.into_iter().map(|message| message.topic).collect();
        operator.delete_retained(&topics).await?;
        *count += topics.len() as u64;
        is_last_page &= topics.len() < PAGE_MAX;
    }
    Ok(is_last_page)
}

fn timers_of(space: &TopicSpace) -> TimerQuery {
    TimerQuery {
        tenant: space.name().to_owned(),
        ..TimerQuery::default()
    }
}

fn streams(operator: &Operator, space: &TopicSpace) -> Vec<String> {
    let all = operator.cluster().streams().all();
    let own = all
        .iter()
        .filter(|stream| space.owns_stream(&stream.name, &stream.filters));
    own.map(|stream| stream.name.clone()).collect()
}
