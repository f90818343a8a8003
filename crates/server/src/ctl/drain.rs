//! `flotilla ctl drain` and `flotilla ctl rebalance`, with their progress.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::progress::Progress;
use super::table::{cell, items, table};
use super::{Ctl, exit_code};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A rebalancing counts as finished after this time without progress.
const NO_PROGRESS_LIMIT: Duration = Duration::from_secs(10);

/// Starts a drain. With `wait`, watches it for this time at the most.
pub(super) fn run(ctl: &Ctl<'_>, rate: Option<u32>, wait: Option<Duration>) -> anyhow::Result<ExitCode> {
    let path = match rate {
        Some(rate) => format!("/api/v1/node/drain?rate={rate}"),
        None => "/api/v1/node/drain".to_owned(),
    };
    ctl.ask("POST", &path)?;
    match wait {
        Some(within) => watch_drain(ctl, within),
        None if ctl.is_json() => ctl.done(),
        None => {
            match ctl
                .get("/api/v1/node")
                .is_ok_and(|node| node["membership"] == "left")
            {
                true => eprintln!("the node has left the cluster for good: stop it"),
                false => eprintln!("the drain has started: `flotilla ctl node` shows its progress"),
            }
            ctl.done()
        }
    }
}

/// Starts a rebalancing, and prints the connections of each node and how many it will disconnect.
/// Then shows the progress, if enabled.
pub(super) fn rebalance(
    ctl: &Ctl<'_>,
    rate: Option<u32>,
    mut progress: Progress,
) -> anyhow::Result<ExitCode> {
    let path = match rate {
        Some(rate) => format!("/api/v1/rebalance?rate={rate}"),
        None => "/api/v1/rebalance".to_owned(),
    };
    let shares: Value = serde_json::from_str(&ctl.ask("POST", &path)?)?;
    if ctl.is_json() {
        ctl.write_json(&shares)?;
    } else {
        let rows = items(&shares, "items")
            .iter()
            .map(|one| ["name", "connections", "moving"].map(|key| cell(one, key)));
        ctl.write(&table(["NODE", "CONNECTIONS", "MOVING"], rows.collect()))?;
    }
    if progress.is_shown() {
        show_moving_connections(ctl, &shares, &mut progress)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns when every node has its share, or after a while without progress, since clients may
/// reconnect to the same node.
fn show_moving_connections(ctl: &Ctl<'_>, shares: &Value, progress: &mut Progress) -> anyhow::Result<()> {
    let (mut left, mut moved) = (u64::MAX, Instant::now());
    while left > 0 && moved.elapsed() < NO_PROGRESS_LIMIT {
        let overview = ctl.get("/api/v1/overview")?;
        let now = connections_to_move(items(shares, "items"), items(&overview, "nodes"));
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
fn connections_to_move(shares: &[Value], nodes: &[Value]) -> u64 {
    let number = |value: &Value, key: &str| value[key].as_u64().unwrap_or(0);
    let moving = shares.iter().filter(|share| number(share, "moving") > 0);
    let excess = moving.map(|share| {
        let target = number(share, "connections").saturating_sub(number(share, "moving"));
        let node = nodes.iter().find(|node| node["node_id"] == share["node_id"]);
        node.map_or(0, |node| number(node, "connections").saturating_sub(target))
    });
    excess.sum()
}

/// Prints a line after each change. With JSON output, prints only the final state.
fn watch_drain(ctl: &Ctl<'_>, within: Duration) -> anyhow::Result<ExitCode> {
    let deadline = Instant::now() + within;
    let mut shown = Value::Null;
    loop {
        let node = ctl.get("/api/v1/node")?;
        let drain = node["drain"].clone();
        let is_drained = drain["phase"] == "drained";
        let is_over = is_drained || drain.is_null() || Instant::now() >= deadline;
        match ctl.is_json() {
            true if is_over => drop(ctl.write_json(&node)?),
            false if drain != shown => drop(ctl.write(&line(&drain))?),
            _ => {}
        }
        if is_over {
            return Ok(exit_code(is_drained));
        }
        shown = drain;
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn line(drain: &Value) -> String {
    if drain.is_null() {
        return "back in service\n".to_owned();
    }
    let phase = match drain["phase"].as_str() {
        Some("waiting") => "waiting until load balancers have noticed",
        Some("handing over") => "transferring leaderships",
        Some("asking") => "disconnecting clients",
        _ => "drained",
    };
    format!("{phase}: {} connections\n", cell(drain, "remaining_connections"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_connections_beyond_the_share_are_counted() {
        let shares = [
            json!({"node_id": "a", "connections": 90, "moving": 60}),
            json!({"node_id": "b", "connections": 0, "moving": 0}),
            json!({"node_id": "c", "connections": 50, "moving": 20}),
        ];
        // The second node only receives connections, and the third has stopped.
        let nodes = [
            json!({"node_id": "a", "connections": 41}),
            json!({"node_id": "b", "connections": 49}),
        ];
        assert_eq!(connections_to_move(&shares, &nodes), 11);
    }

    #[test]
    fn progress_line_shows_remaining_connections() {
        let drain = json!({"phase": "asking", "remaining_connections": 12});
        assert_eq!(line(&drain), "disconnecting clients: 12 connections\n");
        assert_eq!(line(&Value::Null), "back in service\n");
    }
}
