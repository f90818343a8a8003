//! The oracles of a run: they decide from its observations whether a guarantee was broken.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use mqtt_codec::ReasonCode;

/// Most reports of a device. Each has a bit in a `u64`, which lasts for ten hours.
pub(super) const REPORTS_MAX: u8 = 63;
/// Longest time without any progress. It exceeds the devices' longest back-off.
pub(super) const STALL: Duration = Duration::from_secs(180);
/// Longest time to make up for a setback.
const SETBACK: Duration = Duration::from_secs(600);
pub(super) const PINGRESP_MS_MAX: u64 = 2000;

/// An event that keeps a client from its work. Nodes are counted from 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Incident {
    GaveUp,
    ConnectRefused(Option<ReasonCode>),
    BacklogFull,
    NoReadyNode,
    RequestRefused(ReasonCode),
    ClosedByStoppedNode(Option<ReasonCode>),
    ClosedByHealthyNode(u8, Option<ReasonCode>),
    BystanderClosed(usize),
    WorkerClosed(usize),
    PingUnanswered,
    SessionLost,
    WrongPacket,
}

impl Incident {
    fn is_failure(self) -> bool {
        matches!(
            self,
            Self::ClosedByHealthyNode(..)
                | Self::BystanderClosed(_)
                | Self::WorkerClosed(_)
                | Self::PingUnanswered
                | Self::SessionLost
                | Self::WrongPacket
        )
    }

    fn describe(self, count: u64) -> String {
        let reason = |code: Option<ReasonCode>| code.map_or("no code".to_owned(), |code| format!("{code:?}"));
        match self {
            Self::GaveUp => format!("{count} gave up"),
            Self::ConnectRefused(code) => format!("{count} refused ({})", reason(code)),
            Self::BacklogFull => format!("{count} met a full backlog"),
            Self::NoReadyNode => format!("{count} found no ready node"),
            Self::RequestRefused(code) => format!("{count} PUBLISH or SUBSCRIBE refused ({code:?})"),
            Self::ClosedByStoppedNode(code) => format!("{count} closed by a stop ({})", reason(code)),
            Self::ClosedByHealthyNode(node, code) => {
                format!("{count} closed by healthy node-{} ({})", node + 1, reason(code))
            }
            Self::BystanderClosed(node) => format!("{count} bystanders closed by node-{}", node + 1),
            Self::WorkerClosed(node) => format!("{count} workers closed by healthy node-{}", node + 1),
            Self::PingUnanswered => format!("{count} pings unanswered"),
            Self::SessionLost => format!("{count} sessions lost"),
            Self::WrongPacket => format!("{count} malformed or unexpected packets"),
        }
    }
}

#[derive(Default)]
pub(super) struct Incidents(BTreeMap<Incident, u64>);

impl Incidents {
    pub(super) fn count(&mut self, incident: Incident) {
        *self.0.entry(incident).or_default() += 1;
    }

    pub(super) fn summary(&self) -> String {
        Vec::from_iter(self.0.iter().map(|(incident, count)| incident.describe(*count))).join(", ")
    }

    pub(super) fn failures(&self) -> Vec<String> {
        let failures = self.0.iter().filter(|(incident, _)| incident.is_failure());
        failures
            .map(|(incident, count)| incident.describe(*count))
            .collect()
    }
}

/// Counts the acknowledged reports that no worker has. Each device has a count, and a bit for each
/// received report.
pub(super) fn missing_reports(acknowledged: &[u8], received: &[u64]) -> usize {
    let mut missing = 0;
    for (count, bits) in acknowledged.iter().zip(received) {
        let expected = (1_u64 << count) - 1;
        missing += (expected & !bits).count_ones() as usize;
    }
    missing
}

/// The retained status of a device.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Status {
    Missing,
    Offline,
    Online,
}

pub(super) fn all_online(statuses: &[Status]) -> Result<()> {
    let count = |wanted| statuses.iter().filter(|status| **status == wanted).count();
    let wrong = (0..statuses.len()).filter(|device| statuses[*device] != Status::Online);
    let examples = Vec::from_iter(wrong.take(5));
    ensure!(
        examples.is_empty(),
        "{} devices are shown as offline, and {} have no status; the first are {examples:?}",
        count(Status::Offline),
        count(Status::Missing)
    );
    Ok(())
}

/// Whether a line of a node's log shows a failure.
pub(super) fn is_alarming(line: &str, needs_lease: bool) -> bool {
    let has_lost_lease = line.contains("lease lapsed") || line.contains("closing all client connections");
    (needs_lease && has_lost_lease) || line.contains("not everything stopped within")
}

/// Watches a number that has to fall to zero.
#[derive(Default)]
pub(super) struct Countdown {
    last: usize,
    changed_at: Duration,
    lowest: Option<usize>,
    lowest_at: Duration,
}

impl Countdown {
    pub(super) fn is_stalled(&mut self, left: usize, now: Duration) -> bool {
        if left != self.last {
            self.last = left;
            self.changed_at = now;
        }
        if self.lowest.is_none_or(|lowest| left < lowest) {
            self.lowest = Some(left);
            self.lowest_at = now;
        }
        now - self.changed_at > STALL || now - self.lowest_at > SETBACK
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unacknowledged_report_does_not_hide_a_missing_one() {
        assert_eq!(missing_reports(&[2, 0], &[0b11, 0b1]), 0);
        assert_eq!(missing_reports(&[2, 0], &[0b110, 0b1]), 1);
        assert_eq!(missing_reports(&[REPORTS_MAX], &[0]), 63);
    }

    #[test]
    fn an_offline_or_missing_status_is_a_failure() {
        assert!(all_online(&[Status::Online]).is_ok());
        assert!(all_online(&[Status::Online, Status::Offline]).is_err());
        assert!(all_online(&[Status::Missing, Status::Online]).is_err());
    }

    #[test]
    fn the_alarming_lines_are_those_that_a_node_logs() {
        let count = |file, needs_lease| {
            let source = std::fs::read_to_string(crate::programs::root().join(file)).unwrap();
            source
                .lines()
                .filter(|line| is_alarming(line, needs_lease))
                .count()
        };
        assert_eq!(count("crates/cluster/cluster/src/membership/actions.rs", true), 2);
        assert_eq!(
            count("crates/cluster/cluster/src/membership/actions.rs", false),
            0
        );
        assert_eq!(count("crates/program/flotilla-server/src/start.rs", false), 1);
    }

    #[test]
    fn slow_progress_is_no_stall_but_standing_and_circling_are() {
        let stalls_at = |left: fn(usize) -> usize| {
            let mut countdown = Countdown::default();
            (0..60).find(|&minute| countdown.is_stalled(left(minute), Duration::from_mins(minute as u64)))
        };
        assert_eq!(stalls_at(|minute| 100 - minute), None);
        assert_eq!(stalls_at(|_| 5), Some(4));
        assert_eq!(stalls_at(|minute| 5 + minute % 2), Some(11));
    }
}
