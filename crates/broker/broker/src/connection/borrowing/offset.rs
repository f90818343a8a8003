//! Parses the time from which a client wants to read a stream. The client writes it in the user
//! property `stream-offset`, or as START in the filter `$stream@START/NAME/FILTER`.

use std::ops::Range;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Microseconds since the Unix epoch that can be meant: the years 1973 to 2286. A present time in
/// any other unit is outside.
const MICROSECONDS: Range<u128> = 10_u128.pow(14)..10_u128.pow(16);

const ADVICE: &str =
    "use earliest, latest, a time such as 2026-03-01T08:00:00Z, or microseconds since the Unix epoch";

/// Returns milliseconds since the Unix epoch, or `None` to start with the next message. The error
/// is advice for the client's author.
pub(super) fn parse_offset(text: &str) -> Result<Option<u64>, &'static str> {
    match text {
        "latest" => return Ok(None),
        "earliest" => return Ok(Some(0)),
        _ => {}
    }
    if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        let milliseconds = time.unix_timestamp_nanos() / 1_000_000;
        return Ok(Some(u64::try_from(milliseconds).unwrap_or(0)));
    }
    let number = u128::from(text.parse::<u64>().map_err(|_| ADVICE)?);
    if number == 0 || MICROSECONDS.contains(&number) {
        Ok(Some((number / 1000) as u64))
    } else if MICROSECONDS.contains(&(number * 1_000_000)) {
        Err("it looks like seconds since the Unix epoch: multiply it by 1000000 for microseconds")
    } else if MICROSECONDS.contains(&(number * 1000)) {
        Err("it looks like milliseconds since the Unix epoch: multiply it by 1000 for microseconds")
    } else if MICROSECONDS.contains(&(number / 1000)) {
        Err("it looks like nanoseconds since the Unix epoch: divide it by 1000 for microseconds")
    } else {
        Err(ADVICE)
    }
}
