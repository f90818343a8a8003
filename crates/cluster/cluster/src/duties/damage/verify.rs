//! Slow verification of all stored data, which finds damage before a second copy goes bad. It
//! bypasses the caches. Every read checks a checksum.

use std::sync::Arc;
use std::time::Duration;

use storage::{GroupLog, StorageError};
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::base::simulation_env;
use crate::duties::Duties;
use crate::raft::META_GROUP;
use crate::shard::Shard;

/// Bytes that are read in one step, and the pause after it: at most 10 MiB a second.
const STEP_BYTES: usize = 1 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(100);

impl Duties<'_> {
    /// Verifies the data at the configured times, until it finds damage.
    pub(super) async fn verify_regularly(&self) {
        let (first, interval) = self.local.config.verify_after;
        sleep(first).await;
        while self.shards.log.damage().is_none() {
            match self.verify().await {
                Ok(()) => debug!("stored data verified"),
                Err(error) => warn!(%error, "verifying the stored data failed"),
            }
            sleep(interval).await;
        }
    }

    async fn verify(&self) -> Result<(), StorageError> {
        let (data_dir, kv) = (
            self.local.identity.data_dir.clone(),
            self.shards.context.kv.clone(),
        );
        let meta_log = self.meta.group.log.clone();
        step(&meta_log, move || {
            data_dir.drop_cached();
            kv.verify_cached()?;
            storage::verify_records(kv.as_ref(), META_GROUP)
        })
        .await?;
        let log = self.shards.log.clone();
        for name in step(&meta_log, move || log.file_names()).await? {
            let mut rest = Some(self.shards.log.verify_file(&name));
            while let Some(file) = rest {
                rest = step(&meta_log, move || file.step(STEP_BYTES)).await?;
            }
        }
        verify_log(&meta_log).await?;
        for replica in self.shards.replicas() {
            verify_log(&replica.log).await?;
            let (kv, group) = (self.shards.context.kv.clone(), replica.id);
            step(&replica.log, move || storage::verify_records(kv.as_ref(), group)).await?;
            verify_segments(&replica.log, &replica.machine).await?;
            verify_bodies(&replica.log, &replica.machine).await?;
        }
        Ok(())
    }
}

/// Verifies the entries that the log has now.
async fn verify_log(log: &GroupLog) -> Result<(), StorageError> {
    let last = log.state().last.map_or(0, |last| last.index);
    let mut next = Some(0);
    while let Some(from) = next.filter(|from| *from <= last) {
        let reader = log.clone();
        next = step(log, move || reader.verify(from, STEP_BYTES)).await?;
    }
    Ok(())
}

/// Reads the indexes of a shard's segments, and the long records of its state.
async fn verify_segments(log: &GroupLog, shard: &Arc<Shard>) -> Result<(), StorageError> {
    let shard = shard.clone();
    let Some((segments, mut keys)) = step(log, move || shard.verify_segments()).await? else {
        return Ok(());
    };
    while !keys.is_empty() {
        let segments = segments.clone();
        let read = move || {
            let mut bytes = 0;
            while let Some(key) = keys.pop_if(|_| bytes < STEP_BYTES) {
                bytes += segments.read(&key)?.map_or(0, |value| value.len());
            }
            Ok(keys)
        };
        keys = step(log, read).await?;
    }
    Ok(())
}

/// Reads the body of every message that the shard refers to now.
async fn verify_bodies(log: &GroupLog, shard: &Arc<Shard>) -> Result<(), StorageError> {
    let ids: Arc<[_]> = shard.read(|state| state.live_messages_up_to(u64::MAX).collect());
    let mut done = 0;
    while done < ids.len() {
        let (shard, ids) = (shard.clone(), ids.clone());
        done += step(log, move || shard.verify_bodies(&ids[done..], STEP_BYTES)).await?;
    }
    Ok(())
}

/// Runs a read of a group's data on a blocking thread, records its damage, and pauses.
async fn step<T: Send + 'static>(
    log: &GroupLog,
    read: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, StorageError> {
    let read = simulation_env::blocking(read).await;
    let read = read.unwrap_or(Err(StorageError::LogEnded("the node is stopping")));
    let read = read.inspect_err(|error| log.note_damage(error))?;
    sleep(STEP_PAUSE).await;
    Ok(read)
}
