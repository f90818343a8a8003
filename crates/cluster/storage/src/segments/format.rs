//! The format of a segment file. It is a series of batches, each written with one sync:
//!
//! ```text
//! batch  = record... entry... count:u32 checksum:u32     checksum of the entries and the count
//! record = checksum:u32 value                            checksum of the key and the value
//! entry  = key:12 length:u32                             length of the value
//! ```
//!
//! Numbers are big-endian, and checksums are CRC-32. A start reads only the entries, from the last
//! batch to the first.

use super::SegmentKey;

/// Bytes of a record in front of its value.
pub(super) const RECORD_HEAD_BYTES: usize = 4;
pub(super) const ENTRY_BYTES: usize = 16;
/// Bytes of a batch after its entries.
pub(super) const TRAILER_BYTES: usize = 8;

/// The position of a record in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) key: SegmentKey,
    pub(super) offset: u32,
    /// The length of the value.
    pub(super) length: u32,
}

impl Place {
    /// The space of the record and its entry.
    pub(super) fn file_bytes(&self) -> u64 {
        u64::from(self.length) + (RECORD_HEAD_BYTES + ENTRY_BYTES) as u64
    }
}

pub(super) fn record_head(key: &SegmentKey, value: &[u8]) -> [u8; RECORD_HEAD_BYTES] {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(key);
    checksum.update(value);
    checksum.finalize().to_be_bytes()
}

/// Appends the end of a batch with these records.
pub(super) fn encode_index(places: &[Place], out: &mut Vec<u8>) {
    let start = out.len();
    for place in places {
        out.extend_from_slice(&place.key);
        out.extend_from_slice(&place.length.to_be_bytes());
    }
    out.extend_from_slice(&(places.len() as u32).to_be_bytes());
    let checksum = crc32fast::hash(&out[start..]);
    out.extend_from_slice(&checksum.to_be_bytes());
}

/// The length of a batch's entries and trailer, according to the trailer.
pub(super) fn index_bytes(trailer: &[u8]) -> Option<u32> {
    let count = u32::from_be_bytes(*trailer.first_chunk()?);
    if count == 0 {
        return None;
    }
    let entries = count.checked_mul(ENTRY_BYTES as u32)?;
    entries.checked_add(TRAILER_BYTES as u32)
}

/// Appends the places of a batch to `places`, the last one first. `index` has its entries and
/// trailer, and begins at `offset`. Returns the start of the batch, or `None` if it is damaged.
pub(super) fn decode_index(index: &[u8], mut offset: u32, places: &mut Vec<Place>) -> Option<u32> {
    let (covered, checksum) = index.split_last_chunk()?;
    if crc32fast::hash(covered) != u32::from_be_bytes(*checksum) {
        return None;
    }
    for entry in covered.as_chunks::<ENTRY_BYTES>().0.iter().rev() {
        let key = *entry.first_chunk()?;
        let length = u32::from_be_bytes(*entry.last_chunk()?);
        offset = offset
            .checked_sub(length)?
            .checked_sub(RECORD_HEAD_BYTES as u32)?;
        places.push(Place { key, offset, length });
    }
    Some(offset)
}

/// The offsets of the records in a whole file, for the simulated disk.
pub fn record_offsets(mut file: &[u8]) -> Vec<usize> {
    let mut places = Vec::new();
    let mut before_batch = |file: &[u8]| {
        let start = file
            .len()
            .checked_sub(index_bytes(file.last_chunk::<TRAILER_BYTES>()?)? as usize)?;
        decode_index(&file[start..], start as u32, &mut places)
    };
    while let Some(end) = before_batch(file) {
        file = &file[..end as usize];
    }
    places.iter().map(|place| place.offset as usize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_read_and_written_as_in_layout_3() {
        let place = Place {
            key: *b"twelve bytes",
            offset: 100,
            length: 2,
        };
        let mut written = record_head(&place.key, b"hi").to_vec();
        written.extend_from_slice(b"hi");
        encode_index(&[place], &mut written);
        assert_eq!(
            written,
            b"\xe4\x46\xdd\x61hitwelve bytes\0\0\0\x02\0\0\0\x01\x03\x7c\x68\xe7"
        );

        let mut places = Vec::new();
        assert_eq!(index_bytes(&written[22..]), Some(24));
        assert_eq!(decode_index(&written[6..], 106, &mut places), Some(100));
        assert_eq!(places, [place]);
    }
}
