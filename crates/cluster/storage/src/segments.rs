//! Segment files: append-only files with checksummed records, for data that is too large for the
//! state store.
//!
//! A set of segments is sorted by key, and the keys of two segments do not interleave. The state
//! store names the files of a set with their lengths. Files are synced before it does, and removed
//! when a synced checkpoint no longer names them and nothing reads them.

mod compaction;
mod directory;
mod file;
mod format;
mod writer;

use std::sync::Arc;

use bytes::Bytes;
use cluster_proto::raft::SegmentLength;

pub use directory::SegmentDir;
use file::SegmentFile;
use format::Place;
pub use format::record_offsets;
pub use writer::SegmentWriter;

use crate::StorageError;

/// The key of a record. Keys are compared byte by byte.
pub type SegmentKey = [u8; 12];

/// A set of segments as it was at one moment. Changes give a new value, and clones stay readable.
#[derive(Clone)]
pub struct Segments {
    directory: SegmentDir,
    /// The start of the files' names.
    name: Arc<str>,
    list: Vec<Segment>,
}

#[derive(Clone)]
struct Segment {
    file: Arc<SegmentFile>,
    length: u32,
    /// Sorted, and never empty.
    places: Arc<Vec<Place>>,
    /// Nothing may be appended: the file may be longer in another set.
    is_sealed: bool,
}

impl Segment {
    fn first(&self) -> &SegmentKey {
        &self.places[0].key
    }

    fn last(&self) -> &SegmentKey {
        &self.places[self.places.len() - 1].key
    }
}

impl Segments {
    /// A set without records, whose files go beside those of this one.
    pub fn emptied(&self) -> Self {
        Self {
            directory: self.directory.clone(),
            name: Arc::clone(&self.name),
            list: Vec::new(),
        }
    }

    /// A copy that can be extended independently of this set.
    pub fn fork(&self) -> Self {
        let mut fork = self.clone();
        fork.list.iter_mut().for_each(|segment| segment.is_sealed = true);
        fork
    }

    /// The directory of the files.
    pub fn directory(&self) -> &SegmentDir {
        &self.directory
    }

    /// The highest key.
    pub fn last_key(&self) -> Option<SegmentKey> {
        self.list.last().map(|segment| *segment.last())
    }

    /// Whether there is a record with this key.
    pub fn contains(&self, key: &SegmentKey) -> bool {
        self.find(key).is_some()
    }

    /// Reads a record, and nothing else of its file. Blocks.
    pub fn read(&self, key: &SegmentKey) -> Result<Option<Bytes>, StorageError> {
        let found = self.find(key);
        found
            .map(|(segment, place)| segment.file.open()?.read_record(place))
            .transpose()
    }

    /// Reads the indexes of all files as a start would. Blocks.
    pub fn verify_indexes(&self) -> Result<(), StorageError> {
        let verify = |segment: &Segment| segment.file.open()?.read_places(segment.length).map(drop);
        self.list.iter().try_for_each(verify)
    }

    /// The files and their lengths, for a checkpoint. They are kept from now on, until
    /// [`Self::release`] is called.
    pub fn keep(&self) -> Vec<SegmentLength> {
        let keep = |segment: &Segment| {
            segment.file.set_kept(true);
            SegmentLength {
                number: segment.file.number,
                length: segment.length,
            }
        };
        self.list.iter().map(keep).collect()
    }

    /// Gives up the files that `successor` does not have. Call this when the checkpoint that names
    /// the successor is durable.
    pub fn release(self, successor: &Self) {
        let mut kept: Vec<u64> = successor.list.iter().map(|segment| segment.file.number).collect();
        kept.sort_unstable();
        for segment in self.list {
            if kept.binary_search(&segment.file.number).is_err() {
                segment.file.set_kept(false);
            }
        }
    }

    /// The number of segments that begin at or before a key.
    fn count_up_to(&self, key: &SegmentKey) -> usize {
        self.list.partition_point(|segment| segment.first() <= key)
    }

    fn find(&self, key: &SegmentKey) -> Option<(&Segment, Place)> {
        let segment = &self.list[self.count_up_to(key).checked_sub(1)?];
        let found = segment.places.binary_search_by(|place| place.key.cmp(key));
        Some((segment, segment.places[found.ok()?]))
    }
}
