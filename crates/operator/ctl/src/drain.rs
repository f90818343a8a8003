//! `flotilla ctl drain`, `undrain` and `rebalance`, with their progress.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use api::{DrainView, Items, LeaveState, NodeNumbers, NodeView, RateQuery, ShareView, routes};
use terminal::{cell, table};

use super::progress::Progress;
use super::{Ctl, exit_code, one_node};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A rebalancing counts as finished after this time without progress.
const NO_PROGRESS_LIMIT: Duration = Duration::from_secs(10);

/// Starts a drain. With `wait`, watches it for this time at the most.
pub(super) fn run(ctl: &Ctl<'_>, rate: Option<u32>, wait: Option<Duration>) -> anyhow::Result<ExitCode> {
    let node = one_node::identify(ctl)?;
    ctl.send(routes::drain(&RateQuery { rate }))?;
    if !ctl.is_json() {
        let name = &node.name;
        if node.membership == LeaveState::Left {
            eprintln!("{name} has left the cluster for good: stop it");
        } else {
            eprintln!("the drain has started on {name}: `flotilla ctl node` shows its progress");
        }
    }
    match wait {
        Some(within) => watch_drain(ctl, &node, within),
        None => ctl.done(),
    }
}

/// Ends a drain.
pub(super) fn undo(ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
    let node = one_node::identify(ctl)?;
    ctl.send(routes::undrain())?;
    if !ctl.is_json() {
        if node.drain.is_some() {
            eprintln!("the drain has ended on {}", node.name);
        } else {
            eprintln!("{} was not drained", node.name);
        }
    }
    ctl.done()
}

/// Starts a rebalancing, and prints the connections of each node and how many it will disconnect.
/// Then shows the progress, if enabled.
pub(super) fn rebalance(
    ctl: &Ctl<'_>,
    rate: Option<u32>,
    mut progress: Progress,
) -> anyhow::Result<ExitCode> {
    let call = routes::rebalance(&RateQuery { rate });
    let shares = ctl.show(call, |shares: &Items<ShareView>| {
        let row = |one: &ShareView| [cell(&one.name), cell(&one.connections), cell(&one.moving)];
        table(
            ["NODE", "CONNECTIONS", "MOVING"],
            shares.items.iter().map(row).collect(),
        )
    })?;
    if progress.is_shown() {
        show_moving_connections(ctl, &shares.items, &mut progress)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns when every node has its share, or after a while without progress, since clients may
/// reconnect to the same node.
fn show_moving_connections(
    ctl: &Ctl<'_>,
    shares: &[ShareView],
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let mut left = u64::MAX;
    let mut moved = Instant::now();
    while left > 0 && moved.elapsed() < NO_PROGRESS_LIMIT {
        let overview = ctl.ask(routes::overview())?;
        let now = connections_to_move(shares, &overview.nodes);
        if now != left {
            (left, moved) = (now, Instant::now());
        }
        progress.update(|| format!("still to move: {left} connections"));
        std::thread::sleep(POLL_INTERVAL);
    }
    progress.finish(|| format!("still to move: {left} connections"));
    Ok(())
}

/// The number of connections that nodes still have beyond their share.
fn connections_to_move(shares: &[ShareView], nodes: &[NodeNumbers]) -> u64 {
    let excess = shares.iter().filter(|share| share.moving > 0).map(|share| {
        let target = share.connections.saturating_sub(share.moving);
        let node = nodes.iter().find(|node| node.node_id == share.node_id);
        node.map_or(0, |node| node.connections.saturating_sub(target))
    });
    excess.sum()
}

/// Prints a line after each change. With JSON output, prints only the final state.
fn watch_drain(ctl: &Ctl<'_>, target: &NodeView, within: Duration) -> anyhow::Result<ExitCode> {
    let deadline = Instant::now() + within;
    let mut shown = None;
    loop {
        let node = ctl.ask_json(routes::node())?;
        let view = node.typed()?;
        one_node::check_same(target, &view)?;
        let drain = view.drain;
        let is_drained = drain.as_ref().is_some_and(|drain| drain.phase == "drained");
        let is_over = is_drained || drain.is_none() || Instant::now() >= deadline;
        if ctl.is_json() && is_over {
            ctl.write_json(&node.json)?;
        } else if !ctl.is_json() && (drain != shown || drain.is_none()) {
            ctl.write(&line(drain.as_ref()))?;
        }
        if is_over {
            return Ok(exit_code(is_drained));
        }
        shown = drain;
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn line(drain: Option<&DrainView>) -> String {
    let Some(drain) = drain else {
        return "back in service\n".to_owned();
    };
    let phase = match drain.phase.as_str() {
        "waiting" => "waiting until load balancers have noticed",
        "handing over" => "transferring leaderships",
        "asking" => "disconnecting clients",
        _ => "drained",
    };
    format!("{phase}: {} connections\n", drain.remaining_connections)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_connections_beyond_the_share_are_counted() {
        let shares = [("a", 90, 60), ("b", 0, 0), ("c", 50, 20)].map(|(id, connections, moving)| ShareView {
            name: id.to_owned(),
            node_id: id.to_owned(),
            connections,
            moving,
        });
        // The second node only receives connections, and the third has stopped.
        let nodes = [("a", 41), ("b", 49)].map(|(id, connections)| NodeNumbers {
            node_id: id.to_owned(),
            connections,
            ..NodeNumbers::default()
        });
        assert_eq!(connections_to_move(&shares, &nodes), 11);
    }

    #[test]
    fn progress_line_shows_remaining_connections() {
        let drain = DrainView {
            phase: "asking".to_owned(),
            remaining_connections: 12,
            cause: api::DrainCause::Operator,
        };
        assert_eq!(line(Some(&drain)), "disconnecting clients: 12 connections\n");
        assert_eq!(line(None), "back in service\n");
    }
}
