//! Stores the meta group's records with long keys under a hash of the key.
//!
//! Clients choose the keys of routes. If long keys differ only at their end, the state store copies
//! them into its index pages, and rewrites such a page for every few new keys. A checkpoint could
//! then take thirty times its size.

use aws_lc_rs::digest::{SHA256, digest};
use cluster_state::Changes;

/// The longest key that is stored as it is.
const KEY_BYTES_MAX: usize = 64;
/// The first byte of a hashed key. Its value has the length of the key, the key, and its value.
const HASHED: u8 = b'#';

/// A key and its new value. `None` removes it.
type StoreChange = (Vec<u8>, Option<Vec<u8>>);

/// The changes of the store. Each removes the other form of its record. `has` tells whether the
/// store has a key: removing a long one costs as much memory and disk space as writing it.
pub(super) fn to_stored<E>(
    changes: Changes,
    may_hash: bool,
    has: impl Fn(&[u8]) -> Result<bool, E>,
) -> Result<Vec<StoreChange>, E> {
    let mut stored = Vec::with_capacity(changes.len());
    for (key, mut value) in changes {
        if key.len() > KEY_BYTES_MAX {
            let length = (key.len() as u32).to_be_bytes();
            let moved = value.take_if(|_| may_hash);
            let hashed = [&[HASHED], digest(&SHA256, &key).as_ref()].concat();
            stored.push((hashed, moved.map(|value| [&length[..], &key, &value].concat())));
            if value.is_none() && !has(&key)? {
                continue;
            }
        }
        stored.push((key, value));
    }
    Ok(stored)
}

/// The key and the value of a stored record. A malformed one keeps its key, which the state refuses.
pub(super) fn from_stored(key: &[u8], value: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    if key.first() == Some(&HASHED)
        && let Some((length, rest)) = value.split_first_chunk()
        && let Some((key, value)) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)
    {
        return (key.to_vec(), value.to_vec());
    }
    (key.to_vec(), value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_long_key_has_one_record_in_either_form() {
        let key = vec![b'f'; 1000];
        let mut store = BTreeMap::<Vec<u8>, Vec<u8>>::new();
        for (value, may_hash) in [
            (Some(1), false),
            (Some(2), true),
            (Some(3), false),
            (Some(4), true),
            (None, true),
        ] {
            let value = value.map(|byte| vec![byte]);
            let changes = Changes::from_iter([(key.clone(), value.clone())]);
            let has = |key: &[u8]| Ok::<_, ()>(store.contains_key(key));
            for (key, value) in to_stored(changes, may_hash, has).unwrap() {
                let has_removed = store.remove(&key).is_some();
                assert!(has_removed || value.is_some() || key.len() <= KEY_BYTES_MAX);
                store.extend(value.map(|value| (key, value)));
            }
            assert_eq!(store.contains_key(&key), !may_hash);
            let read = store.iter().map(|(key, value)| from_stored(key, value.clone()));
            let expected = value.map(|value| (key.clone(), value));
            assert_eq!(Vec::from_iter(read), Vec::from_iter(expected));
        }
    }
}
