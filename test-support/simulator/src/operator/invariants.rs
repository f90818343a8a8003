//! Conditions that hold at every moment, whatever the operator does.

use std::time::Duration;

use anyhow::{Error, Result, ensure};
use cluster::{Incarnation, Status};
use tokio::time::sleep;

use crate::World;

const INTERVAL: Duration = Duration::from_millis(100);

/// Returns the first violation.
pub(super) async fn watch(world: &World) -> Error {
    loop {
        if let Err(broken) = check(world) {
            return broken;
        }
        sleep(INTERVAL).await;
    }
}

fn check(world: &World) -> Result<()> {
    let ready = world.installed().into_iter().filter(|node| world.is_ready(*node));
    let ready: Vec<(usize, Incarnation, Status)> = ready
        .filter_map(|node| {
            let cluster = world.cluster(node)?;
            Some((node, cluster.incarnation(), cluster.ops().status()))
        })
        .collect();
    for (node, incarnation, own) in &ready {
        for (other, _, seen) in &ready {
            ensure!(
                own.cluster_id == seen.cluster_id,
                "two clusters serve clients: on node {node} and on node {other}"
            );
            let mut down = seen.members.iter().filter(|member| member.down);
            ensure!(
                down.all(|member| (member.node, member.incarnation) != (own.node, *incarnation)),
                "node {node} serves clients although node {other} knows it as down"
            );
        }
    }
    Ok(())
}
