//! An election takes one ballot, even if a round trip is as long as the spread of election timeouts.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use simulator::{Fault, Options, World, for_seeds, run, wait_until};

use crate::common::START;

const DELAY: Duration = Duration::from_millis(150);
/// The longest wait for a campaign, and the calls of one ballot. A second one would end later.
const ONE_BALLOT: Duration = Duration::from_millis(2700);

async fn lose_a_leader(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let witness = world.cluster(1).context("node 1 does not run")?;
    let leader_of = |shard: usize| witness.ops().status().shards[shard].leader;
    let mut orphaned: Vec<usize> = (0..world.options.shards.into()).collect();
    orphaned.retain(|shard| leader_of(*shard) == world.id(3));
    ensure!(!orphaned.is_empty(), "node 3 leads no shard");
    world.fault(Fault::FarLink(1, 2, DELAY));
    world.fault(Fault::FarLink(2, 1, DELAY));
    world.fault(Fault::Crash(3));
    wait_until("every shard has a new leader", ONE_BALLOT, || {
        orphaned.retain(|shard| [None, world.id(3)].contains(&leader_of(*shard)));
        orphaned.is_empty()
    })
    .await
}

#[test]
fn slow_links_do_not_split_the_vote() {
    for_seeds("slow_links_do_not_split_the_vote", |seed| {
        let options = Options {
            nodes: 3,
            shards: 16,
            ..Options::new(seed)
        };
        run(&options, lose_a_leader)
    });
}
