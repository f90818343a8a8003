//! Faults, and random sequences of them that depend on the seed.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::World;

/// Longer than electing leaders and catching up take.
const RECOVERY: Duration = Duration::from_secs(60);

/// A fault of a node or of a link, or its end. Nodes are numbered from 1.
#[derive(Clone, Debug)]
pub enum Fault {
    /// The node loses its power, and its disk all data that was not synced.
    Crash(usize),
    /// The node starts again.
    Restart(usize),
    /// The node stops normally and hands over its leaderships.
    Stop(usize),
    /// The node loses its power and gets an empty disk.
    Wipe(usize),
    /// The node's volume is copied.
    CopyDisk(usize),
    /// The node loses its power, and its volume is replaced by the last copy.
    RestoreDisk(usize),
    /// Two groups of nodes cannot reach each other.
    Partition(Vec<usize>, Vec<usize>),
    /// Messages from the first node do not reach the second.
    OneWay(usize, usize),
    /// Connections that other nodes open to this one are silent. Its own ones work.
    Firewall(usize),
    /// All links work again at full speed.
    Heal,
    /// Messages between two nodes take up to this long.
    SlowLink(usize, usize, Duration),
    /// Messages between two nodes take this much longer.
    FarLink(usize, usize, Duration),
    /// Messages from and to the node wait, as if its process were stopped.
    Hold(usize),
    /// The messages that waited go on.
    Release(usize),
    /// The node's files are damaged.
    Damage(usize, Damage),
    /// Each sync of the node's disk takes this long. `None` restores the normal time.
    SlowDisk(usize, Option<Duration>),
    /// Another program's file leaves this many bytes of the node's disk free. `None` removes it.
    ForeignFile(usize, Option<u64>),
    /// The node's wall clock jumps forward.
    ClockJump(usize, Duration),
    /// The node's wall clock jumps back.
    ClockSetBack(usize, Duration),
}

/// A kind of damage to a node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The newest file of the log loses half of its content.
    CutLog,
    /// Bits change all over the log.
    FlippedBits,
    /// The state store loses all message bodies.
    LostBodies,
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{self:?}")
    }
}

/// Injects `faults` faults, one after the other, and then waits until the cluster has recovered. A
/// node with a new disk gets its data back before the next fault, because three replicas do not
/// survive the loss of two disks.
pub async fn trouble(world: &Arc<World>, faults: usize) -> Result<()> {
    let mut random = SmallRng::seed_from_u64(world.options.seed ^ world.next_trouble() << 32);
    for number in 1..=faults {
        let pause = Duration::from_millis(random.random_range(100..2500));
        sleep(pause).await;
        inject(world, &mut random).await?;
        world.note(format_args!("fault {number} of {faults} is over"));
    }
    world.fault(Fault::Heal);
    world.settled(RECOVERY).await
}

/// Injects a random fault and ends it again.
async fn inject(world: &Arc<World>, random: &mut SmallRng) -> Result<()> {
    let mut nodes = world.installed();
    nodes.shuffle(random);
    let (node, other) = (nodes[0], nodes[1]);
    let duration = Duration::from_millis(random.random_range(200..8000));
    match random.random_range(0..12) {
        0..=2 => {
            world.fault(Fault::Crash(node));
            sleep(duration / 2).await;
            restart(world, node).await
        }
        3 => {
            // All nodes lose their power at once.
            nodes.iter().for_each(|node| world.fault(Fault::Crash(*node)));
            sleep(duration / 4).await;
            nodes.iter().for_each(|node| world.fault(Fault::Restart(*node)));
            world.settled(RECOVERY).await
        }
        4 => {
            world.fault(Fault::Stop(node));
            sleep(Duration::from_secs(6)).await;
            restart(world, node).await
        }
        5..=6 => {
            let minority = random.random_range(1..=nodes.len() / 2);
            let (few, many) = nodes.split_at(minority);
            break_links(world, Fault::Partition(few.to_vec(), many.to_vec()), duration).await
        }
        7 => break_links(world, Fault::OneWay(node, other), duration).await,
        8 => {
            let delay = Duration::from_millis(random.random_range(20..400));
            break_links(world, Fault::SlowLink(node, other, delay), duration).await
        }
        9 => {
            let sync = Duration::from_millis(random.random_range(10..500));
            world.fault(Fault::SlowDisk(node, Some(sync)));
            world.fault(Fault::ClockJump(other, duration));
            sleep(duration).await;
            world.fault(Fault::SlowDisk(node, None));
            world.fault(Fault::ClockSetBack(other, duration));
            Ok(())
        }
        10 => {
            // The node has synced less than the others, and it restarts before they notice its
            // absence.
            let sync = Duration::from_millis(random.random_range(50..500));
            world.fault(Fault::SlowDisk(node, Some(sync)));
            sleep(duration / 4).await;
            world.fault(Fault::Crash(node));
            sleep(Duration::from_millis(random.random_range(10..300))).await;
            world.fault(Fault::SlowDisk(node, None));
            restart(world, node).await
        }
        _ => {
            world.settled(RECOVERY).await?;
            world.fault(Fault::Wipe(node));
            sleep(duration / 4).await;
            restart(world, node).await?;
            world.settled(RECOVERY).await
        }
    }
}

async fn restart(world: &World, node: usize) -> Result<()> {
    world.fault(Fault::Restart(node));
    crate::wait_until("the node is ready again", RECOVERY, || world.is_ready(node)).await
}

async fn break_links(world: &World, fault: Fault, duration: Duration) -> Result<()> {
    world.fault(fault);
    sleep(duration).await;
    world.fault(Fault::Heal);
    Ok(())
}
