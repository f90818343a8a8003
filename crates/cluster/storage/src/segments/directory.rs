//! The directory with the segment files of all groups. A file is named `GROUP-KIND-NUMBER.seg`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_proto::raft::SegmentLength;

use super::file::SegmentFile;
use super::{Segment, Segments};
use crate::files::{Mount, failed};
use crate::{DataDir, DiskSpace, GroupId, Kv, StorageError};

/// A segment takes at most this part of the usable disk space, so that space comes back in small
/// steps.
const DISK_PARTS: u64 = 1024;
const FILE_BYTES_MIN: u64 = 256 << 10;

/// The directory of a node's segment files. Clones refer to the same one.
#[derive(Clone)]
pub struct SegmentDir(Arc<Directory>);

struct Directory {
    data_dir: Arc<DataDir>,
    path: PathBuf,
    file_bytes: u64,
    /// No number is used twice while the node runs: a late removal must not hit a new file.
    next_number: AtomicU64,
}

impl SegmentDir {
    /// Opens or creates the directory. A file gets no further records from `file_bytes` on, or from
    /// a lower size on a small disk.
    pub fn open(data_dir: Arc<DataDir>, file_bytes: u64) -> Result<Self, StorageError> {
        let mount = data_dir.mount();
        let path = data_dir.path().join("segments");
        mount.create_directory(&path)?;
        let files = mount.list(&path).map_err(failed(&path))?;
        let last = files.iter().filter_map(|file| Some(parse(file)?.1)).max();
        data_dir.meter().measure()?;
        Ok(Self(Arc::new(Directory {
            file_bytes,
            next_number: AtomicU64::new(last.unwrap_or(0) + 1),
            data_dir,
            path,
        })))
    }

    /// The space of the disk. Blocks.
    pub fn space(&self) -> Result<DiskSpace, StorageError> {
        self.0.data_dir.meter().space()
    }

    /// The size of all files on a real disk, in bytes. Blocks.
    pub fn size_on_disk(&self) -> Result<u64, StorageError> {
        let Mount::Real = self.0.data_dir.mount() else {
            return Ok(0);
        };
        // A file may be removed meanwhile.
        let size = |file: &PathBuf| file.metadata().map_or(0, |facts| facts.len());
        Ok(self.files(|_, _| true)?.iter().map(size).sum())
    }

    /// Opens the set that a checkpoint in `kv` names. Its files are cut to their lengths, and other
    /// files of this group and kind are removed.
    pub fn restore(
        &self,
        kv: &dyn Kv,
        group: GroupId,
        kind: &str,
        named: &[SegmentLength],
    ) -> Result<Segments, StorageError> {
        let name: Arc<str> = format!("{group}-{kind}").into();
        let mut numbers: Vec<u64> = named.iter().map(|segment| segment.number).collect();
        numbers.sort_unstable();
        let unnamed = self.files(|of, number| *of == *name && numbers.binary_search(&number).is_err())?;
        if !unnamed.is_empty() {
            // An earlier checkpoint may name them, and must not come back in a power failure.
            kv.checkpoint()?;
            self.remove(&unnamed)?;
        }
        let restore = |segment: &SegmentLength| {
            let file = self.file(&name, segment.number, true);
            let open = file.open()?;
            let places = open.read_places(segment.length)?;
            open.cut(segment.length)?;
            Ok(Segment {
                file,
                length: segment.length,
                places: Arc::new(places),
                is_sealed: false,
            })
        };
        Ok(Segments {
            list: named.iter().map(restore).collect::<Result<_, StorageError>>()?,
            directory: self.clone(),
            name,
        })
    }

    /// Removes all files of a group, durably.
    pub(crate) fn remove_group(&self, group: GroupId) -> Result<(), StorageError> {
        let prefix = format!("{group}-");
        self.remove(&self.files(|name, _| name.starts_with(&prefix))?)
    }

    /// Moves all files of a group to a directory on the same real disk, durably. Open that
    /// directory again before writing segments to it.
    pub fn move_group(&self, group: GroupId, to: &Self) -> Result<(), StorageError> {
        let prefix = format!("{group}-");
        for file in self.files(|name, _| name.starts_with(&prefix))? {
            let moved = to.0.path.join(file.file_name().unwrap_or_default());
            std::fs::rename(&file, moved).map_err(failed(&file))?;
        }
        to.sync()
    }

    pub(super) fn file_bytes(&self) -> u64 {
        let for_disk = self.0.data_dir.meter().usable_bytes() / DISK_PARTS;
        self.0.file_bytes.min(for_disk.max(FILE_BYTES_MIN))
    }

    /// A file name that was not used before.
    pub(super) fn next_file(&self, name: &str) -> Arc<SegmentFile> {
        self.file(name, self.0.next_number.fetch_add(1, Ordering::Relaxed), false)
    }

    /// Makes the names of new files durable.
    pub(super) fn sync(&self) -> Result<(), StorageError> {
        self.0.data_dir.mount().sync_directory(&self.0.path)
    }

    fn file(&self, name: &str, number: u64, is_kept: bool) -> Arc<SegmentFile> {
        let path = self.0.path.join(format!("{name}-{number}.seg"));
        Arc::new(SegmentFile::new(
            self.0.data_dir.mount().clone(),
            path,
            number,
            is_kept,
        ))
    }

    fn files(&self, is_wanted: impl Fn(&str, u64) -> bool) -> Result<Vec<PathBuf>, StorageError> {
        let listed = self.0.data_dir.mount().list(&self.0.path);
        let mut files = listed.map_err(failed(&self.0.path))?;
        files.retain(|file| parse(file).is_some_and(|(name, number)| is_wanted(name, number)));
        Ok(files)
    }

    fn remove(&self, files: &[PathBuf]) -> Result<(), StorageError> {
        for file in files {
            self.0.data_dir.mount().remove(file).map_err(failed(file))?;
        }
        if !files.is_empty() {
            self.sync()?;
        }
        Ok(())
    }
}

/// Splits the name of a segment file before its number.
fn parse(path: &Path) -> Option<(&str, u64)> {
    let (name, number) = path
        .file_name()?
        .to_str()?
        .strip_suffix(".seg")?
        .rsplit_once('-')?;
    Some((name, number.parse().ok()?))
}
