//! Values that the backups of sessions and of streams write and read in the same way.

use api::encoding::{Encoding, decode, to_base64};
use bytes::Bytes;
use cluster::proto::Publication;

use crate::error::AdminError;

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
