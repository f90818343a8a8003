//! The meaning of the server's errors.

use std::error::Error as _;
use std::io::{self, ErrorKind};

use tokio_postgres::Error;

use super::table::Table;
use crate::failure::{Failure, Kind, kind_of_connect, with_causes};

/// The classes of SQLSTATE that describe the server: its connection, a read-only state, a deadlock,
/// its resources, a lock, a shutdown, and its files.
pub(super) const PASSING_CLASSES: [&str; 7] = ["08", "25", "40", "53", "55", "57", "58"];

pub(super) fn failure_of_connect(error: &Error) -> Failure {
    let kind = match error.code().map(|code| &code.code()[..2]) {
        Some("53" | "57") => Kind::Unavailable,
        Some(_) => Kind::Blocked,
        None if is_failed_negotiation(error) => Kind::Blocked,
        None => kind_of_connect(error),
    };
    Failure::new(kind, describe(error))
}

/// Whether the client has given up on TLS or the login. The library hides its kinds of errors, but
/// only the network and SCRAM have I/O errors as their cause.
fn is_failed_negotiation(error: &Error) -> bool {
    let is_of_scram = |cause: &io::Error| {
        cause.raw_os_error().is_none() && matches!(cause.kind(), ErrorKind::InvalidInput | ErrorKind::Other)
    };
    error
        .source()
        .is_some_and(|cause| cause.downcast_ref::<io::Error>().is_none_or(is_of_scram))
}

fn describe(error: &Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        None => with_causes(error),
    }
}

pub(super) fn failure_of(error: &Error, table: &Table) -> Failure {
    let kind = error.as_db_error().map_or(Kind::Unavailable, |error| {
        let is_filled = error.column().is_none_or(|column| table.fills(column));
        kind_of(error.code().code(), is_filled, error.constraint().is_some())
    });
    Failure::new(kind, describe(error))
}

/// The meaning of an SQLSTATE. `is_filled`: the error names no column that the integration leaves
/// out.
pub(super) fn kind_of(code: &str, is_filled: bool, has_constraint: bool) -> Kind {
    match (code, code.get(..2).unwrap_or(code)) {
        // These may hold for all rows: a column without a value, no partition, a used-up sequence.
        ("23502", _) if !is_filled => Kind::LikelyPermanent,
        ("23514", _) if !has_constraint => Kind::LikelyPermanent,
        ("2200H", _) => Kind::LikelyPermanent,
        (_, "22" | "23" | "44") => Kind::Permanent,
        // A time limit of the server has ended the statement, or its wait for a lock.
        ("57014" | "55P03", _) => Kind::Busy,
        // A trigger has used a record without a value, for example.
        ("55000", _) => Kind::LikelyPermanent,
        (_, class) if PASSING_CLASSES.contains(&class) => Kind::Unavailable,
        // Extensions report a bad value this way, and poolers a lost server.
        ("XX000", _) => Kind::RetryableError,
        _ => Kind::LikelyPermanent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_row_s_own_fault_rejects_it() {
        for (codes, kind) in [
            (&["22P02", "22P05", "23502", "23514"][..], Kind::Permanent),
            (
                &["42601", "42501", "54000", "P0001", "U0001"],
                Kind::LikelyPermanent,
            ),
            (&["XX000"], Kind::RetryableError),
            (&["42P01", "42703", "2200H", "28P01"], Kind::LikelyPermanent),
            (&["57014", "55P03"], Kind::Busy),
            (&["25006", "40P01", "53100", "57P01", "08P01"], Kind::Unavailable),
        ] {
            codes
                .iter()
                .for_each(|code| assert_eq!(kind_of(code, true, true), kind, "{code}"));
        }
        assert_eq!(kind_of("23502", false, false), Kind::LikelyPermanent);
        assert_eq!(kind_of("23514", true, false), Kind::LikelyPermanent);
    }
}
