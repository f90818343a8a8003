//! Adds records to a set of segments.

use std::sync::Arc;

use super::file::OpenFile;
use super::format::{self, Place, RECORD_HEAD_BYTES};
use super::{Segment, SegmentKey, Segments};
use crate::{DiskSpace, StorageError};

/// Small records are collected up to this size before they are written.
const BUFFER_BYTES: usize = 256 << 10;
/// Most records in a file. Each batch copies the file's index in memory.
const RECORDS_MAX: usize = 1 << 16;

/// A set of segments that is being extended. The set that it was made from stays valid, also after
/// an error.
pub struct SegmentWriter {
    segments: Segments,
    batch: Option<Batch>,
    has_new_files: bool,
}

/// Records for the end of one file.
struct Batch {
    /// The position of the segment in the set. Its `length` includes the buffer.
    position: usize,
    file: OpenFile,
    /// The number of the segment's records before this batch.
    records_before: usize,
    buffer: Vec<u8>,
}

impl Segments {
    /// Begins to add records. Only one of a set and its clones may be extended: see [`Self::fork`].
    pub fn writer(&self) -> SegmentWriter {
        SegmentWriter {
            segments: self.clone(),
            batch: None,
            has_new_files: false,
        }
    }
}

impl SegmentWriter {
    /// Adds a record. Its key must not lie between two keys of one segment. Blocks.
    pub fn put(&mut self, key: SegmentKey, value: &[u8]) -> Result<(), StorageError> {
        let behind = self.segments.count_up_to(&key);
        let previous = behind
            .checked_sub(1)
            .map(|position| &self.segments.list[position]);
        if previous.is_some_and(|segment| *segment.last() >= key) {
            let detail = format!("the record {key:02x?} is out of order");
            return Err(StorageError::damaged("a set of segments", detail));
        }
        let file_bytes = self.segments.directory.file_bytes();
        let has_room = previous.is_some_and(|segment| {
            !segment.is_sealed && u64::from(segment.length) < file_bytes && segment.places.len() < RECORDS_MAX
        });
        let position = behind - usize::from(has_room);
        let mut batch = match self.batch.take_if(|batch| has_room && batch.position == position) {
            Some(batch) => batch,
            None => self.begin_batch(position, !has_room)?,
        };
        batch.put(&mut self.segments.list[position], key, value)?;
        self.batch = Some(batch);
        Ok(())
    }

    /// The space of the disk. Blocks.
    pub fn space(&self) -> Result<DiskSpace, StorageError> {
        self.segments.directory.space()
    }

    /// Makes the records durable, and returns the extended set. Blocks.
    pub fn finish(mut self) -> Result<Segments, StorageError> {
        self.end_batch()?;
        if self.has_new_files {
            self.segments.directory.sync()?;
        }
        Ok(self.segments)
    }

    fn begin_batch(&mut self, position: usize, is_new: bool) -> Result<Batch, StorageError> {
        self.end_batch()?;
        let Segments {
            directory,
            name,
            list,
        } = &mut self.segments;
        if is_new {
            self.has_new_files = true;
            let segment = Segment {
                file: directory.next_file(name),
                length: 0,
                places: Arc::default(),
                is_sealed: false,
            };
            list.insert(position, segment);
        }
        let Segment { file, places, .. } = &list[position];
        Ok(Batch {
            position,
            file: if is_new { file.create()? } else { file.open()? },
            records_before: places.len(),
            buffer: Vec::new(),
        })
    }

    fn end_batch(&mut self) -> Result<(), StorageError> {
        let Some(mut batch) = self.batch.take() else {
            return Ok(());
        };
        let segment = &mut self.segments.list[batch.position];
        let buffered = batch.buffer.len();
        let added = &segment.places[batch.records_before..];
        debug_assert!(!added.is_empty(), "a batch has at least one record");
        format::encode_index(added, &mut batch.buffer);
        segment.length += (batch.buffer.len() - buffered) as u32;
        Arc::make_mut(&mut segment.places).shrink_to_fit();
        batch.flush(segment.length)?;
        batch.file.sync()
    }
}

impl Batch {
    fn put(&mut self, segment: &mut Segment, key: SegmentKey, value: &[u8]) -> Result<(), StorageError> {
        debug_assert!(!segment.is_sealed, "a sealed segment never grows");
        debug_assert!(segment.places.is_empty() || *segment.last() < key, "keys rise");
        let (offset, length) = (segment.length, value.len() as u32);
        let value_offset = offset + RECORD_HEAD_BYTES as u32;
        Arc::make_mut(&mut segment.places).push(Place { key, offset, length });
        segment.length = value_offset + length;
        self.buffer.extend_from_slice(&format::record_head(&key, value));
        if self.buffer.len() + value.len() < BUFFER_BYTES {
            self.buffer.extend_from_slice(value);
            return Ok(());
        }
        self.flush(value_offset)?;
        self.file.write(value_offset, value)
    }

    /// Writes the buffer, which ends at this offset.
    fn flush(&mut self, end: u32) -> Result<(), StorageError> {
        self.file.write(end - self.buffer.len() as u32, &self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}
