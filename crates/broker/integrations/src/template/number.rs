//! Numbers and times in the forms in which devices send them.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// The years 1973, 2000 and 2286 in Unix seconds.
const SECONDS_MIN: i128 = 100_000_000;
const YEAR_2000: i128 = 946_684_800;
const SECONDS_MAX: i128 = 10_000_000_000;

pub(crate) fn finite(text: &str) -> Option<f64> {
    text.trim().parse().ok().filter(|number: &f64| number.is_finite())
}

/// The value of a number without a fraction, such as `20.0` or `2e3`.
pub(crate) fn whole(text: &str) -> Option<i128> {
    let (value, is_exact) = scaled(text, 0)?;
    is_exact.then_some(value)
}

/// The whole part of a decimal number times a power of ten, and whether that is all of it. A float
/// would lose digits.
fn scaled(text: &str, power: i32) -> Option<(i128, bool)> {
    finite(text)?;
    let text = text.trim();
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (integer, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits: i128 = [integer, fraction].concat().parse().ok()?;
    let power = i32::from(exponent.parse::<i16>().ok()?) + power - fraction.len() as i32;
    let factor = 10_i128.checked_pow(power.unsigned_abs())?;
    if power >= 0 {
        return Some((digits.checked_mul(factor)?, true));
    }
    Some((digits / factor, digits % factor == 0))
}

/// Reads RFC 3339, or a Unix time. The size of the number tells its unit, from seconds to
/// nanoseconds. Other numbers, such as an uptime or `202601011200`, are errors.
pub(crate) fn time(text: &str) -> Result<OffsetDateTime, String> {
    let units = [(9, SECONDS_MIN), (6, YEAR_2000), (3, YEAR_2000), (0, YEAR_2000)];
    for (power, earliest) in units {
        if let Some((nanos, _)) = scaled(text, power)
            && (earliest..SECONDS_MAX).contains(&(nanos / NANOS_PER_SECOND))
        {
            return OffsetDateTime::from_unix_timestamp_nanos(nanos).map_err(|error| error.to_string());
        }
    }
    OffsetDateTime::parse(text.trim(), &Rfc3339)
        .map_err(|_| format!("{text:?} is neither a plausible Unix time nor RFC 3339"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_keep_all_digits() {
        let texts = [
            "20.0",
            "-2e3",
            "9007199254740993.0",
            "20.5",
            "1e-400",
            "NaN",
            ".-5",
        ];
        assert_eq!(
            texts.map(whole),
            [
                Some(20),
                Some(-2000),
                Some(9_007_199_254_740_993),
                None,
                None,
                None,
                None
            ]
        );
    }

    #[test]
    fn a_time_has_any_unit_and_other_numbers_are_errors() {
        for text in [
            "1767220101.5",
            "1767220101500",
            "1.7672201015e15",
            "1767220101500000000",
            "2025-12-31T23:28:21.5+01:00",
        ] {
            assert_eq!(
                time(text).unwrap().unix_timestamp_nanos(),
                1_767_220_101_500_000_000,
                "{text}"
            );
        }
        for text in [
            "0",
            "86400",
            "-1767220101",
            "202601011200",
            "20260101120000",
            "1e99",
            "soon",
        ] {
            assert!(time(text).is_err(), "{text}");
        }
    }
}
