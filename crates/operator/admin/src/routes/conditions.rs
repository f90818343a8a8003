//! Conditional requests (RFC 9110 section 13). A handler puts the condition into its command, and
//! the cluster decides it in the commit.

use axum::extract::{FromRequestParts, MatchedPath, Request};
use axum::http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{AppendHeaders, IntoResponse, Response};
use cluster::protocol::CONDITIONS;
use cluster::tag;

use crate::error::AdminError;
use crate::node::{NodeCell, ThisNode};

/// The dashboard recognizes the beginning of this text.
const NEEDS_UPGRADE: &str = "conditions need version 0.8.0 on all nodes: finish the upgrade, or leave out \
                             If-Match and If-None-Match";
const MALFORMED: &str = "send one condition: If-Match with one `etag` in its quotes, If-Match: *, or \
                         If-None-Match: *";
const UNSUPPORTED: &str = "this route takes no condition: leave out If-Match and If-None-Match";

/// Extractor for the tag that the object of a request must have.
pub(crate) struct Condition(pub(crate) Option<u64>);

impl FromRequestParts<NodeCell> for Condition {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, cell: &NodeCell) -> Result<Self, AdminError> {
        let values = |name| Vec::from_iter(parts.headers.get_all(name).iter().cloned());
        let (matches, excludes) = (values(IF_MATCH), values(IF_NONE_MATCH));
        let if_tag = match (matches.as_slice(), excludes.as_slice()) {
            ([], []) => return Ok(Self(None)),
            ([], [any]) if any == "*" => Some(tag::ABSENT),
            ([any], []) if any == "*" => Some(tag::ANY),
            ([one], []) => one.to_str().ok().and_then(parse),
            _ => None,
        };
        let if_tag = if_tag.ok_or_else(|| AdminError::invalid(MALFORMED))?;
        let this = ThisNode::from_request_parts(parts, cell).await?;
        if this.ready()?.cluster().protocol() < CONDITIONS {
            return Err(AdminError::Conflict(NEEDS_UPGRADE.to_owned()));
        }
        Ok(Self(Some(if_tag)))
    }
}

/// Middleware that refuses a change whose handler would ignore its condition.
pub(super) async fn refuse_unsupported(path: MatchedPath, request: Request, next: Next) -> Response {
    let (method, headers) = (request.method(), request.headers());
    let has_condition = headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH);
    if has_condition && !method.is_safe() && !api::routes::is_conditional(method.as_str(), path.as_str()) {
        return AdminError::invalid(UNSUPPORTED).into_response();
    }
    next.run(request).await
}

fn parse(text: &str) -> Option<u64> {
    u64::from_str_radix(text.strip_prefix('"')?.strip_suffix('"')?, 16).ok()
}

/// Formats a tag for the header `ETag` and the field `etag`.
pub(super) fn etag(tag: u64) -> String {
    format!("\"{tag:016x}\"")
}

/// A response with the header `ETag`, if it shows one object.
pub(crate) struct Tagged<T>(pub(crate) Option<String>, pub(crate) T);

impl<T: IntoResponse> IntoResponse for Tagged<T> {
    fn into_response(self) -> Response {
        (AppendHeaders(self.0.map(|etag| (ETAG, etag))), self.1).into_response()
    }
}
