//! Bans of client ids, users and addresses.

use std::borrow::Cow;

use access_lists::bans;
use api::{BanQuery, BanRequest, BanView, ListPage, ListQuery};
use cluster::proto::{Ban, BanKind, ChangeAccess};
use cluster::{ClusterClock, DIGEST_PREFIX, shown_user};
use tracing::info;
use utoipa_axum::routes;

use super::{Changed, Lists, Routes, invalid, page};
use crate::http::{Json, Query};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(bans, ban, lift_ban))
}

/// The bans in force.
#[utoipa::path(
    get, path = "/api/v1/bans",
    params(ListQuery),
    responses((status = 200, body = ListPage<BanView>)),
)]
async fn bans(lists: Lists, Query(query): Query<ListQuery>) -> Json<ListPage<BanView>> {
    Json(list(&lists, &query))
}

pub(super) fn list(lists: &Lists, query: &ListQuery) -> ListPage<BanView> {
    let now_ms = lists.now_ms();
    let filter = shown_user(&query.filter);
    lists.cluster.read_access(|state| {
        let bans = state.bans().after(&query.after, now_ms);
        let total = state.bans().count(now_ms);
        page(bans, total, query, |_, ban| {
            let matches = shown_value(ban).contains(&*filter) || ban.reason.contains(&query.filter);
            matches.then(|| ban_view(ban, &lists.cluster.clock(), now_ms))
        })
    })
}

/// Adds a ban.
///
/// It replaces the ban of the same target, unless that ends later.
#[utoipa::path(
    post, path = "/api/v1/bans",
    params(BanQuery),
    request_body = BanRequest,
    responses((status = 204, description = "In force on all nodes."), (status = 409)),
)]
async fn ban(lists: Lists, Query(query): Query<BanQuery>, Json(mut request): Json<BanRequest>) -> Changed {
    // Before the check, since a token may be longer than a ban's value.
    if request.kind.eq_ignore_ascii_case("user") {
        request.value = shown_user(&request.value).into_owned();
    }
    let bans = vec![bans::checked(&request, lists.now_ms()).map_err(invalid)?];
    let changed = lists
        .commit(ChangeAccess {
            bans,
            keeps_longer_bans: !query.replace,
            ..ChangeAccess::default()
        })
        .await?;
    info!(target: "audit", event = "ban added", kind = request.kind, value = ?shown_user(&request.value),
        reason = ?request.reason, duration_s = request.duration_s);
    Ok(changed)
}

/// Lifts a ban.
#[utoipa::path(
    delete, path = "/api/v1/bans",
    params(BanRequest),
    responses((status = 204, description = "In force on all nodes."), (status = 404)),
)]
async fn lift_ban(lists: Lists, Query(mut request): Query<BanRequest>) -> Changed {
    if request.kind.eq_ignore_ascii_case("user") {
        request.value = shown_user(&request.value).into_owned();
    }
    let lifted_bans = stored_forms(&lists, bans::checked(&request, lists.now_ms()).map_err(invalid)?);
    let changed = lists
        .commit(ChangeAccess {
            lifted_bans,
            ..ChangeAccess::default()
        })
        .await?;
    info!(target: "audit", event = "ban lifted", kind = request.kind, value = ?shown_user(&request.value));
    Ok(changed)
}

/// The stored bans that are shown like this one. Those from before protocol 6 have whole tokens.
fn stored_forms(lists: &Lists, wanted: Ban) -> Vec<Ban> {
    if !wanted.value.contains(DIGEST_PREFIX) {
        return vec![wanted];
    }
    let now_ms = lists.now_ms();
    let found: Vec<Ban> = lists.cluster.read_access(|state| {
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
        BanKind::Client | BanKind::Address => Cow::Borrowed(&ban.value),
    }
}

fn ban_view(ban: &Ban, clock: &ClusterClock, now_ms: u64) -> BanView {
    BanView {
        kind: bans::kind_name(ban.kind()).to_owned(),
        value: shown_value(ban).into_owned(),
        reason: ban.reason.clone(),
        since_ms: clock.date_of(ban.since_ms).unix_ms(),
        until_ms: ban.until_ms.map(|end| clock.date_of(end).unix_ms()),
        expires_in_s: ban.until_ms.map(|end| end.saturating_sub(now_ms).div_ceil(1000)),
    }
}
