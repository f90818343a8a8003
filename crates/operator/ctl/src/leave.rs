//! `flotilla ctl cluster leave`: makes the node leave the cluster, and shows the progress. The node
//! goes on leaving if this command is interrupted.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::{Leave, LeaveState, LeaveTerms, routes};
use clap::Args;

use super::arguments::duration;
use super::{Ctl, exit_code, one_node};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct LeaveFlags {
    /// Permit fewer remaining nodes than `cluster.replication_factor`, so that shards have
    /// fewer replicas.
    #[arg(long)]
    fewer_copies: bool,
    /// Permit this while another member is down.
    #[arg(long)]
    beside_down: bool,
    /// Stop watching after this time without progress. The node goes on leaving.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
    stalled_after: Duration,
    /// Stop watching after this time in total. The node goes on leaving.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1d")]
    within: Duration,
}

/// Prints a line after each change. With JSON output, prints only the final state.
pub(super) fn run(ctl: &Ctl<'_>, flags: &LeaveFlags) -> anyhow::Result<ExitCode> {
    one_node::identify(ctl)?;
    let begun = Instant::now();
    let mut moved = begun;
    let mut before: Option<Leave> = None;
    let mut found = ctl.ask(routes::leave(&LeaveTerms {
        fewer_copies: flags.fewer_copies,
        beside_down: flags.beside_down,
    }))?;
    loop {
        let has_left = found.state == LeaveState::Left;
        if before.as_ref() != Some(&found) {
            moved = Instant::now();
            if !ctl.is_json() {
                ctl.write(&line(&found))?;
            }
        }
        let is_stalled = moved.elapsed() >= flags.stalled_after;
        let is_late = begun.elapsed() >= flags.within;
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
