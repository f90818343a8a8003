//! Recovery from several disks: the best copy of each group goes into an empty data directory,
//! which is then recovered like a single disk.
//!
//! The best copy is the one that would win a Raft election. So shard 0 may come from node A's disk,
//! and shard 1 from node B's. The work is done on copies, and the original disks stay unchanged.

use std::io::BufRead;
use std::path::Path;

use cluster_proto::ShardId;
use storage::{Files, GroupId, Identity, LogOptions, RecoveryDir};

use super::{DiskAge, RecoverError, SurvivingDisk, SurvivingTimer, written};
use crate::raft::{META_GROUP, group_of};
use crate::time::record;

/// Size of the entries that are copied in one write.
const BATCH_BYTES: usize = 4 << 20;
/// Other disks may know later incarnations of a node than its own. Their shards would refuse the
/// node's proposals, so it skips this many.
const SKIPPED_INCARNATIONS: u64 = 1 << 20;

/// Copies of the surviving disks of one cluster.
pub struct Recovery {
    /// The copied disks. They are declared first, so that they are closed before `target` removes
    /// their files.
    disks: Vec<SurvivingDisk>,
    /// The age of each of `disks`.
    ages: Vec<DiskAge>,
    target: RecoveryDir,
}

/// The copy that a recovery takes of one group.
pub struct ChosenCopy {
    /// The shard, or `None` for the meta group.
    pub shard: Option<u16>,
    /// The name of the node whose disk has the copy.
    pub node: String,
    /// The number of that disk, from 1 in the order of adding.
    pub disk: usize,
    /// The number of the group's voters whose disks have survived. Older copies do not count.
    pub survivors: usize,
    /// The number of the group's voters.
    pub voters: usize,
}

impl Recovery {
    /// Begins a recovery into an empty data directory.
    ///
    /// # Errors
    /// The directory has a node's data, or cannot be written.
    pub fn begin(path: &Path) -> Result<Self, RecoverError> {
        Ok(Self {
            disks: Vec::new(),
            ages: Vec::new(),
            target: RecoveryDir::open(path)?,
        })
    }

    /// Adds a data directory, which stays unchanged.
    ///
    /// # Errors
    /// The disk is in use, cannot be read, or belongs to another cluster.
    pub fn add_directory(&mut self, path: &Path) -> Result<(), RecoverError> {
        let copy = self.target.copy(path)?;
        self.add(&copy)
    }

    /// Adds the exports in a stream, of which there must be at least one.
    ///
    /// # Errors
    /// An export is incomplete, or belongs to another cluster.
    pub fn add_exports(&mut self, input: &mut dyn BufRead) -> Result<(), RecoverError> {
        loop {
            let copy = self.target.import(input).map_err(RecoverError::Import)?;
            self.add(&copy)?;
            if input.fill_buf().map_err(RecoverError::Import)?.is_empty() {
                return Ok(());
            }
        }
    }

    /// The disks in the order of adding.
    pub fn disks(&self) -> &[DiskAge] {
        &self.ages
    }

    fn add(&mut self, copy: &Path) -> Result<(), RecoverError> {
        let number = self.disks.len() + 1;
        self.read_disk(copy).map_err(|error| error.on_disk(number))
    }

    fn read_disk(&mut self, copy: &Path) -> Result<(), RecoverError> {
        let data_dir = storage::DataDir::open(copy)?.into();
        let disk = SurvivingDisk::read(&Files::Real, data_dir, LogOptions::default())?;
        if let Some(first) = self.disks.first()
            && first.cluster_id() != disk.cluster_id()
        {
            return Err(RecoverError::OtherCluster(
                disk.cluster_id().into(),
                first.cluster_id().into(),
            ));
        }
        let mut age = DiskAge::read(&disk)?;
        for other in &mut self.ages {
            age.compare(other);
            other.compare(&age);
        }
        self.ages.push(age);
        self.disks.push(disk);
        Ok(())
    }

    /// The disk that would win the group's election: by the term of its last entry, then by index.
    fn best(&self, group: GroupId) -> Result<&SurvivingDisk, RecoverError> {
        Ok(&self.disks[self.best_index(group)?])
    }

    fn best_index(&self, group: GroupId) -> Result<usize, RecoverError> {
        let rank = |index: &usize| {
            let last = self.disks[*index].last_ids.get(&group).copied();
            (last.map(super::rank), !self.ages[*index].is_older_copy)
        };
        (0..self.disks.len())
            .max_by_key(rank)
            .ok_or(RecoverError::NoCluster)
    }

    /// The copies that `finish` takes.
    ///
    /// # Errors
    /// No disk has a complete copy of some shard.
    pub fn plan(&self) -> Result<Vec<ChosenCopy>, RecoverError> {
        let newest = self.best(META_GROUP)?;
        let mut missing = newest.missing.clone();
        missing.retain(|shard| self.disks.iter().all(|disk| !has_shard(disk, *shard, newest)));
        if !missing.is_empty() {
            return Err(RecoverError::Missing(missing));
        }
        let mut plan = vec![self.choose(None, &newest.meta_voters)?];
        for shard in 0..newest.identity.shards {
            plan.push(self.choose(Some(shard), super::voters_of(&newest.state, shard))?);
        }
        Ok(plan)
    }

    /// The timers of the copies that `finish` takes.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn timers(&self) -> Result<Vec<SurvivingTimer>, RecoverError> {
        let mut timers = Vec::new();
        for shard in 0..self.best(META_GROUP)?.identity.shards {
            let index = self.best_index(group(Some(shard)))?;
            timers.extend(
                self.disks[index]
                    .timers_in(shard)
                    .map_err(|error| error.on_disk(index + 1))?,
            );
        }
        Ok(timers)
    }

    fn choose(&self, shard: Option<u16>, voters: &[u64]) -> Result<ChosenCopy, RecoverError> {
        let best = self.best_index(group(shard))?;
        let newest = self.best(META_GROUP)?;
        let has_copy = |disk: &SurvivingDisk| shard.is_none_or(|shard| has_shard(disk, shard, newest));
        let survives = |node: u64| {
            self.disks
                .iter()
                .zip(&self.ages)
                .any(|(disk, age)| disk.identity.node_id == node && !age.is_older_copy && has_copy(disk))
        };
        Ok(ChosenCopy {
            shard,
            node: self.ages[best].node.clone(),
            disk: best + 1,
            survivors: voters.iter().filter(|node| survives(**node)).count(),
            voters: voters.len(),
        })
    }

    /// The identity of a surviving member, preferably one that is not leaving.
    fn identity(&self) -> Result<Identity, RecoverError> {
        let newest = self.best(META_GROUP)?;
        let members = self
            .disks
            .iter()
            .filter_map(|disk| newest.state.member(disk.identity.node_id));
        let member = members
            .min_by_key(|member| member.leaving)
            .ok_or(RecoverError::NoCluster)?;
        Ok(Identity {
            node_id: member.node,
            incarnation: member.incarnation + SKIPPED_INCARNATIONS,
            ..newest.identity.clone()
        })
    }

    /// Turns the directory into a cluster of one node, and returns its new id.
    ///
    /// # Errors
    /// A shard has no copy, or the files cannot be read or written.
    pub fn finish(mut self, dropped: &[SurvivingTimer]) -> Result<String, RecoverError> {
        let data_dir = self.target.assign(&self.identity()?)?;
        let mut clocks = Vec::new();
        for disk in &self.disks {
            clocks.extend(disk.clock_record()?);
        }
        if let Some(latest) = clocks.iter().max_by_key(|clock| clock.time_ms) {
            data_dir.write_text(record::FILE, &latest.to_text())?;
        }
        let mut merged = SurvivingDisk::read(&Files::Real, data_dir, LogOptions::default())?;
        for copy in self.plan()? {
            let group = group(copy.shard);
            copy_group(group, self.best(group)?, &merged).map_err(|error| error.on_disk(copy.disk))?;
            merged.read_last_id(group)?;
        }
        (merged.state, _) = super::read_meta(&merged.log, &merged.kv)?;
        let cluster_id = merged.recover(dropped)?;
        self.disks.clear();
        self.target.finish()?;
        Ok(cluster_id)
    }
}

/// Whether a disk has a complete copy of a shard. Its own meta state may not know that yet.
fn has_shard(disk: &SurvivingDisk, shard: u16, newest: &SurvivingDisk) -> bool {
    let filled = disk.filled.get(usize::from(shard)).copied().flatten();
    let is_recorded = newest
        .state
        .voters(shard)
        .is_some_and(|voters| voters.nodes.contains(&disk.identity.node_id) && filled >= Some(voters.index));
    is_recorded || !disk.missing.contains(&shard)
}

fn group(shard: Option<u16>) -> GroupId {
    shard.map_or(META_GROUP, |shard| group_of(ShardId(shard)))
}

fn copy_group(group: GroupId, from: &SurvivingDisk, to: &SurvivingDisk) -> Result<(), RecoverError> {
    from.segments.move_group(group, &to.segments)?;
    storage::copy_records(group, from.kv.as_ref(), to.kv.as_ref())?;
    let source = from.log.group(group)?;
    let target = to.log.group(group)?;
    if let Some(purged) = source.state().purged {
        written(|flushed| target.purge(purged, flushed))?;
    }
    loop {
        let next = target.state().last.map_or(0, |last| last.index + 1);
        let entries = source.first_entries(next..u64::MAX, BATCH_BYTES)?;
        if entries.is_empty() {
            return Ok(());
        }
        written(|flushed| target.append(entries, flushed))?;
    }
}
