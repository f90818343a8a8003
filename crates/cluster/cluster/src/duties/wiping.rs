//! Removes deleted data from the files: regularly, and when the disk is short of space.
//!
//! Checkpoints and the log give space back only when much of it is dead. On a quiet node, a cleared
//! message would stay readable for years.
//!
//! A regular wipe takes three rounds of checkpoints: the shards' files are rewritten after the
//! first, and the log after the third. A wipe for lack of space rewrites only the shards' records.

use std::sync::Arc;
use std::time::Duration;

use storage::StorageError;
use tokio::time::Instant;

use super::Duties;
use crate::base::simulation_env;

/// Rounds of checkpoints before the log is wiped. The first stores the state, the second moves the
/// bodies out of the log, and its purge is done by the third.
const ROUNDS: u8 = 3;
/// While space is short, a pass is followed by a pause of this many times its length.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_secs(2);

pub(super) struct Wiping {
    /// The time at which the next regular wipe begins.
    due: Instant,
    rounds_done: u8,
    /// The earliest time of the next pass for lack of space, and the shards' progress at the last
    /// one.
    for_space: (Instant, u64),
}

impl Wiping {
    pub(super) fn new(first_after: Duration) -> Self {
        let now = Instant::now();
        Self {
            due: now + first_after,
            rounds_done: 0,
            for_space: (now, 0),
        }
    }

    /// Whether all groups need a checkpoint now.
    pub(super) fn is_due(&self) -> bool {
        Instant::now() >= self.due
    }
}

impl Duties<'_> {
    /// Takes the next step after a round of checkpoints, which began at `progress`: a number that
    /// changes whenever a replica applies an entry.
    pub(super) async fn wipe(&self, wiping: &mut Wiping, progress: u64) {
        let began = Instant::now();
        let (not_before, last_progress) = wiping.for_space;
        if wiping.is_due() {
            wiping.rounds_done += 1;
            if wiping.rounds_done == 1 {
                self.wipe_shards(true).await;
            } else if wiping.rounds_done == ROUNDS {
                let log = Arc::clone(&self.shards.log);
                self.run_wipe(move || log.wipe()).await;
                *wiping = Wiping::new(self.local.config.wipe_after.1);
            }
        } else if self.shards.room.needs_cleanup() && began >= not_before && progress != last_progress {
            self.wipe_shards(false).await;
            // The pass may have made room for checkpoints that store further deletions.
            let is_stored = self
                .shards
                .replicas()
                .all(|replica| replica.machine.unwritten_state_bytes() == 0);
            let progress = if is_stored { progress } else { last_progress };
            wiping.for_space = (began + PAUSE_MIN + began.elapsed() * PAUSE_FACTOR, progress);
        }
    }

    async fn wipe_shards(&self, bodies: bool) {
        for replica in self.shards.replicas() {
            let machine = replica.machine.clone();
            self.run_wipe(move || machine.wipe(bodies)).await;
        }
    }

    async fn run_wipe(&self, work: impl FnOnce() -> Result<(), StorageError> + Send + 'static) {
        let Some(_room) = self.local.disk.room_for_checkpoint(0).await else {
            return;
        };
        if self.local.lifecycle.stop.is_cancelled() {
            return;
        }
        if let Ok(Err(error)) = simulation_env::blocking(work).await {
            self.shards.log.note_damage(&error);
            tracing::warn!(%error, "removing deleted data from the files failed");
        }
    }
}
