//! Values that the backups of sessions and of streams write and read in the same way.

use api::encoding::{Encoding, decode, to_base64};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use bytes::Bytes;
use cluster::proto::{Author, Publication, SavedLine};
use cluster::protocol::HARMLESS_RESTORES;
use prost::Message;

use crate::error::AdminError;
use crate::node::{NodeCell, ThisNode};
use crate::scope::Scope;

/// Extractor for the lines of a backup that a request restores, one for each of its items. Empty if
/// the request names none, or the cluster cannot record them before its upgrade ends.
pub(crate) struct Lines(pub(crate) Vec<SavedLine>);

impl FromRequestParts<NodeCell> for Lines {
    type Rejection = AdminError;

    async fn from_request_parts(parts: &mut Parts, cell: &NodeCell) -> Result<Self, AdminError> {
        let Some(header) = parts.headers.get(api::SAVED_LINES_HEADER) else {
            return Ok(Self(Vec::new()));
        };
        let mut lines: api::SavedLines = serde_json::from_slice(header.as_bytes())
            .map_err(|error| AdminError::Invalid(format!("{}: {error}", api::SAVED_LINES_HEADER)))?;
        let Ok(scope) = Scope::from_request_parts(parts, cell).await;
        scope.forbid(true, "restore a backup")?;
        let this = ThisNode::from_request_parts(parts, cell).await?;
        let cluster = this.ready()?.cluster().clone();
        if cluster.protocol() < HARMLESS_RESTORES {
            lines.numbers.clear();
        }
        // After each deletion of a tenant, its backup counts as another one.
        let deleted_ms = cluster.read_access(|state| state.deleted_ms(lines.tenant.as_deref()?));
        let backup = parse_backup_id(&lines.backup)? ^ deleted_ms.unwrap_or(0);
        let line = |number: &u64| SavedLine {
            backup,
            number: *number,
            done_from: lines.done.start,
            done_until: lines.done.end,
            is_foreign: lines.is_foreign,
        };
        Ok(Self(lines.numbers.iter().map(line).collect()))
    }
}

pub(super) fn parse_backup_id(text: &str) -> Result<u64, AdminError> {
    let backup = u64::from_str_radix(text, 16).ok().filter(|backup| *backup != 0);
    backup.ok_or_else(|| {
        AdminError::invalid(
            "`backup` is not a valid backup id: use the value in the first line of the backup",
        )
    })
}

/// The properties in base64, if there are any.
pub(super) fn properties_text(message: &Publication) -> Option<String> {
    (!message.properties.is_empty()).then(|| to_base64(&message.properties))
}

/// Reads the author of a will or a timer from base64.
pub(super) fn decode_author(text: &str) -> Result<Box<Author>, &'static str> {
    let author = decode(text, Encoding::Base64).and_then(|bytes| Author::decode(&bytes[..]).ok());
    author.map(Box::new).ok_or("`author` is damaged")
}

/// The remaining lifetime, rounded up. `None`: the message never expires.
pub(super) fn lifetime_s(message: &Publication, now_ms: u64) -> Option<u32> {
    let left_ms = message.expires_at_ms.saturating_sub(now_ms);
    (message.expires_at_ms != 0).then(|| u32::try_from(left_ms.div_ceil(1000)).unwrap_or(u32::MAX))
}

/// The expiry time of a restored message. 0: never.
pub(super) fn expiry_ms(lifetime_s: Option<u32>, now_ms: u64) -> u64 {
    match lifetime_s {
        None => 0,
        // It has expired by the clock of any node.
        Some(0) => 1,
        Some(seconds) => now_ms + u64::from(seconds) * 1000,
    }
}

/// Decodes the payload and the properties.
pub(super) fn decode_content(
    payload: &str,
    encoding: Encoding,
    properties: Option<&str>,
) -> Result<(Bytes, Bytes), &'static str> {
    let payload = decode(payload, encoding).ok_or("the payload is not valid base64")?;
    let properties = decode(properties.unwrap_or_default(), Encoding::Base64);
    let properties = properties.ok_or("`properties` is not valid base64")?;
    Ok((payload.into(), properties.into()))
}
