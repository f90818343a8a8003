//! Moves a group's position to a time.

use api::{Rewind, Rewound};
use broker::operator::Operator;
use cluster::Date;
use tracing::info;

use super::search::parse_time;
use super::{failure, find_group};
use crate::error::AdminError;
use crate::http::{Json, Reply};
use crate::node::ThisNode;
use crate::scope::Scope;

/// A time up to this far ahead counts as now, since the caller's clock may differ from the node's.
const CLOCK_SKEW_MS_MAX: u64 = 5_000;

pub(crate) async fn rewind_group(
    scope: Scope,
    this: ThisNode,
    Json(request): Json<Rewind>,
) -> Reply<Rewound> {
    let operator = this.ready()?;
    let wall_ms = operator.date().unix_ms();
    let ago_ms = millis_ago(&request.to, wall_ms).map_err(AdminError::Invalid)?;
    let group = find_group(&operator, &scope, &request.name)?;
    let name = &group.name;
    let skips = request.skip_earlier.unwrap_or(request.to.trim() == "now");
    if !skips && group.keep_for_ms == 0 {
        let step = match group.integration() {
            Some(_) => "Set `keep_for` in its section",
            None => "Declare it with `--keep-for` (`keep_for_seconds`)",
        };
        return Err(AdminError::Conflict(format!(
            "{name:?} keeps no finished messages, so it cannot go back. {step} for later rewinds, or \
             rewind to `now` to skip its backlog"
        )));
    }
    let to_ms = wall_ms.saturating_sub(ago_ms);
    let position_ms = match ago_ms {
        // Also skips the messages of this millisecond.
        0 => operator.now_ms() + 1,
        _ => operator.cluster().clock().start_of(Date::from_unix_ms(to_ms)),
    };
    let skipped = match (skips, ago_ms) {
        (false, _) => Some(0),
        (true, 0) => backlog_of(&operator, group.id).await,
        (true, _) => None,
    };
    let streams = operator.cluster().streams();
    let rewound = streams.rewind(name, position_ms, !skips).await;
    rewound.map_err(|error| failure(name, &error))?;
    info!(target: "audit", event = "group rewound", name = ?name, to_ms, skipped);
    Ok(Json(Rewound { to_ms, skipped }))
}

/// The number of unfinished messages of a group. `None`: a partition did not answer.
async fn backlog_of(operator: &Operator, group_id: u64) -> Option<u64> {
    let all = operator.cluster().streams().status().await;
    let status = all.into_iter().find(|status| status.stream.id == group_id)?;
    let partitions = status.partitions.into_iter();
    partitions.map(|facts| Some(facts?.backlog)).sum()
}

/// The time since a date that is not in the future.
fn millis_ago(text: &str, wall_ms: u64) -> Result<u64, String> {
    let at_ms = parse_time(text, wall_ms)?;
    if at_ms > wall_ms + CLOCK_SKEW_MS_MAX {
        return Err(format!(
            "{text:?} is in the future: check its time zone, or write \"now\" to skip the backlog"
        ));
    }
    Ok(wall_ms.saturating_sub(at_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-01T08:00:00Z.
    const WALL_MS: u64 = 1_772_352_000_000;

    #[test]
    fn times_durations_and_now_are_parsed() {
        for (text, ago_ms) in [
            ("now", 0),
            (" 1h30m ", 5_400_000),
            ("2026-03-01T07:59:58.500Z", 1_500),
            ("2026-03-01T08:00:00+01:00", 3_600_000),
            ("2026-03-01T08:00:05Z", 0),
            ("1960-01-01T00:00:00Z", WALL_MS),
        ] {
            assert_eq!(millis_ago(text, WALL_MS), Ok(ago_ms), "{text}");
        }
    }

    #[test]
    fn invalid_and_future_times_are_named() {
        for (text, reason) in [
            ("", "is not a time"),
            ("30", "is not a time"),
            ("2026-03-01", "is not a time"),
            ("2026-03-01T07:00:00", "is not a time"),
            ("2026-03-01T08:00:06Z", "is in the future"),
        ] {
            let error = millis_ago(text, WALL_MS).unwrap_err();
            assert!(error.starts_with(&format!("{text:?} {reason}")), "{error}");
        }
    }
}
