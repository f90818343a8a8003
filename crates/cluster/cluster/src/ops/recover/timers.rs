//! The timers (delayed messages) on a disk from which a cluster is recovered. The lost nodes may
//! have fired or cancelled any of them since, so the operator can list them and have them dropped.

use bytes::Bytes;
use cluster_proto::shard_command::Command;
use cluster_proto::{CancelTimers, Date, ShardEntry, ShardId};
use prost::Message;

use super::{RecoverError, SurvivingDisk};
use crate::raft::group_of;
use crate::shard::{StoppedShard, command};
use crate::time::{ClockRecord, record};

const TIMERS_PER_ENTRY: usize = 10_000;

/// A timer that a recovery would bring back.
pub struct SurvivingTimer {
    /// The date at which it is due.
    pub due: Date,
    /// The topic of its message.
    pub topic: String,
    shard: u16,
    id: Bytes,
}

impl SurvivingDisk {
    /// The timers of all shards.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn timers(&self) -> Result<Vec<SurvivingTimer>, RecoverError> {
        let mut timers = Vec::new();
        for shard in 0..self.identity.shards {
            timers.extend(self.timers_in(shard)?);
        }
        Ok(timers)
    }

    pub(super) fn timers_in(&self, shard: u16) -> Result<Vec<SurvivingTimer>, RecoverError> {
        let log = self.log.group(group_of(ShardId(shard)))?;
        let stopped = StoppedShard::read(ShardId(shard), &log, &self.kv, &self.segments)?;
        let wall_ahead_ms = self.clock_record()?.map_or(0, |clock| clock.wall_ahead_ms());
        let timers = stopped
            .state
            .timers_after(&[], false, usize::MAX)
            .into_iter()
            .map(|timer| {
                Ok(SurvivingTimer {
                    due: Date::from_unix_ms(timer.due_ms.saturating_add_signed(wall_ahead_ms)),
                    topic: stopped.topic_of(timer.message)?,
                    shard,
                    id: timer.place(true).into(),
                })
            });
        timers.collect()
    }

    pub(super) fn clock_record(&self) -> Result<Option<ClockRecord>, RecoverError> {
        Ok(self
            .data_dir
            .read_text(record::FILE)?
            .as_deref()
            .and_then(ClockRecord::parse))
    }
}

/// The log entries that cancel those of these timers that a shard has.
pub(super) fn cancellations(timers: &[SurvivingTimer], shard: u16) -> Vec<Vec<u8>> {
    let ids: Vec<Bytes> = timers
        .iter()
        .filter(|timer| timer.shard == shard)
        .map(|timer| timer.id.clone())
        .collect();
    let entries = ids.chunks(TIMERS_PER_ENTRY).map(|ids| ShardEntry {
        commands: vec![command(Command::CancelTimers(CancelTimers { ids: ids.to_vec() }))],
        ..ShardEntry::default()
    });
    entries.map(|entry| entry.encode_to_vec()).collect()
}
