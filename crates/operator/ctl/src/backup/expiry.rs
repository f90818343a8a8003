//! Lets messages go on expiring while they are in a backup.
//!
//! The API states the lifetime that is left. A backup adds the date of its end, by this machine's
//! clock. Older backups lack that date, so there it counts from the start of the backup.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

const LIFETIME: &str = "expires_in_s";
const DATE: &str = "expires_at_s";

/// The wall clock, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    #[allow(clippy::disallowed_methods, reason = "a backup has times of the wall clock")]
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.unwrap_or_default().as_millis() as u64
}

/// Adds the date at which a message from the API expires.
pub(crate) fn add_date(message: &mut Value) {
    if let Some(lifetime_s) = message[LIFETIME].as_u64() {
        message[DATE] = (now_ms() / 1000 + lifetime_s).into();
    }
}

/// Gives a saved message the form of the API, with the lifetime that it has left now. Returns whether
/// it has an expiry.
pub(crate) fn shorten_lifetime(message: &mut Value, taken_at_s: Option<u64>) -> bool {
    let Some(fields) = message.as_object_mut() else {
        return false;
    };
    let date = fields.remove(DATE);
    let Some(lifetime_s) = fields.get(LIFETIME).and_then(Value::as_u64) else {
        return date.is_some();
    };
    let by_start = taken_at_s.map(|start_s| start_s.saturating_add(lifetime_s));
    if let Some(end_s) = date.and_then(|date| date.as_u64()).or(by_start) {
        // A clock that is behind must not lengthen it.
        fields[LIFETIME] = end_s.saturating_sub(now_ms() / 1000).min(lifetime_s).into();
    }
    true
}

/// Whether a message has no lifetime left, after `shorten_lifetime`.
pub(crate) fn has_expired(message: &Value) -> bool {
    message[LIFETIME] == 0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_lifetime_ends_at_its_date_or_else_counts_from_the_start_of_the_backup() {
        let now_s = now_ms() / 1000;
        for (date, taken_at_s, left) in [
            (Some(now_s + 50), Some(now_s - 500), 40..=50),
            (None, Some(now_s - 70), 20..=30),
            (None, Some(now_s - 500), 0..=0),
            (Some(now_s + 500), None, 100..=100),
            (None, None, 100..=100),
        ] {
            let mut message = json!({LIFETIME: 100, DATE: date});
            assert!(shorten_lifetime(&mut message, taken_at_s));
            assert!(left.contains(&message[LIFETIME].as_u64().unwrap()), "{message}");
            assert!(message.get(DATE).is_none());
        }
        let mut lasting = json!({LIFETIME: null});
        add_date(&mut lasting);
        assert!(!shorten_lifetime(&mut lasting, Some(0)) && !has_expired(&lasting));
    }
}
