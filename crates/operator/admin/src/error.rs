//! Errors of the API: a status and one line of text.

use std::time::Duration;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

/// An error response of the API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AdminError {
    /// The request is invalid.
    Invalid(String),
    /// The token is missing or unknown.
    Unauthorized(String),
    /// The caller does not have the permission.
    Forbidden(String),
    /// There is no such node, client or topic.
    NotFound(String),
    /// The current state does not permit it, or it would put data at risk.
    Conflict(String),
    /// The condition of the request does not hold.
    Changed,
    /// The request body is too large.
    TooLarge(String),
    /// A rate limit is used up for so long.
    TooFast(Duration),
    /// Temporarily unavailable: no majority, still starting, or stopping.
    Unavailable(String),
}

impl AdminError {
    pub(crate) fn invalid(reason: impl ToString) -> Self {
        Self::Invalid(reason.to_string())
    }

    pub(crate) fn forbidden(reason: impl ToString) -> Self {
        Self::Forbidden(reason.to_string())
    }

    pub(crate) fn unavailable(reason: impl ToString) -> Self {
        Self::Unavailable(reason.to_string())
    }

    /// A cursor that the API has not issued. `unit` is "page" or "part".
    pub(crate) fn wrong_cursor(unit: &str) -> Self {
        Self::Invalid(format!("`after` is not the `next` value of a previous {unit}"))
    }
}

impl IntoResponse for AdminError {
    fn into_response(self) -> Response {
        let (status, reason) = match self {
            Self::Invalid(reason) => (StatusCode::BAD_REQUEST, reason),
            Self::Unauthorized(reason) => {
                let answer = refusal(StatusCode::UNAUTHORIZED, &reason);
                return ([(header::WWW_AUTHENTICATE, "Bearer")], answer).into_response();
            }
            Self::TooFast(wait) => {
                let reason =
                    "the tenant's publish rate is used up, so nothing was published: try again later";
                let seconds = (wait.as_secs() + 1).to_string();
                let answer = refusal(StatusCode::TOO_MANY_REQUESTS, reason);
                return ([(header::RETRY_AFTER, seconds)], answer).into_response();
            }
            Self::Forbidden(reason) => (StatusCode::FORBIDDEN, reason),
            Self::NotFound(reason) => (StatusCode::NOT_FOUND, reason),
            Self::Conflict(reason) => (StatusCode::CONFLICT, reason),
            Self::Changed => (StatusCode::PRECONDITION_FAILED, cluster::tag::CHANGED.to_owned()),
            Self::TooLarge(reason) => (StatusCode::PAYLOAD_TOO_LARGE, reason),
            Self::Unavailable(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason),
        };
        refusal(status, &reason)
    }
}

/// Formats an error response: a status and one line with the reason.
pub(crate) fn refusal(status: StatusCode, reason: &str) -> Response {
    (
        status,
        [(header::CACHE_CONTROL, "no-store")],
        format!("{reason}\n"),
    )
        .into_response()
}
