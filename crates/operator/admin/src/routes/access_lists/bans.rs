//! Bans of client ids, users and addresses.

use std::borrow::Cow;
use std::time::Duration;

use access::Cidr;
use access_lists::bans;
use api::{BanQuery, BanRequest, BanView, ListPage, ListQuery};
use cluster::proto::{Ban, BanKind, ChangeAccess, SessionQuery, has_part};
use cluster::{ClusterClock, DIGEST_PREFIX, shown_user, tag};
use tracing::info;

use super::{Changed, Conditional, Lists, invalid, page};
use crate::http::{Json, Query};
use crate::node::ThisNode;
use crate::routes::conditions::etag;

/// The time for which a ban may wait for the search of its clients.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) async fn bans(lists: Lists, Query(query): Query<ListQuery>) -> Json<ListPage<BanView>> {
    Json(list(&lists, &query))
}

pub(super) fn list(lists: &Lists, query: &ListQuery) -> ListPage<BanView> {
    let now_ms = lists.now_ms();
    let filter = shown_user(&query.filter);
    let address = Cidr::of_search(&query.filter).ok();
    lists.read(|state| {
        let bans = state.bans().after(&query.after, now_ms);
        let total = state.bans().count(now_ms);
        let select = |_: &str, ban: &Ban| {
            let value = shown_value(ban);
            let covers = |searched| value.parse().is_ok_and(|block: Cidr| block.covers(searched));
            let matches = has_part(&value, &filter)
                || has_part(&ban.reason, &query.filter)
                || address.is_some_and(covers);
            matches.then(|| ban_view(ban, &lists.cluster.clock(), now_ms))
        };
        page(bans, total, query, select, |_| 0)
    })
}

pub(crate) async fn ban(
    this: ThisNode,
    Conditional(lists): Conditional,
    Query(query): Query<BanQuery>,
    Json(mut request): Json<BanRequest>,
) -> Changed {
    // Before the check, since a token may be longer than a ban's value.
    if request.kind.eq_ignore_ascii_case("user") {
        request.value = shown_user(&request.value).into_owned();
    }
    let bans = vec![bans::checked(&request, lists.now_ms()).map_err(invalid)?];
    let search = tokio::time::timeout(SEARCH_TIMEOUT, matches_nobody(&lists, &bans[0]));
    let matches_nobody = search.await.unwrap_or(false);
    let change = ChangeAccess {
        bans,
        keeps_longer_bans: !query.replace,
        ..ChangeAccess::default()
    };
    let mut changed = lists.commit(change).await?;
    info!(target: "audit", event = "ban added", kind = request.kind, value = ?shown_user(&request.value),
        reason = ?request.reason, duration_s = request.duration_s);
    if matches_nobody {
        let advice = if this.config.tenants.is_on() && !request.value.contains('/') {
            "Write it with its tenant, as `flotilla ctl clients` does"
        } else {
            "`flotilla ctl clients` lists them"
        };
        changed.0.push(format!(
            "the ban is in force, but no connection or session has the {} {:?}. {advice}",
            request.kind, request.value
        ));
    }
    Ok(changed)
}

/// Whether a ban certainly names no present client, and no known user.
async fn matches_nobody(lists: &Lists, ban: &Ban) -> bool {
    let ops = lists.cluster.ops();
    let name = &ban.value;
    match ban.kind() {
        BanKind::Address | BanKind::Fingerprint | BanKind::Tenant | BanKind::Token => false,
        BanKind::Client => matches!(ops.session(name, 0).await, Ok(None)),
        BanKind::User => {
            let password_file = &lists.around.password_file;
            let is_in_file = password_file.as_ref().is_some_and(|file| file.knows(name));
            if is_in_file || lists.read(|state| state.users().get(name).is_some()) {
                return false;
            }
            let query = SessionQuery {
                user: Some(name.clone()),
                limit: 1,
                ..SessionQuery::default()
            };
            let found = ops.sessions(&query).await;
            found.items.is_empty() && found.shards == usize::from(lists.cluster.shards().count())
        }
    }
}

pub(crate) async fn lift_ban(
    Conditional(lists): Conditional,
    Query(mut request): Query<BanRequest>,
) -> Changed {
    if request.kind.eq_ignore_ascii_case("user") {
        request.value = shown_user(&request.value).into_owned();
    }
    let lifted_bans = stored_forms(&lists, bans::checked(&request, lists.now_ms()).map_err(invalid)?);
    let is_token = lifted_bans[0].kind() == BanKind::Token;
    let change = ChangeAccess {
        lifted_bans,
        ..ChangeAccess::default()
    };
    let mut changed = lists.commit(change).await?;
    info!(target: "audit", event = "ban lifted", kind = request.kind, value = ?shown_user(&request.value));
    if is_token {
        let warning = "the deleted tenant's old token works again, also for a new tenant of that name";
        changed.0.push(warning.to_owned());
    }
    Ok(changed)
}

/// The stored bans that are shown like this one. Those from before protocol 6 have whole tokens.
fn stored_forms(lists: &Lists, wanted: Ban) -> Vec<Ban> {
    if !wanted.value.contains(DIGEST_PREFIX) {
        return vec![wanted];
    }
    let now_ms = lists.now_ms();
    let found: Vec<Ban> = lists.read(|state| {
        let all = state.bans().after("", now_ms).map(|(_, ban)| ban);
        all.filter(|ban| ban.kind == wanted.kind && shown_value(ban) == wanted.value)
            .cloned()
            .collect()
    });
    if found.is_empty() { vec![wanted] } else { found }
}

/// The target of a ban, with digests for the tokens in a user name.
pub(super) fn shown_value(ban: &Ban) -> Cow<'_, str> {
    match ban.kind() {
        BanKind::User => shown_user(&ban.value),
        _ => Cow::Borrowed(&ban.value),
    }
}

pub(in crate::routes) fn ban_view(ban: &Ban, clock: &ClusterClock, now_ms: u64) -> BanView {
    BanView {
        kind: bans::kind_name(ban.kind()).to_owned(),
        value: shown_value(ban).into_owned(),
        reason: ban.reason.clone(),
        etag: etag(tag::of_ban(ban)),
        since_ms: clock.date_of(ban.since_ms).unix_ms(),
        until_ms: ban.until_ms.map(|end| clock.date_of(end).unix_ms()),
        expires_in_s: ban.until_ms.map(|end| end.saturating_sub(now_ms).div_ceil(1000)),
    }
}
