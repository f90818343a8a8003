//! The handlers of `/api/v1`, with one module for each resource. Each has the name of its row in
//! `api::routes`, which describes it.

mod access_lists;
mod client_subscriptions;
mod clients;
mod cluster;
mod commands;
pub(crate) mod comparison;
mod conditions;
mod continuity;
mod erased;
mod history;
mod login_service;
mod message_view;
mod messages;
mod node;
pub(crate) mod overview;
mod queue;
mod refusals;
mod saved;
mod sessions;
mod signature;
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
use axum::extract::{DefaultBodyLimit, Path, Request};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router, routing};
use utoipa::OpenApi;

use self::erased::Erased;
use self::signature::Signature;
use self::{
    access_lists::*, client_subscriptions::*, clients::*, cluster::*, commands::*, comparison::*,
    continuity::*, history::*, login_service::*, messages::*, node::*, overview::*, queue::*, refusals::*,
    sessions::*, story::*, streams::*, tenant_metrics::*, tenants::*, timers::*, top::*, topics::*, trace::*,
    tree::*,
};
use crate::access::Granted;
use crate::error::refusal;
use crate::http::{Json, Query};
use crate::node::NodeCell;

/// Connects each row of `api::routes` to its handler. It does not compile if the handler is
/// missing, or has other types than the row.
macro_rules! router {
    ($($route:ident: $method:ident $path:tt, [$($name:ty)?], [$($query:ty)?],
        [$($body:ty $(, $bytes_max:ident)?)?] => [$($response:ty)?];)+) => {{
        let mut router = Router::new();
        $(
            let _: Signature<list!($(Path<$name>,)? $(Query<$query>,)? $(Json<$body>,)?), $($response)?> =
                signature::of(&self::$route);
            // `access::guard` runs first, so a large body is read only from a caller with write
            // access.
            let handler = routing::$method(Erased::new(self::$route))
                $($(.layer(DefaultBodyLimit::max($bytes_max)))?)?;
            router = router.route($path, handler);
        )+
        router
    }};
}

/// Nests types as `Signature` has them.
macro_rules! list {
    () => { () };
    ($first:ty, $($rest:ty,)*) => { ($first, list!($($rest,)*)) };
}

pub(crate) fn all() -> Router<NodeCell> {
    use api::*;
    let router: Router<NodeCell> = api::with_routes!(router);
    router.route_layer(from_fn(conditions::refuse_unsupported))
}

/// The OpenAPI document, in JSON.
pub fn document() -> &'static str {
    static DOCUMENT: LazyLock<String> =
        LazyLock::new(|| crate::openapi::complete(api::routes::Document::openapi()));
    &DOCUMENT
}

async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], document()).into_response()
}

async fn access(Extension(granted): Extension<Granted>) -> Json<Caller> {
    Json(Caller {
        role: granted.role,
        by: granted.by.to_owned(),
        name: granted.person.or(granted.name),
        tenant: granted.tenant.map(|space| space.name().to_owned()),
    })
}

/// Middleware in front of the router. Routes, guards and the audit log see a name in one form only.
pub(crate) async fn decode_hex_name(mut request: Request, next: Next) -> Response {
    let target = request.uri().path_and_query();
    let decoded = target.and_then(|target| api::without_hex_name(target.as_str()));
    let Some(uri) = decoded.and_then(|target| target.parse::<Uri>().ok()) else {
        return next.run(request).await;
    };
    *request.uri_mut() = uri;
    let header = [(api::HEX_NAME_HEADER, HeaderValue::from_static("decoded"))];
    (header, next.run(request).await).into_response()
}

/// Response for unknown paths of the API.
pub(crate) async fn unknown() -> Response {
    let advice = "see /api/v1/openapi.json. A slash in a name is written %2F, which a proxy must not decode. \
                  Through a proxy, write a name as in-hex/ and its bytes in hex";
    refusal(StatusCode::NOT_FOUND, &format!("{}: {advice}", api::UNKNOWN_PATH))
}
