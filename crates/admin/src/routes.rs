//! The routes of `/api/v1`, with one module for each resource. The comment and the attribute of a
//! handler are its entry in the OpenAPI document.

mod access_lists;
mod client_subscriptions;
mod clients;
mod cluster;
mod commands;
pub(crate) mod comparison;
mod history;
mod login_service;
mod messages;
mod node;
pub(crate) mod overview;
mod refusals;
mod saved;
mod sessions;
mod story;
mod streams;
mod tenant_metrics;
mod tenants;
mod timers;
mod top;
mod topics;
mod trace;
mod tree;
pub(crate) mod warned;

use std::sync::LazyLock;

use api::Caller;
use axum::Extension;
use axum::extract::DefaultBodyLimit;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::access::Granted;
use crate::error::refusal;
use crate::http::Json;
use crate::node::NodeCell;

type Routes = OpenApiRouter<NodeCell>;

pub(crate) fn all() -> Routes {
    let own = Routes::new().routes(routes!(access)).routes(routes!(openapi));
    let resources = [
        access_lists::routes(),
        clients::routes(),
        client_subscriptions::routes(),
        login_service::routes(),
        cluster::routes(),
        commands::routes(),
        comparison::routes(),
        history::routes(),
        messages::routes(),
        node::routes(),
        overview::routes(),
        refusals::routes(),
        sessions::routes(),
        story::routes(),
        streams::routes(),
        tenant_metrics::routes(),
        tenants::routes(),
        timers::routes(),
        top::routes(),
        topics::routes(),
        trace::routes(),
        tree::routes(),
    ];
    resources.into_iter().fold(own, Routes::merge)
}

/// Raises the body limit of routes that restore messages. `access::guard` runs first, so a body is
/// read only from a caller with write access.
fn with_restore_limit(routes: Routes) -> Routes {
    routes.layer(DefaultBodyLimit::max(api::BACKUP_PART_BYTES_MAX))
}

/// The OpenAPI document, in JSON.
pub fn document() -> &'static str {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| crate::openapi::complete(all().into_openapi()));
    &DOCUMENT
}

/// This document.
#[utoipa::path(get, path = "/api/v1/openapi.json", responses((status = 200, body = Object)))]
async fn openapi() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "application/json")], document())
}

/// The caller's role, name and tenant.
#[utoipa::path(get, path = "/api/v1/access", responses((status = 200, body = Caller)))]
async fn access(Extension(granted): Extension<Granted>) -> Json<Caller> {
    Json(Caller {
        role: granted.role,
        by: granted.by.to_owned(),
        name: granted.person.or(granted.name),
        tenant: granted.tenant.map(|space| space.name().to_owned()),
    })
}

/// Response for unknown paths of the API.
pub(crate) async fn unknown() -> Response {
    let advice = "see /api/v1/openapi.json. A slash in a name is written %2F, which a proxy must not decode";
    refusal(StatusCode::NOT_FOUND, &format!("{}: {advice}", api::UNKNOWN_PATH))
}
