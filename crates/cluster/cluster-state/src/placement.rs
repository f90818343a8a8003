//! Maps client ids and topics to shards. The mapping is the same on every node and in every
//! version.

/// Number of hash slots, which are divided among the shards. Slots allow a later version to move a
/// part of a shard.
pub const SLOTS: u16 = 4096;

/// The slot of a client id or a topic.
pub fn slot_of(key: &str) -> u16 {
    (hash_of(key) % u64::from(SLOTS)) as u16
}

/// The hash of a client id or a topic that selects a partition, and a member of a group.
pub fn key_of(text: &str) -> u32 {
    (hash_of(text) >> 32) as u32
}

/// The score of a group's member for a key; the highest one wins (rendezvous hashing). A member
/// that joins or leaves moves no key between the others.
pub fn rank(member_key: u32, key: u32) -> u64 {
    mix(mix(u64::from(member_key) << 32 | u64::from(key)))
}

/// The 64-bit hash of a text. Stored data depends on it.
pub fn hash_of(key: &str) -> u64 {
    let mut hash = Fnv::default();
    hash.update(key.as_bytes());
    // FNV mixes the low bits poorly for keys that differ only at the end, so mix them again.
    mix(hash.finish())
}

fn mix(mut bits: u64) -> u64 {
    bits ^= bits >> 33;
    bits = bits.wrapping_mul(0xff51_afd7_ed55_8ccd);
    bits ^ bits >> 33
}

/// The shard of a client id or a topic. 0 if the cluster has no shards yet.
pub fn shard_of(key: &str, shards: u16) -> u16 {
    slot_of(key).checked_rem(shards).unwrap_or(0)
}

/// 64-bit FNV-1a hash. Stored data depends on it, so it must never change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 ^= u64::from(*byte);
            self.0 = self.0.wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    pub(crate) fn finish(self) -> u64 {
        self.0
    }
}

/// Hash of the records of a state.
pub(crate) fn digest_of(records: Vec<(Vec<u8>, Vec<u8>)>) -> u64 {
    let mut digest = Fnv::default();
    for (key, value) in records {
        for part in [key, value] {
            digest.update(&(part.len() as u64).to_le_bytes());
            digest.update(&part);
        }
    }
    digest.finish()
}

#[cfg(test)]
mod tests {
    use super::{SLOTS, shard_of, slot_of};

    #[test]
    fn slot_of_a_key_never_changes() {
        // Stored sessions depend on these numbers: a change here loses them.
        let slots: Vec<u16> = ["", "a", "client-1", "sensors/1/temperature"]
            .map(slot_of)
            .to_vec();
        assert_eq!(slots, [3154, 589, 2015, 799]);
    }

    #[test]
    fn keys_are_spread_evenly_over_shards() {
        let mut counts = [0u32; 16];
        for number in 0..16_000 {
            counts[usize::from(shard_of(&format!("client-{number}"), 16))] += 1;
        }
        assert!(
            counts.iter().all(|count| (850..1150).contains(count)),
            "{counts:?}"
        );
    }

    #[test]
    fn any_number_of_shards_is_accepted() {
        for shards in [0, 1, 3, 16, SLOTS, u16::MAX] {
            assert!(shard_of("client", shards) < shards.max(1));
        }
    }
}
