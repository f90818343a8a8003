//! Import and export of a list as a file.

use access_lists::export::Export;
use access_lists::{bans, rules, users};
use anyhow::ensure;
use api::{ExportQuery, Format, ImportQuery, Imported, List, ListQuery, RulesPreview};
use axum::Extension;
use axum::body::Body;
use axum::extract::rejection::BytesRejection;
use axum::extract::{ConnectInfo, Path};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use cluster::proto::ChangeAccess;
use cluster::{ClusterClock, Date};
use futures_util::StreamExt;
use serde_json::json;

use super::{Conditional, Lists, Warned, on_worker, permit_hashes};
use crate::access::{Granted, Peer};
use crate::error::AdminError;
use crate::http::{BODY_BYTES_MAX, Json, Query, Reply};
use crate::node::ThisNode;
use crate::routes::saved::Lines;

/// Users or bans in one log entry. Applying them takes about a millisecond.
const ENTRIES_PER_BATCH: usize = 1000;
/// Plain passwords in one import. Hashing them takes up to half a minute.
const PASSWORDS_MAX: usize = 1000;

pub(crate) async fn import_list(
    Conditional(lists): Conditional,
    Path(list): Path<List>,
    Query(query): Query<ImportQuery>,
    Lines(lines): Lines,
    file: Result<Bytes, BytesRejection>,
) -> Result<Warned<Json<Imported>>, AdminError> {
    let file = body(list, file)?;
    let ops = lists.cluster.ops();
    let is_known = !lines.is_empty() && lines.iter().all(|line| ops.has_restored(line));
    let clock = lists.cluster.clock();
    let read = move || {
        let text = text_file::decode(&file)?;
        let skipped = skipped(&query);
        match list {
            List::Users => import_users(&text, &skipped, query.fast_hash),
            List::Rules => import_rules(&text, &skipped),
            List::Bans => import_bans(&text, &skipped, &clock, query.replace),
        }
    };
    let (imported, changes) = if is_known {
        (0, Vec::new())
    } else {
        on_worker(read).await?
    };
    let mut warnings = Vec::new();
    for (index, mut change) in changes.into_iter().enumerate() {
        change.line = lines.get(index).copied();
        warnings.extend(without_login(&lists, &change));
        warnings.extend(lists.commit(change).await?.0);
    }
    Ok(Warned(warnings.clone(), Json(Imported { imported, warnings })))
}

/// Warns of new users that have no password, if clients need one.
fn without_login(lists: &Lists, change: &ChangeAccess) -> Option<String> {
    let (with, without): (Vec<_>, Vec<_>) = change.users.iter().partition(|user| !user.hashes().is_empty());
    lists.read(|state| {
        if lists.around.has_other_logins || (with.is_empty() && !state.has_passwords()) {
            return None;
        }
        let is_new = |name: &&String| state.users().get(name).is_none() && !lists.around.file_knows(name);
        let names = Vec::from_iter(without.iter().map(|user| &user.name).filter(is_new));
        let (count, first) = (names.len(), names.first()?);
        Some(format!(
            "new users that cannot log in until they get a password: {count}, such as {first:?}"
        ))
    })
}

pub(crate) async fn preview_rules_import(
    this: ThisNode,
    lists: Lists,
    Query(query): Query<ImportQuery>,
    file: Result<Bytes, BytesRejection>,
) -> Reply<RulesPreview> {
    let file = body(List::Rules, file)?;
    let lines = on_worker(move || {
        let lines = rules::read(&text_file::decode(&file)?, &skipped(&query))?;
        ensure!(
            !lines.is_empty(),
            "the file has no rules, so an import would change nothing"
        );
        Ok(lines)
    });
    super::rules::preview(&this, &lists, Some(lines.await?)).await
}

fn body(list: List, file: Result<Bytes, BytesRejection>) -> Result<Bytes, AdminError> {
    file.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => AdminError::TooLarge(format!(
            "the file is larger than {} MiB: use `flotilla ctl {} import`",
            BODY_BYTES_MAX >> 20,
            list.as_str()
        )),
        _ => AdminError::Invalid(rejection.body_text()),
    })
}

fn skipped(query: &ImportQuery) -> Vec<String> {
    query.skip_columns.split(',').map(str::to_owned).collect()
}

/// The number of entries in a file, and the commands that store them.
type Import = anyhow::Result<(usize, Vec<ChangeAccess>)>;

fn import_users(text: &str, skipped: &[String], fast_hash: bool) -> Import {
    let read = users::read(text, skipped, fast_hash)?;
    ensure!(
        fast_hash || read.iter().filter(|user| user.password.is_some()).count() <= PASSWORDS_MAX,
        "the file has more than {PASSWORDS_MAX} plain passwords: use `flotilla ctl users import`, which hashes them itself"
    );
    let hashed = |mut user| users::hash_password(&mut user, fast_hash).map(|()| users::change(user, None));
    let all: Vec<_> = read.into_iter().map(hashed).collect::<Result<_, _>>()?;
    let changes = all.chunks(ENTRIES_PER_BATCH).map(|users| ChangeAccess {
        users: users.to_vec(),
        ..ChangeAccess::default()
    });
    Ok((all.len(), changes.collect()))
}

/// A file without rules changes nothing: it is the export of a cluster that has none.
fn import_rules(text: &str, skipped: &[String]) -> Import {
    match rules::read(text, skipped)?.as_slice() {
        [] => Ok((0, Vec::new())),
        lines => Ok((lines.len(), vec![super::rules::change(Some(lines), None)?])),
    }
}

/// Bans that have ended are left out, so that they do not replace newer ones.
fn import_bans(text: &str, skipped: &[String], clock: &ClusterClock, replace: bool) -> Import {
    let now_ms = clock.date().unix_ms();
    let mut all = Vec::new();
    bans::read(text, skipped, now_ms, |ban, _| all.push(ban))?;
    all.retain(|ban| ban.until_ms.is_none_or(|end| end > now_ms));
    let time_of = |date_ms| clock.time_of(Date::from_unix_ms(date_ms));
    for ban in &mut all {
        ban.since_ms = time_of(ban.since_ms);
        ban.until_ms = ban.until_ms.map(time_of);
    }
    let changes = all.chunks(ENTRIES_PER_BATCH).map(|bans| ChangeAccess {
        bans: bans.to_vec(),
        keeps_longer_bans: !replace,
        ..ChangeAccess::default()
    });
    Ok((all.len(), changes.collect()))
}

pub(crate) async fn export_list(
    lists: Lists,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Extension(granted): Extension<Granted>,
    Path(list): Path<List>,
    Query(query): Query<ExportQuery>,
) -> Result<Response, AdminError> {
    if list == List::Users {
        permit_hashes(&granted, peer)?;
    }
    let content_type = match query.format {
        Format::Csv => "text/csv; charset=utf-8",
        Format::Json => "application/json",
    };
    let pieces = futures_util::stream::iter(pieces(lists, list, query.format)).then(|piece| async {
        tokio::task::yield_now().await;
        piece
    });
    let head = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok((head, Body::from_stream(pieces)).into_response())
}

/// The pieces of an exported file.
fn pieces(lists: Lists, list: List, format: Format) -> impl Iterator<Item = std::io::Result<Vec<u8>>> {
    let mut export = Export::new(list, format);
    std::iter::from_fn(move || {
        let query = ListQuery {
            after: export.wanted()?.to_owned(),
            hashes: true,
            ..ListQuery::default()
        };
        Some(export.piece(&match list {
            List::Users => json!(super::users::list(&lists, "", &query)),
            List::Rules => json!(super::rules::list(&lists)),
            List::Bans => json!(super::bans::list(&lists, &query)),
        }))
    })
}
