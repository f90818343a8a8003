//! The timers that a device or a user leaves behind. Timers have no index by author, so each
//! search reads all of them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::LIMIT_MAX;
use broker::operator::Operator;
use cluster::ShardId;
use cluster::proto::{Publication, SessionQuery, TimerQuery};
use futures_util::future::try_join_all;

use super::super::timers::unavailable;
use crate::error::AdminError;

/// Time for which a removal counts the user's timers.
const COUNT_LIMIT: Duration = Duration::from_secs(2);
/// A search is repeated if a timer has fired between its listing and its cancellation.
const PASSES_MAX: usize = 5;

pub(super) fn of_client(client: &str) -> TimerQuery {
    TimerQuery {
        publisher: client.to_owned(),
        ..TimerQuery::default()
    }
}

fn of_user(user: &str) -> TimerQuery {
    TimerQuery {
        user: user.to_owned(),
        ..TimerQuery::default()
    }
}

/// Cancels the timers of an author or a filter, and returns their number. Those that fired
/// meanwhile have been published when it returns.
pub(super) async fn cancel(operator: &Operator, author: TimerQuery) -> Result<usize, AdminError> {
    // The last page by id waits for the timers that have fired.
    let query = TimerQuery {
        by_id: true,
        ..author
    };
    let mut cancelled = 0;
    for _ in 0..PASSES_MAX {
        let mut missed = 0;
        for shard in 0..operator.cluster().shards().count() {
            let mut pages = Pages::new(ShardId(shard), &query);
            while let Some(messages) = pages.next(operator).await? {
                let found = messages.len();
                let ids = messages
                    .into_iter()
                    .filter_map(|message| Some(message.timer?.id))
                    .collect();
                let done = operator
                    .cancel_timers(ids)
                    .await
                    .map_err(AdminError::unavailable)?;
                cancelled += done;
                missed += found.saturating_sub(done);
            }
        }
        if missed == 0 {
            return Ok(cancelled);
        }
    }
    Err(AdminError::unavailable(
        "timers keep firing while they are cancelled: disconnect their client, and try again",
    ))
}

/// Counts the timers that a query selects.
pub(super) async fn count(operator: &Operator, query: &TimerQuery) -> Result<u64, AdminError> {
    let mut count = 0;
    for shard in 0..operator.cluster().shards().count() {
        let mut pages = Pages::new(ShardId(shard), query);
        while let Some(messages) = pages.next(operator).await? {
            count += messages.len() as u64;
        }
    }
    Ok(count)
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
    for shard in 0..operator.cluster().shards().count() {
        let mut pages = Pages::new(ShardId(shard), &of_user(user));
        while let Some(messages) = pages.next(operator).await? {
            tenants.extend(messages.iter().map(|message| tenant_of(&message.publisher)));
        }
    }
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
    let clients = with_delayed_wills(operator, user).await?;
    for client in &clients {
        let discarded = operator.cluster().sessions().discard_will(client).await;
        discarded.map_err(AdminError::unavailable)?;
    }
    Ok(clients.len() + cancel(operator, of_user(user)).await?)
}

/// A warning if a removed user has timers, or if that is unknown although timers are in use.
pub(super) async fn left_by(operator: &Operator, user: &str, are_on: bool) -> Option<String> {
    let (query, count) = (of_user(user), AtomicUsize::new(0));
    let count_in = async |shard| {
        let mut pages = Pages::new(ShardId(shard), &query);
        while let Some(messages) = pages.next(operator).await? {
            count.fetch_add(messages.len(), Ordering::Relaxed);
        }
        Ok::<_, AdminError>(())
    };
    let counting = async {
        if are_on {
            count.fetch_add(with_delayed_wills(operator, user).await?.len(), Ordering::Relaxed);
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
    Some(format!(
        "user {user:?} {pending}, which will still fire: see `flotilla ctl timers --user NAME`. To cancel timers, \
         run `flotilla ctl users remove --cancel-timers NAME` (API: cancel_timers=true)"
    ))
}

/// Pages through the timers of one shard.
struct Pages {
    shard: ShardId,
    /// `None` after the last page.
    query: Option<TimerQuery>,
}

impl Pages {
    fn new(shard: ShardId, query: &TimerQuery) -> Self {
        let limit = LIMIT_MAX as u64;
        let query = Some(TimerQuery {
            limit,
            ..query.clone()
        });
        Self { shard, query }
    }

    /// The messages of the next page that is not empty.
    async fn next(&mut self, operator: &Operator) -> Result<Option<Vec<Publication>>, AdminError> {
        while let Some(query) = self.query.take() {
            let page = operator.cluster().ops().timers_in(self.shard, &query).await;
            let page = page.map_err(unavailable)?;
            self.query = page.next.map(|after| TimerQuery { after, ..query });
            if !page.timers.is_empty() {
                let messages = page.timers.into_iter().filter_map(|listed| listed.publication);
                return Ok(Some(messages.collect()));
            }
        }
        Ok(None)
    }
}
