//! Extractors and responses that the handlers share.

use std::time::Duration;

use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, NoContent, Response};
use futures_util::{Stream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::access::AccessWatch;
use crate::error::AdminError;

/// Maximum number of messages or lines in one request.
const ITEMS_MAX: usize = 1000;
/// Maximum size of a request body, except on the routes that restore messages.
pub(crate) const BODY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Interval of keep-alive comments in an idle event stream.
const STREAM_KEEP_ALIVE: Duration = Duration::from_secs(20);

/// The result of a handler that answers with JSON.
pub(crate) type Reply<T> = Result<Json<T>, AdminError>;
/// The result of a handler that answers for each item, with a `batch_status`.
pub(crate) type BatchReply<T> = Result<(StatusCode, Json<api::Items<T>>), AdminError>;
/// The result of a handler that answers without a body.
pub(crate) type Done = Result<NoContent, AdminError>;

/// Extractor for query parameters. Reports invalid ones in one line.
pub(crate) struct Query<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, AdminError> {
        let query = axum::extract::Query::from_request_parts(parts, state).await;
        let query = query.map_err(|rejection| AdminError::Invalid(rejection.body_text()));
        query.map(|axum::extract::Query(query)| Self(query))
    }
}

/// A JSON body. As a response, it must not be cached.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Json<T> {
    type Rejection = AdminError;

    async fn from_request(request: Request, state: &S) -> Result<Self, AdminError> {
        let body = axum::Json::from_request(request, state).await;
        let body = body.map_err(|rejection: JsonRejection| match rejection.status() {
            StatusCode::PAYLOAD_TOO_LARGE => AdminError::TooLarge(format!(
                "the body is larger than {} MiB ({} MiB for a restore): split it into several requests",
                BODY_BYTES_MAX >> 20,
                api::BACKUP_PART_BYTES_MAX >> 20
            )),
            _ => AdminError::Invalid(rejection.body_text()),
        });
        body.map(|axum::Json(body)| Self(body))
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        ([(header::CACHE_CONTROL, "no-store")], axum::Json(self.0)).into_response()
    }
}

/// Checks the number of messages or lines in a request.
pub(crate) fn check_count(count: usize, what: &str) -> Result<(), AdminError> {
    if count > ITEMS_MAX {
        return Err(AdminError::Invalid(format!(
            "{count} {what} in one request, only {ITEMS_MAX} are allowed: split them into several requests"
        )));
    }
    Ok(())
}

/// Cuts a list that was read with one more item than `limit`. Returns the cursor of its last item,
/// if there is another page.
pub(crate) fn end_page<T>(items: &mut Vec<T>, limit: usize, cursor: fn(&T) -> String) -> Option<String> {
    let next = (items.len() > limit).then(|| cursor(&items[limit - 1]));
    items.truncate(limit);
    next
}

/// The status of a request with several items. If they failed for different reasons, a problem of
/// the cluster determines it, not an invalid item.
pub(crate) fn batch_status(has_failed: bool, is_refused: bool) -> StatusCode {
    match (has_failed, is_refused) {
        (true, _) => StatusCode::SERVICE_UNAVAILABLE,
        (false, true) => StatusCode::UNPROCESSABLE_ENTITY,
        (false, false) => StatusCode::OK,
    }
}

/// Streams events until the source ends or the caller loses its access. Events that a slow caller
/// has not read wait in the source, which has to bound them.
pub(crate) fn stream<T: Serialize + 'static>(
    events: impl Stream<Item = T> + Send + 'static,
    access: AccessWatch,
) -> Response {
    let events = access.guard(events.map(|event| Event::default().json_data(event)));
    let keep_alive = KeepAlive::new().interval(STREAM_KEEP_ALIVE).text("keep-alive");
    let head = [
        (header::CACHE_CONTROL, "no-store"),
        // Otherwise nginx holds events back until its buffer is full.
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (head, Sse::new(events).keep_alive(keep_alive)).into_response()
}
