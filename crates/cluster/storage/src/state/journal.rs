//! Journal for checkpoints that do not fit into one batch. The writes are stored in pieces first,
//! followed by a mark. Batches reach the disk in order, so the mark guarantees that all pieces are
//! there. While the mark exists, the writes may be incomplete and are repeated.

use std::ops::ControlFlow;

use super::VALUE_BYTES_MAX;
use crate::types::Write;
use crate::{Kv, StorageError};

/// The first byte of the journal's keys. Pieces have a number of four bytes after it, and the mark
/// has none.
const JOURNAL: u8 = 0xFE;

/// Writes the pieces, and the mark after them.
pub(super) fn write(kv: &dyn Kv, tree: u64, writes: &[Write]) -> Result<(), StorageError> {
    let mut number = 0u32;
    let mut piece = Vec::new();
    let mut put = |piece: Vec<u8>| {
        let key = [&[JOURNAL][..], &number.to_be_bytes()].concat();
        number += 1;
        kv.apply_batch(tree, vec![(key, Some(piece))])
    };
    for (key, value) in writes {
        encode(key, value.as_deref(), &mut piece);
        while piece.len() > VALUE_BYTES_MAX {
            let rest = piece.split_off(VALUE_BYTES_MAX);
            put(std::mem::replace(&mut piece, rest))?;
        }
    }
    put(piece)?;
    kv.apply_batch(tree, vec![(vec![JOURNAL], Some(Vec::new()))])
}

/// Returns the writes of the journal. It is empty without the mark.
pub(super) fn read(kv: &dyn Kv, tree: u64) -> Result<Vec<Write>, StorageError> {
    if kv.get(tree, &[JOURNAL])?.is_none() {
        return Ok(Vec::new());
    }
    let mut all = Vec::new();
    kv.range(tree, &[JOURNAL], &mut |_, piece| {
        all.extend_from_slice(piece);
        ControlFlow::Continue(())
    })?;
    decode(&all).ok_or_else(|| StorageError::damaged("an unfinished checkpoint", "its end is missing"))
}

/// Removes the mark, and the pieces after it.
pub(super) fn remove(kv: &dyn Kv, tree: u64) -> Result<(), StorageError> {
    let mut keys = Vec::new();
    kv.range(tree, &[JOURNAL], &mut |key, _| {
        keys.push(key.to_vec());
        ControlFlow::Continue(())
    })?;
    // The mark has the shortest key, so it is the first one.
    for key in keys {
        kv.apply_batch(tree, vec![(key, None)])?;
    }
    Ok(())
}

pub(super) fn encode(key: &[u8], value: Option<&[u8]>, out: &mut Vec<u8>) {
    out.extend_from_slice(&(key.len() as u32).to_be_bytes());
    out.extend_from_slice(key);
    out.push(value.is_some().into());
    if let Some(value) = value {
        out.extend_from_slice(&(value.len() as u32).to_be_bytes());
        out.extend_from_slice(value);
    }
}

pub(super) fn decode(mut input: &[u8]) -> Option<Vec<Write>> {
    fn bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
        let (length, rest) = input.split_first_chunk()?;
        let (bytes, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        *input = rest;
        Some(bytes)
    }
    let mut writes = Vec::new();
    while !input.is_empty() {
        let key = bytes(&mut input)?.to_vec();
        let (has_value, rest) = input.split_first()?;
        input = rest;
        let value = match has_value {
            0 => None,
            _ => Some(bytes(&mut input)?.to_vec()),
        };
        writes.push((key, value));
    }
    Some(writes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_checkpoints_are_read_and_written_as_in_layout_2() {
        let writes = vec![(b"a".to_vec(), Some(b"12".to_vec())), (b"bc".to_vec(), None)];
        let mut written = Vec::new();
        for (key, value) in &writes {
            encode(key, value.as_deref(), &mut written);
        }
        assert_eq!(written, b"\0\0\0\x01a\x01\0\0\0\x0212\0\0\0\x02bc\0");
        assert_eq!(decode(&written), Some(writes));
    }
}
