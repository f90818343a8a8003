//! Gives back the space of records that are no longer needed.

use std::ops::Range;

use super::format::Place;
use super::{Segment, SegmentKey, Segments};
use crate::StorageError;

/// Segments are copied when at most one in this many of their bytes is needed. That adds at most
/// half to the bytes written.
const SPARSE: u64 = 3;
/// A segment is also copied when at most one in this many of its records is needed, since each
/// record takes memory. A slow stream leaves such segments: its single messages, and their blocks.
const THIN: usize = 16;
/// Fewer records take too little memory to be worth a copy.
const THIN_RECORDS_MIN: usize = 1024;
/// Compaction has to free at least this part of a full segment.
const GAIN_PART: u64 = 16;
/// This many small segments in a row are joined, whatever that frees.
const SMALL_SEGMENTS_MAX: usize = 8;
/// Under a limit, a segment is copied when one in this many of its bytes is dead.
const DEAD_PART: u64 = 8;
/// Bytes that one call copies to meet a limit.
const SHRINK_BYTES_MAX: u64 = 64 << 20;
/// Space that a compaction leaves free on the disk, or this part of a small one.
const FREE_BYTES_MIN: u64 = 8 << 20;
const FREE_PART: u64 = 64;

/// The needed records of a segment.
#[derive(Default)]
struct Live {
    records: usize,
    bytes: u64,
}

impl Live {
    fn of(segment: &Segment, needed: &[SegmentKey]) -> Self {
        let mut live = Self::default();
        for place in needed_places(segment, needed) {
            live.records += 1;
            live.bytes += place.file_bytes();
        }
        live
    }
}

impl Segments {
    /// Returns the set without the segments that have none of the `needed` keys, which are sorted.
    /// That takes no free space. If the disk has room, the needed records of mostly dead segments
    /// are copied to new ones: about one full segment in a call. Blocks.
    pub fn compacted(&self, needed: &[SegmentKey]) -> Result<Self, StorageError> {
        let mut kept = self.emptied();
        let mut live = Vec::new();
        for segment in &self.list {
            let counted = Live::of(segment, needed);
            if counted.records > 0 {
                kept.list.push(segment.clone());
                live.push(counted);
            }
        }
        let mut copied = 0;
        // The last run goes first, so that the positions of the others stay valid.
        for run in kept.sparse_runs(&live).into_iter().rev() {
            let bytes: u64 = live[run.clone()].iter().map(|live| live.bytes).sum();
            if copied >= self.directory.file_bytes() || !self.has_room_for(bytes)? {
                break;
            }
            if kept.replace(run, needed)? {
                copied += bytes;
            }
        }
        Ok(kept)
    }

    /// Copies the segments with the most dead bytes, until at most `dead_bytes_max` are left.
    /// Nearly full segments do not count. Returns the dead bytes that are left. Blocks.
    pub fn shrink(&mut self, needed: &[SegmentKey], dead_bytes_max: u64) -> Result<u64, StorageError> {
        let mut wasteful = Vec::new();
        for segment in &self.list {
            let live = Live::of(segment, needed).bytes;
            let dead = segment.places.iter().map(Place::file_bytes).sum::<u64>() - live;
            if dead * DEAD_PART >= dead + live {
                wasteful.push((dead, live, *segment.first()));
            }
        }
        wasteful.sort_unstable();
        let mut dead_bytes: u64 = wasteful.iter().map(|(dead, ..)| dead).sum();
        let mut copied = 0;
        while dead_bytes > dead_bytes_max
            && copied < SHRINK_BYTES_MAX
            && let Some((dead, live, first)) = wasteful.pop()
            && self.has_room_for(live)?
        {
            let end = self.count_up_to(&first);
            if self.replace(end - 1..end, needed)? {
                dead_bytes -= dead;
                copied += live;
            }
        }
        Ok(dead_bytes)
    }

    /// Copies the segments from a key on that have any dead record, as far as one call may. Returns
    /// the key at which to continue once the old files are gone. `None`: it is done, or has no
    /// room. Blocks.
    pub fn wipe(
        &mut self,
        needed: &[SegmentKey],
        from: SegmentKey,
    ) -> Result<Option<SegmentKey>, StorageError> {
        let mut copied = 0;
        let later = self.list.iter().filter(|segment| *segment.last() >= from);
        for first in later.map(|segment| *segment.first()).collect::<Vec<_>>() {
            let position = self.count_up_to(&first) - 1;
            let live = Live::of(&self.list[position], needed);
            if live.records == self.list[position].places.len() {
                continue;
            }
            if copied >= SHRINK_BYTES_MAX || !self.has_room_for(live.bytes)? {
                return Ok((copied > 0).then_some(first));
            }
            self.replace(position..position + 1, needed)?;
            copied += live.bytes;
        }
        Ok(None)
    }

    fn has_room_for(&self, bytes: u64) -> Result<bool, StorageError> {
        let space = self.directory.space()?;
        Ok(space.free_bytes >= bytes + FREE_BYTES_MIN.min(space.usable_bytes / FREE_PART))
    }

    /// Replaces segments with a copy of their needed records. False: one of these is damaged.
    fn replace(&mut self, run: Range<usize>, needed: &[SegmentKey]) -> Result<bool, StorageError> {
        let copy = match self.copy(run.clone(), needed) {
            // The damage stays where reads and the verification report it. The checkpoint does
            // not depend on the copy, so the group keeps running until it is repaired.
            Err(error) if error.is_damage() => return Ok(false),
            copy => copy?,
        };
        self.list.splice(run, copy.list);
        Ok(true)
    }

    /// Neighbouring segments that are worth copying to one. `live` has an item for each.
    fn sparse_runs(&self, live: &[Live]) -> Vec<Range<usize>> {
        let file_bytes = self.directory.file_bytes();
        let is_small = |position: usize| {
            live[position].bytes * SPARSE <= file_bytes.max(self.list[position].length.into())
        };
        let mut runs = Vec::new();
        let mut start = 0;
        while start < live.len() {
            let mut end = start;
            let mut needed = 0;
            let mut length = 0;
            while end < live.len() && is_small(end) && needed < file_bytes / 2 {
                needed += live[end].bytes;
                length += u64::from(self.list[end].length);
                end += 1;
            }
            let is_sparse = needed * SPARSE <= length && length - needed > file_bytes / GAIN_PART;
            if is_sparse || end - start >= SMALL_SEGMENTS_MAX {
                runs.push(start..end);
                start = end;
            } else {
                // The last segment still grows, and would be copied again and again.
                if start + 1 < live.len() && is_thin(&self.list[start], &live[start]) {
                    runs.push(start..start + 1);
                }
                start += 1;
            }
        }
        runs
    }

    fn copy(&self, run: Range<usize>, needed: &[SegmentKey]) -> Result<Self, StorageError> {
        let mut writer = self.emptied().writer();
        for segment in &self.list[run] {
            let file = segment.file.open()?;
            for place in needed_places(segment, needed) {
                writer.put(place.key, &file.read_record(*place)?)?;
            }
        }
        writer.finish()
    }
}

fn is_thin(segment: &Segment, live: &Live) -> bool {
    let records = segment.places.len();
    records >= THIN_RECORDS_MIN && live.records <= records / THIN
}

fn needed_places<'a>(segment: &'a Segment, needed: &'a [SegmentKey]) -> impl Iterator<Item = &'a Place> {
    let first = needed.partition_point(|key| key < segment.first());
    let mut keys = needed[first..].iter().peekable();
    segment.places.iter().filter(move |place| {
        while keys.next_if(|key| **key < place.key).is_some() {}
        keys.peek() == Some(&&place.key)
    })
}
