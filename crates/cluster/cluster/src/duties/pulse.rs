//! One timer for all Raft groups of a node, instead of one for each group. Leaders send their
//! heartbeats at the same moment, so that the heartbeats for one peer share a call.
//!
//! A follower *rests* while such heartbeats arrive: its election timer is stopped. This task wakes
//! when the first rest ends, and starts that timer again, so that the follower can campaign.

use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::base::times::BEAT;
use crate::meta::MetaGroup;
use crate::shard::Shards;
use crate::time::Ticks;

/// Paces the groups until the node stops. Before and afterwards, each uses its own timers.
pub(crate) async fn run(meta: &MetaGroup, shards: &Shards, stop: &CancellationToken) {
    let mut beats = Ticks::new(BEAT);
    let mut first_rest_end: Option<Instant> = None;
    loop {
        let rest_end = async {
            match first_rest_end {
                Some(end) => sleep_until(end).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = beats.tick() => send_heartbeats(meta, shards).await,
            () = rest_end => {}
        }
        let rest_ends = shards.replicas().filter_map(|replica| replica.pace_timers());
        first_rest_end = rest_ends.chain(meta.group.pace_timers()).min();
    }
    meta.group.resume_timers();
    shards.replicas().for_each(|replica| replica.resume_timers());
}

async fn send_heartbeats(meta: &MetaGroup, shards: &Shards) {
    let led = shards.replicas().filter(|replica| replica.leads());
    let of_shards = join_all(led.map(|replica| async move { replica.send_heartbeats().await }));
    // This only waits for room in the groups' queues. A full one must not delay the next beat.
    let _ = timeout(BEAT / 2, join(meta.group.send_heartbeats(), of_shards)).await;
}
