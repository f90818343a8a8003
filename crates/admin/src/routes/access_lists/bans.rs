//! Bans of client ids, users and addresses.

use access_lists::bans;
use api::{BanQuery, BanRequest, BanView, ListPage, ListQuery};
use cluster::proto::{Ban, ChangeAccess};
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
    lists.cluster.read_access(|state| {
        let bans = state.bans().after(&query.after, now_ms);
        let total = state.bans().count(now_ms);
        page(bans, total, query, |_, ban| {
            let matches = ban.value.contains(&query.filter) || ban.reason.contains(&query.filter);
            matches.then(|| ban_view(ban, now_ms))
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
async fn ban(lists: Lists, Query(query): Query<BanQuery>, Json(request): Json<BanRequest>) -> Changed {
    let bans = vec![bans::checked(&request, lists.now_ms()).map_err(invalid)?];
    let changed = lists
        .commit(ChangeAccess {
            bans,
            keeps_longer_bans: !query.replace,
            ..ChangeAccess::default()
        })
        .await?;
    info!(target: "audit", event = "ban added", kind = request.kind, value = ?request.value,
        reason = ?request.reason, duration_s = request.duration_s);
    Ok(changed)
}

/// Lifts a ban.
#[utoipa::path(
    delete, path = "/api/v1/bans",
    params(BanRequest),
    responses((status = 204, description = "In force on all nodes."), (status = 404)),
)]
async fn lift_ban(lists: Lists, Query(request): Query<BanRequest>) -> Changed {
    let lifted_bans = vec![bans::checked(&request, lists.now_ms()).map_err(invalid)?];
    let changed = lists
        .commit(ChangeAccess {
            lifted_bans,
            ..ChangeAccess::default()
        })
        .await?;
    info!(target: "audit", event = "ban lifted", kind = request.kind, value = ?request.value);
    Ok(changed)
}

fn ban_view(ban: &Ban, now_ms: u64) -> BanView {
    BanView {
        kind: bans::kind_name(ban.kind()).to_owned(),
        value: ban.value.clone(),
        reason: ban.reason.clone(),
        since_ms: ban.since_ms,
        until_ms: ban.until_ms,
        expires_in_s: ban.until_ms.map(|end| end.saturating_sub(now_ms).div_ceil(1000)),
    }
}
