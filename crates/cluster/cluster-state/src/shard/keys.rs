//! Idempotency keys: the repeats of a message with a key are one message.
//!
//! One command records a key and puts its message into the outbox, so no failure separates the two.
//! A repeat finds the record, and gets it as its answer. A key leaves only after a day, or with its
//! tenant.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, RangeInclusive};

use cluster_proto::{
    KeyCopy, KeyRecord, PublishOnce, ShardResponse, rejected::Reason, shard_response::Response,
};
use prost::Message;

use super::{ApplyContext, Effect, OutboxBody, Outcome, ShardState, TenantKey, answer, record};
use crate::encoding::{Changes, RestoreError, decode, fault};
use crate::placement::hash_of;

/// The least time for which a key is kept.
const KEPT_MS: u64 = 24 * 3600 * 1000;
/// The keys of one such period expire together, so that they share a `Tick`.
const EXPIRY_STEP_MS: u64 = 60_000;
/// The most keys that one `Tick` removes. The rest stays due.
const EXPIRED_PER_TICK_MAX: usize = 10_000;

/// The hashes of the tenant (8 bytes), of the sender (8), and of both with the key's text (16).
type Key = [u8; 32];
/// The beginning of a key: the hashes of its tenant and its sender.
type Sender = [u8; 16];

#[derive(Default, Debug)]
pub(crate) struct Keys {
    /// Encoded `KeyRecord`s, which take half the memory of decoded ones.
    records: BTreeMap<Key, Box<[u8]>>,
    by_expiry: BTreeSet<(u64, Key)>,
    counts: BTreeMap<Sender, u32>,
    changed: BTreeSet<Key>,
}

fn sender_of(key: &Key) -> Sender {
    std::array::from_fn(|index| key[index])
}

/// The range of all keys, or all senders, of a tenant.
fn range_of<const LENGTH: usize>(tenant: &str) -> RangeInclusive<[u8; LENGTH]> {
    let hash = hash_of(tenant).to_be_bytes();
    let filled_with = |filler| std::array::from_fn(|index| hash.get(index).copied().unwrap_or(filler));
    filled_with(0)..=filled_with(u8::MAX)
}

impl Keys {
    fn get(&self, key: &Key) -> Option<KeyRecord> {
        KeyRecord::decode(&**self.records.get(key)?).ok()
    }

    fn insert(&mut self, key: Key, record: &KeyRecord) {
        self.records.insert(key, record.encode_to_vec().into());
        self.by_expiry.insert((record.until_ms, key));
        *self.counts.entry(sender_of(&key)).or_default() += 1;
    }

    fn remove(&mut self, key: Key) {
        let Some(record) = self.get(&key) else { return };
        self.records.remove(&key);
        self.by_expiry.remove(&(record.until_ms, key));
        self.changed.insert(key);
        let count = self.counts.entry(sender_of(&key)).or_default();
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&sender_of(&key));
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.records.len() as u64
    }

    pub(crate) fn count_of_tenant(&self, tenant: &str) -> u64 {
        let senders = self.counts.range(range_of::<16>(tenant));
        senders.map(|(_, count)| u64::from(*count)).sum()
    }

    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.by_expiry.first().map(|(until_ms, _)| *until_ms)
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        for _ in 0..EXPIRED_PER_TICK_MAX {
            match self.by_expiry.first() {
                Some(&(until_ms, key)) if until_ms <= now_ms => self.remove(key),
                _ => return,
            }
        }
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(key) = self.changed.pop_first()
        {
            let encoded = self.records.get(&key).map(|encoded| encoded.to_vec());
            changes.insert(record::Kind::Key.key(&key), encoded);
        }
        self.changed.is_empty()
    }

    pub(crate) fn records(&self, changes: &mut Changes) {
        for (key, encoded) in &self.records {
            changes.insert(record::Kind::Key.key(key), Some(encoded.to_vec()));
        }
    }

    pub(crate) fn restore(&mut self, record_key: &[u8], value: &[u8]) -> Result<(), RestoreError> {
        let key =
            Key::try_from(&record_key[1..]).map_err(|_| fault(record_key, "invalid idempotency key"))?;
        self.insert(key, &decode(record_key, value)?);
        Ok(())
    }
}

impl ShardState {
    /// The next keys for a backup. A key is left out while its message is in the outbox: the queues
    /// of the backup might lack that message, and its repeat would then be lost.
    pub fn key_copies(&self, after: &[u8], max: usize) -> Vec<KeyCopy> {
        let start = Key::try_from(after).map_or(Bound::Unbounded, Bound::Excluded);
        let keys = self.keys.records.range::<Key, _>((start, Bound::Unbounded));
        let copies = keys.filter_map(|(key, encoded)| {
            let record = KeyRecord::decode(&**encoded).ok();
            let record = record.filter(|one| !self.outbox.contains(one.outbox_number))?;
            Some(KeyCopy {
                key: key.to_vec().into(),
                record: Some(record),
            })
        });
        copies.take(max).collect()
    }

    pub(super) fn publish_once(
        &mut self,
        context: &ApplyContext,
        command: PublishOnce,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let key = Key::try_from(&command.key[..]).map_err(|_| Reason::Malformed)?;
        let mut new = command.record.ok_or(Reason::Malformed)?;
        if let Some(first) = self.keys.get(&key) {
            return Ok(answer::of(Response::Key(first)));
        }
        if self.keys.counts.get(&sender_of(&key)).copied().unwrap_or(0) >= command.keys_max {
            return Err(Reason::QueueFull);
        }
        // A restored record has a number of another outbox.
        new.outbox_number = 0;
        if let Some(publication) = command.publication {
            if !record::is_storable(&publication) {
                return Err(Reason::Malformed);
            }
            let message = context.message();
            let tenant = TenantKey::of_topic(&publication.topic);
            self.messages.insert(message, publication, 1, effects);
            self.messages.charge(message, tenant);
            new.outbox_number = self.outbox.next_number();
            self.put_in_outbox(OutboxBody::Keyed(message, command.user.into()), "", effects);
        }
        // A restored key brings its own time.
        if new.until_ms == 0 {
            let step_ms = context.now_ms - context.now_ms % EXPIRY_STEP_MS;
            new.until_ms = step_ms.saturating_add(EXPIRY_STEP_MS + KEPT_MS);
        }
        self.keys.insert(key, &new);
        self.keys.changed.insert(key);
        Ok(answer::of(Response::Key(*new)))
    }

    pub(super) fn forget_keys(&mut self, tenant: &str) -> ShardResponse {
        let own = self.keys.records.range(range_of::<32>(tenant));
        for key in Vec::from_iter(own.map(|(key, _)| *key)) {
            self.keys.remove(key);
        }
        answer::done()
    }
}
