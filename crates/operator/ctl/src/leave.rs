//! `flotilla ctl cluster leave`: makes the node leave the cluster, and shows the progress. The node
//! goes on leaving if this command is interrupted.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::{Leave, LeaveState, LeaveTerms, routes};

use super::{Ctl, exit_code, one_node};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Limits for watching the node leave.
pub(super) struct WatchLimits {
    /// Longest time without progress.
    pub(super) stalled: Duration,
    /// Longest time in total.
    pub(super) within: Duration,
}

/// Prints a line after each change. With JSON output, prints only the final state.
pub(super) fn run(
    ctl: &Ctl<'_>,
    fewer_copies: bool,
    beside_down: bool,
    limits: &WatchLimits,
) -> anyhow::Result<ExitCode> {
    one_node::identify(ctl)?;
    let begun = Instant::now();
    let mut moved = begun;
    let mut before: Option<Leave> = None;
    let mut found = ctl.ask(routes::leave(&LeaveTerms {
        fewer_copies,
        beside_down,
    }))?;
    loop {
        let has_left = found.state == LeaveState::Left;
        if before.as_ref() != Some(&found) {
            moved = Instant::now();
            if !ctl.is_json() {
                ctl.write(&line(&found))?;
            }
        }
        let is_stalled = moved.elapsed() >= limits.stalled;
        let is_late = begun.elapsed() >= limits.within;
        if has_left || is_stalled || is_late {
            if ctl.is_json() {
                ctl.write_json(&found)?;
            }
            if !has_left {
                let reason = if is_stalled {
                    "no progress"
                } else {
                    "time limit reached"
                };
                eprintln!(
                    "flotilla: {reason}, but the node goes on leaving: repeat the command to keep watching"
                );
            }
            return Ok(exit_code(has_left));
        }
        before = Some(found);
        std::thread::sleep(POLL_INTERVAL);
        found = ctl.ask(routes::leaving())?;
    }
}

fn line(found: &Leave) -> String {
    let Leave {
        node,
        state,
        replicas,
        connections,
        ..
    } = found;
    match state {
        LeaveState::Staying => format!("{node} has not started to leave yet\n"),
        LeaveState::Leaving => format!("leaving: {node} ({replicas} replicas, {connections} clients)\n"),
        LeaveState::Left => format!("{node} has left\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_remaining_replicas_and_clients() {
        let at = |state, replicas, connections| Leave {
            node: "n-3".to_owned(),
            node_id: "aa".to_owned(),
            state,
            replicas,
            connections,
        };
        assert_eq!(
            line(&at(LeaveState::Leaving, 16, 7)),
            "leaving: n-3 (16 replicas, 7 clients)\n"
        );
        assert_eq!(line(&at(LeaveState::Left, 0, 0)), "n-3 has left\n");
    }
}
