//! `flotilla ctl cluster scale-in`: makes one node after the other leave. The cluster keeps track
//! of the progress, so that an interrupted command can be repeated.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::{MemberStatus, ScaleIn, ScaleInState, TargetSize, routes};
use clap::Args;

use super::arguments::duration;
use super::{Ctl, exit_code, success};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(crate) struct ScaleInFlags {
    /// Number of nodes to keep.
    #[arg(long, value_name = "COUNT")]
    to: u32,
    /// Only show which nodes would be removed.
    #[arg(long)]
    dry_run: bool,
    /// Permit fewer remaining nodes than `cluster.replication_factor`, so that shards have
    /// fewer replicas.
    #[arg(long)]
    fewer_copies: bool,
    /// Stop after this time. A node that is leaving goes on leaving.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
    #[arg(conflicts_with = "dry_run")]
    within: Duration,
}

/// Shows which nodes would be removed, without changing anything.
fn preview(ctl: &Ctl<'_>, size: &TargetSize) -> anyhow::Result<ExitCode> {
    let found = ctl.ask(routes::scale_in(size))?;
    let lines = found
        .going
        .iter()
        .map(|member| format!("would leave: {}\n", describe(member)));
    let lines = warning(&found) + &lines.collect::<String>();
    let text = format!("{lines}{} of {} nodes would stay\n", found.to, found.members);
    ctl.print(&found, &text).map(success)
}

/// Removes nodes until `to` are left. Prints a line after each change; with JSON output, prints
/// only the final state.
pub(super) fn run(ctl: &Ctl<'_>, flags: &ScaleInFlags) -> anyhow::Result<ExitCode> {
    let size = TargetSize {
        to: flags.to,
        fewer_copies: flags.fewer_copies,
    };
    if flags.dry_run {
        return preview(ctl, &size);
    }
    let deadline = Instant::now() + flags.within;
    let mut before: Option<ScaleIn> = None;
    loop {
        let mut found = ctl.ask(routes::scale_in(&size))?;
        if found.state == ScaleInState::Ready {
            found = ctl.ask(routes::scale_in_step(&size))?;
        }
        let is_done = found.state == ScaleInState::Done;
        let is_over = is_done || Instant::now() >= deadline;
        if ctl.is_json() {
            if is_over {
                ctl.write_json(&found)?;
            }
        } else {
            ctl.write(&changes(before.as_ref(), &found))?;
        }
        if is_over {
            return Ok(exit_code(is_done));
        }
        before = Some(found);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The lines to print for the changes between two states.
fn changes(before: Option<&ScaleIn>, now: &ScaleIn) -> String {
    let mut lines = String::new();
    if before.is_none() {
        lines += &warning(now);
    }
    let still = |node_id: &str| now.going.iter().any(|member| member.node_id == node_id);
    for gone in before.iter().flat_map(|before| &before.going) {
        if !still(&gone.node_id) {
            lines += &format!("{} has left\n", gone.name);
        }
    }
    let same =
        before.is_some_and(|before| before.state == now.state && before.going.first() == now.going.first());
    match now.state {
        ScaleInState::Done => lines += &format!("done: {} nodes\n", now.members),
        _ if same => {}
        ScaleInState::Leaving => {
            let first = now.going.first().map(describe).unwrap_or_default();
            lines += &format!("leaving: {first}\n");
        }
        ScaleInState::Ready | ScaleInState::Settling => {
            lines += "waiting until all shards have their replicas\n"
        }
    }
    lines
}

fn warning(plan: &ScaleIn) -> String {
    let line = plan
        .warning
        .as_ref()
        .map(|warning| format!("warning: {warning}\n"));
    line.unwrap_or_default()
}

fn describe(member: &MemberStatus) -> String {
    format!("{} ({} replicas)", member.name, member.shards_held)
}

#[cfg(test)]
mod tests {
    use api::MemberState;

    use super::*;

    fn going(state: ScaleInState, members: &[(&str, u32)]) -> ScaleIn {
        let member = |(name, shards_held): &(&str, u32)| MemberStatus {
            name: (*name).to_owned(),
            node_id: format!("id of {name}"),
            address: String::new(),
            zone: String::new(),
            machine: String::new(),
            state: MemberState::Leaving,
            voter: false,
            leader: false,
            shards_held: *shards_held,
            shards_led: 0,
            clock_ahead_ms: None,
            symptom: None,
        };
        ScaleIn {
            warning: None,
            to: 3,
            members: 3 + members.len() as u32,
            state,
            going: members.iter().map(member).collect(),
        }
    }

    #[test]
    fn each_change_is_printed_once() {
        let steps = [
            going(ScaleInState::Settling, &[("n-4", 9), ("n-3", 10)]),
            going(ScaleInState::Leaving, &[("n-4", 9), ("n-3", 10)]),
            going(ScaleInState::Leaving, &[("n-4", 9), ("n-3", 11)]),
            going(ScaleInState::Leaving, &[("n-4", 8), ("n-3", 11)]),
            going(ScaleInState::Leaving, &[("n-3", 16)]),
            going(ScaleInState::Settling, &[]),
            going(ScaleInState::Done, &[]),
        ];
        let mut before = None;
        let mut printed = String::new();
        for step in &steps {
            printed += &changes(before, step);
            before = Some(step);
        }
        let expected = "\
waiting until all shards have their replicas
leaving: n-4 (9 replicas)
leaving: n-4 (8 replicas)
n-4 has left
leaving: n-3 (16 replicas)
n-3 has left
waiting until all shards have their replicas
done: 3 nodes
";
        assert_eq!(printed, expected);
    }
}
