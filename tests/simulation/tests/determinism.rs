//! The simulation is deterministic: the same seed repeats the same run.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use simulator::{Fault, World, run_and_tell};
use tokio::time::sleep;

use crate::common::{START, sound};

/// A cluster forms and elects leaders, which uses random numbers, disks and many messages. Then a
/// node crashes and restarts.
async fn formed(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    for node in world.nodes() {
        if let Some(cluster) = world.cluster(node) {
            let (id, leads) = (cluster.node_id(), cluster.shards().leads_count());
            world.note(format_args!("node {node} is {id} and leads {leads} shards"));
        }
    }
    world.fault(Fault::Crash(1));
    sleep(Duration::from_millis(500)).await;
    world.fault(Fault::Restart(1));
    world.settled(START).await?;
    world.note("it is back");
    Ok(())
}

#[test]
fn the_same_seed_repeats_the_same_run() {
    for seed in 1..=5 {
        let again = || {
            let (judged, log) = run_and_tell(&sound(seed, 5500), formed);
            judged.unwrap();
            log
        };
        let (first, second) = (again(), again());
        assert!(first.len() > 5, "{first:?}");
        assert_eq!(first, second);
    }
}
