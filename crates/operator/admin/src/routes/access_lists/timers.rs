//! The timers that a device or a user leaves behind. The searches are sorted by id, since only
//! those use the index of authors.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::LIMIT_MAX;
use broker::operator::{Operator, TimerPages};
use cluster::ShardId;
use cluster::proto::{SessionQuery, TimerQuery};
use futures_util::future::try_join_all;

use super::super::timers::unavailable;
use crate::error::AdminError;
use crate::scope::Scope;

/// Time for which a removal counts the user's timers.
const COUNT_LIMIT: Duration = Duration::from_secs(2);

pub(super) fn of_client(client: &str) -> TimerQuery {
    TimerQuery {
        publisher: client.to_owned(),
        by_id: true,
        ..TimerQuery::default()
    }
}

fn of_user(user: &str) -> TimerQuery {
    TimerQuery {
        user: user.to_owned(),
        by_id: true,
        ..TimerQuery::default()
    }
}

/// The clients of a user whose wills would set a timer.
async fn with_delayed_wills(operator: &Operator, user: &str) -> Result<Vec<String>, AdminError> {
    let ops = operator.cluster().ops();
    let mut query = SessionQuery {
        user: Some(user.to_owned()),
        limit: LIMIT_MAX as u64,
        ..SessionQuery::default()
    };
    let mut clients = Vec::new();
    loop {
        let page = ops.sessions(&query).await;
        if page.shards < usize::from(operator.cluster().shards().count()) {
            return Err(AdminError::unavailable(
                "a shard did not respond, so the user's wills are unknown",
            ));
        }
        for session in &page.items {
            let details = ops.session(&session.client, 0).await.map_err(unavailable)?;
            let will = details.and_then(|details| details.will);
            if will.is_some_and(|will| will.is_timer) {
                clients.push(session.client.clone());
            }
        }
        match page.items.get(LIMIT_MAX - 1) {
            Some(last) => query.behind.clone_from(&last.client),
            None => return Ok(clients),
        }
    }
}

/// Fails if users of several tenants have this name and timers. They are different users.
pub(super) async fn check_one_tenant(operator: &Operator, user: &str) -> Result<(), AdminError> {
    let tenant_of = |client: &str| client.split_once('/').map(|(tenant, _)| tenant.to_owned());
    let with_wills = with_delayed_wills(operator, user).await?;
    let mut tenants: BTreeSet<_> = with_wills.iter().map(|client| tenant_of(client)).collect();
    let query = of_user(user);
    let visited = operator.visit_timers(&query, |message| {
        _ = tenants.insert(tenant_of(&message.publisher))
    });
    visited.await.map_err(AdminError::Unavailable)?;
    if tenants.len() <= 1 {
        return Ok(());
    }
    Err(AdminError::Conflict(format!(
        "{} tenants have a user {user:?} with timers, so nothing was changed: cancel those of one with \
         `flotilla ctl timers cancel --filter 'TENANT/#' --user NAME`",
        tenants.len()
    )))
}

/// Cancels a user's timers, and discards its wills that would set one. Returns the number of both.
pub(super) async fn cancel_of_user(operator: &Operator, user: &str) -> Result<usize, AdminError> {
    let mut wills = 0;
    for client in with_delayed_wills(operator, user).await? {
        // A will that was published meanwhile counts as a timer.
        let discarded = operator.cluster().sessions().discard_will(&client).await;
        wills += usize::from(discarded.map_err(AdminError::unavailable)?);
    }
    let cancelled = operator.cancel_all_timers(of_user(user)).await;
    Ok(wills + cancelled.map_err(AdminError::Unavailable)?)
}

/// A warning if a removed user has timers, or if that is unknown although timers are in use.
pub(super) async fn left_by(operator: &Operator, scope: &Scope, user: &str, are_on: bool) -> Option<String> {
    let query = TimerQuery {
        tenant: scope.tenant_name(),
        ..of_user(user)
    };
    let count = AtomicUsize::new(0);
    let count_in = async |shard| {
        let mut pages = TimerPages::new(ShardId(shard), &query);
        while let Some(messages) = pages.next(operator).await.map_err(AdminError::Unavailable)? {
            count.fetch_add(messages.len(), Ordering::Relaxed);
        }
        Ok::<_, AdminError>(())
    };
    let counting = async {
        if are_on {
            let clients = with_delayed_wills(operator, user).await?;
            let own = clients.iter().filter(|client| scope.has_client(client));
            count.fetch_add(own.count(), Ordering::Relaxed);
        }
        try_join_all((0..operator.cluster().shards().count()).map(count_in)).await
    };
    let is_complete = matches!(tokio::time::timeout(COUNT_LIMIT, counting).await, Ok(Ok(_)));
    let pending = match (count.load(Ordering::Relaxed), is_complete) {
        (0, false) if are_on => "may have timers".to_owned(),
        (0, _) => return None,
        (1, true) => "has 1 timer".to_owned(),
        (count, true) => format!("has {count} timers"),
        (count, false) => format!("has at least {count} timers"),
    };
    let command = match scope.tenant() {
        Some(_) => "`flotilla ctl timers cancel --filter '#' --user NAME`",
        None => "`flotilla ctl users remove --cancel-timers NAME` (API: cancel_timers=true)",
    };
    Some(format!(
        "user {user:?} {pending}, which will still fire unless its stored claims are needed: see \
         `flotilla ctl timers --user NAME`. To cancel timers, run {command}"
    ))
}
