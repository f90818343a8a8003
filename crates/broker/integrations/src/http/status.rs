//! The meaning of a response.

use std::time::{Duration, UNIX_EPOCH};

use hyper::StatusCode;

use crate::failure::Kind;

/// The kind of a failure. `None`: success. `has_varying_head`: the URL or a header has
/// placeholders.
pub(super) fn kind_of(status: StatusCode, has_varying_head: bool) -> Option<Kind> {
    Some(match status.as_u16() {
        200..=299 => return None,
        300..=399 | 402 | 410 if has_varying_head => Kind::RetryableRefusal,
        410 => Kind::Gone,
        // A firewall may dislike one payload, and the content type may come from the message.
        // A push service answers 401 for single phones.
        401 | 403 | 404 | 406 | 415 | 451 => Kind::RetryableRefusal,
        300..=399 | 402 | 405 | 407 | 411 | 417 | 421 | 426 | 428 => Kind::Blocked,
        408 | 504 | 522 | 524 => Kind::Busy,
        423..=425 | 429 | 503 | 507 | 509 | 529 => Kind::Throttled,
        400..=499 => Kind::Permanent,
        _ => Kind::RetryableError,
    })
}

/// Whether a failure is temporary if it has `Retry-After`. Some services throttle with 403 or 500,
/// and RFC 9110 says so of 413.
pub(super) fn may_throttle(status: StatusCode, kind: Kind) -> bool {
    status == StatusCode::PAYLOAD_TOO_LARGE || matches!(kind, Kind::RetryableRefusal | Kind::RetryableError)
}

pub(super) fn describe(status: StatusCode, answer: &[u8]) -> String {
    match String::from_utf8_lossy(answer).trim() {
        _ if status.is_redirection() => {
            format!("{status}: redirects are not followed, so write the final address")
        }
        "" => status.to_string(),
        answer => format!("{status}: {answer}"),
    }
}

/// Parses `Retry-After`: seconds, or a date.
pub(super) fn retry_after(text: &str, now_ms: u64) -> Option<Duration> {
    let date = || {
        httpdate::parse_http_date(text)
            .ok()?
            .duration_since(UNIX_EPOCH + Duration::from_millis(now_ms))
            .ok()
    };
    text.trim().parse().ok().map(Duration::from_secs).or_else(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_statuses_about_the_content_reject_a_message() {
        let kind = |status| kind_of(StatusCode::from_u16(status).unwrap(), false);
        for (statuses, expected) in [
            (&[200, 202, 204][..], None),
            (&[301, 302, 307, 405], Some(Kind::Blocked)),
            (&[401, 403, 404], Some(Kind::RetryableRefusal)),
            (&[408, 504], Some(Kind::Busy)),
            (&[429, 503], Some(Kind::Throttled)),
            (&[500, 502], Some(Kind::RetryableError)),
            (&[400, 409, 413, 422], Some(Kind::Permanent)),
            (&[410], Some(Kind::Gone)),
        ] {
            statuses
                .iter()
                .for_each(|status| assert_eq!(kind(*status), expected, "{status}"));
        }
        assert_eq!(kind_of(StatusCode::GONE, true), Some(Kind::RetryableRefusal));
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let seconds = |text| retry_after(text, 1_772_352_000_000).map(|time| time.as_secs());
        assert_eq!(seconds("120"), Some(120));
        assert_eq!(seconds("Sun, 01 Mar 2026 08:00:30 GMT"), Some(30));
        assert_eq!(
            [seconds("Sun, 01 Mar 2026 07:00:00 GMT"), seconds("soon")],
            [None, None]
        );
    }
}
