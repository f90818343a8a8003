//! Routes of `/api/v1` for users, groups, rules and bans.

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::BytesRejection;
use axum::extract::{ConnectInfo, Extension, FromRequestParts, Path};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::StreamExt;
use serde::Deserialize;
use tracing::info;

use super::{AccessLists, BanRequest, Format, List, ListQuery, UserRequest};
use crate::access::{Granted, Peer};
use crate::api::{BODY_BYTES_MAX, JsonBody, JsonResponse, Node, OperationsCell, Query};
use crate::{AdminError, Role};

/// Extractor for the stored lists.
struct Lists(Box<dyn AccessLists>);

impl FromRequestParts<OperationsCell> for Lists {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, cell: &OperationsCell) -> Result<Self, AdminError> {
        let Node(node) = Node::from_request_parts(parts, cell).await?;
        node.access_lists().map(Self)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewRules {
    items: Vec<String>,
    revision: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ImportQuery {
    fast_hash: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ExportQuery {
    format: Format,
}

type Changed = Result<StatusCode, AdminError>;

fn no_content((): ()) -> StatusCode {
    StatusCode::NO_CONTENT
}

pub(crate) fn routes() -> Router<OperationsCell> {
    Router::new()
        .route("/api/v1/users", get(users).post(add_user))
        .route(
            "/api/v1/users/{name}",
            get(user).put(change_user).delete(remove_user),
        )
        .route("/api/v1/groups", get(groups))
        .route("/api/v1/rules", get(rules).put(set_rules).delete(disable_rules))
        .route("/api/v1/bans", get(bans).post(ban).delete(lift_ban))
        .route("/api/v1/import/{list}", post(import))
        .route("/api/v1/export/{list}", get(export))
}

/// Password hashes can be cracked offline, so reading them takes the write role and is audited.
fn permit_hashes(granted: &Granted, Peer(peer): Peer) -> Result<(), AdminError> {
    if granted.role != Role::Write {
        return Err(AdminError::Forbidden(
            "password hashes need a write token".to_owned(),
        ));
    }
    info!(target: "audit", event = "users exported", %peer, by = granted.by);
    Ok(())
}

async fn users(
    Lists(lists): Lists,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Extension(granted): Extension<Granted>,
    Query(query): Query<ListQuery>,
) -> Result<impl IntoResponse, AdminError> {
    if query.hashes {
        permit_hashes(&granted, peer)?;
    }
    Ok(JsonResponse(lists.users(&query)))
}

async fn user(Lists(lists): Lists, Path(name): Path<String>) -> Result<impl IntoResponse, AdminError> {
    lists.user(&name).map(JsonResponse)
}

async fn add_user(Lists(lists): Lists, JsonBody(user): JsonBody<UserRequest>) -> Changed {
    lists.set_user(user, false).await.map(no_content)
}

async fn change_user(
    Lists(lists): Lists,
    Path(name): Path<String>,
    JsonBody(user): JsonBody<UserRequest>,
) -> Changed {
    if !user.name.is_empty() && user.name != name {
        return Err(AdminError::Invalid(
            "a user cannot be renamed: add a new one".to_owned(),
        ));
    }
    lists
        .set_user(UserRequest { name, ..user }, true)
        .await
        .map(no_content)
}

async fn remove_user(Lists(lists): Lists, Path(name): Path<String>) -> Changed {
    lists.remove_user(name).await.map(no_content)
}

async fn groups(Lists(lists): Lists, Query(query): Query<ListQuery>) -> impl IntoResponse {
    JsonResponse(lists.groups(&query))
}

async fn rules(Lists(lists): Lists) -> impl IntoResponse {
    JsonResponse(lists.rules())
}

async fn set_rules(Lists(lists): Lists, JsonBody(rules): JsonBody<NewRules>) -> Changed {
    lists
        .set_rules(Some(rules.items), rules.revision)
        .await
        .map(no_content)
}

async fn disable_rules(Lists(lists): Lists) -> Changed {
    lists.set_rules(None, None).await.map(no_content)
}

async fn bans(Lists(lists): Lists, Query(query): Query<ListQuery>) -> impl IntoResponse {
    JsonResponse(lists.bans(&query))
}

async fn ban(Lists(lists): Lists, JsonBody(ban): JsonBody<BanRequest>) -> Changed {
    lists.ban(ban).await.map(no_content)
}

async fn lift_ban(Lists(lists): Lists, Query(ban): Query<BanRequest>) -> Changed {
    lists.lift_ban(ban).await.map(no_content)
}

async fn import(
    Lists(lists): Lists,
    Path(list): Path<List>,
    Query(query): Query<ImportQuery>,
    file: Result<Bytes, BytesRejection>,
) -> Result<impl IntoResponse, AdminError> {
    let file = file.map_err(|rejection| match rejection.status() {
        StatusCode::PAYLOAD_TOO_LARGE => AdminError::TooLarge(format!(
            "the file is larger than {} MiB: use `flotilla ctl {} import`",
            BODY_BYTES_MAX >> 20,
            list.as_str()
        )),
        _ => AdminError::Invalid(rejection.body_text()),
    })?;
    let imported = lists.import(list, file, query.fast_hash).await?;
    Ok(JsonResponse(serde_json::json!({ "imported": imported })))
}

async fn export(
    Lists(lists): Lists,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Extension(granted): Extension<Granted>,
    Path(list): Path<List>,
    Query(query): Query<ExportQuery>,
) -> Result<impl IntoResponse, AdminError> {
    if list == List::Users {
        permit_hashes(&granted, peer)?;
    }
    let content_type = match query.format {
        Format::Csv => "text/csv; charset=utf-8",
        Format::Json => "application/json",
    };
    let pieces = futures_util::stream::iter(lists.export(list, query.format)).then(|piece| async {
        tokio::task::yield_now().await;
        piece
    });
    let head = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok((head, Body::from_stream(pieces)))
}
