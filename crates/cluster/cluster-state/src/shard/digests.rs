//! Lets commands name a message by its digest (a hash), so that a shard stores it once for many
//! sessions. Retained messages for new subscriptions and the messages of a backup use this.
//!
//! Example: 1,000 devices subscribe to one retained message. `KeepBody` puts it into the log once,
//! and each device's command carries only the digest.
//!
//! A digest is known for as long as its message exists. Devices seldom ask at the same moment, so a
//! *pin* keeps the message for some minutes after its last use, even if no queue refers to it.

use std::collections::{BTreeMap, BTreeSet};

use cluster_proto::{DigestRecord, KeepBody, rejected::Reason};
use prost::Message;

use super::{ApplyContext, Effect, MessageId, Outcome, ShardState, answer, record};
use crate::encoding::{Changes, RestoreError, fault};

/// A pin lasts this long after its last use, rounded up to `PIN_STEP_MS`, so that pins end
/// together.
const PIN_MS: u64 = 4 * 60_000;
const PIN_STEP_MS: u64 = 60_000;
/// Limits of all pins together. The next `Tick` ends the oldest pins that exceed them.
const PINS_MAX: usize = 4096;
const PINNED_BYTES_MAX: u64 = 32 << 20;

type Digest = [u8; 32];

#[derive(Default, Debug)]
pub(crate) struct Digests {
    /// The message of each digest, and the time at which its pin ends (0 if it is not pinned).
    known: BTreeMap<Digest, (MessageId, u64)>,
    by_message: BTreeMap<MessageId, Digest>,
    /// The size of each pinned message, by the end of its pin. A pin holds one reference.
    pins: BTreeMap<(u64, MessageId), u64>,
    pinned_bytes: u64,
    changed: BTreeSet<Digest>,
}

impl Digests {
    pub(crate) fn find(&self, digest: &[u8]) -> Option<MessageId> {
        self.known.get(digest).map(|(id, _)| *id)
    }

    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    /// Forgets a message that nothing refers to any more.
    pub(crate) fn forget(&mut self, id: MessageId) {
        if let Some(digest) = self.by_message.remove(&id) {
            self.known.remove(&digest);
            self.changed.insert(digest);
        }
    }

    pub(crate) fn pinned(&self) -> impl Iterator<Item = MessageId> {
        self.pins.keys().map(|(_, id)| *id)
    }

    /// The time at which the next pin ends.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        let (until_ms, _) = self.pins.keys().next()?;
        let is_full =
            self.pins.len() > PINS_MAX || self.pinned_bytes > PINNED_BYTES_MAX && self.pins.len() > 1;
        Some(if is_full { 0 } else { *until_ms })
    }

    /// Sets the end of a message's pin, or removes the pin with 0. Returns true if it was pinned.
    fn set_pin(&mut self, digest: Digest, id: MessageId, until_ms: u64, size: u64) -> bool {
        let (_, before_ms) = self.known.insert(digest, (id, until_ms)).unwrap_or_default();
        self.by_message.insert(id, digest);
        let removed = self.pins.remove(&(before_ms, id));
        self.pinned_bytes -= removed.unwrap_or(0);
        if until_ms != 0 {
            self.pins.insert((until_ms, id), size);
            self.pinned_bytes += size;
        }
        if before_ms != until_ms {
            self.changed.insert(digest);
        }
        removed.is_some()
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(digest) = self.changed.pop_first()
        {
            let value = self.known.get(&digest).map(encode);
            changes.insert(record::Kind::Digest.key(&digest), value);
        }
        self.changed.is_empty()
    }

    pub(crate) fn records(&self, changes: &mut Changes) {
        for (digest, known) in &self.known {
            changes.insert(record::Kind::Digest.key(digest), Some(encode(known)));
        }
    }
}

fn encode((id, until_ms): &(MessageId, u64)) -> Vec<u8> {
    DigestRecord {
        message: Some(id.encode()),
        kept_until_ms: *until_ms,
    }
    .encode_to_vec()
}

impl ShardState {
    /// Whether commands can name a message by this digest.
    pub fn has_body(&self, digest: &[u8]) -> bool {
        self.messages.digests.find(digest).is_some()
    }

    pub(super) fn keep_body(
        &mut self,
        context: &ApplyContext,
        command: KeepBody,
        effects: &mut Vec<Effect>,
    ) -> Outcome {
        let publication = command
            .publication
            .filter(record::is_storable)
            .ok_or(Reason::Malformed)?;
        let digest = Digest::try_from(&command.digest[..]).map_err(|_| Reason::Malformed)?;
        if !self.has_body(&digest) {
            self.messages.insert(context.message(), publication, 0, effects);
            self.messages.digests.set_pin(digest, context.message(), 0, 0);
        }
        self.pin(&digest, context.now_ms);
        Ok(answer::done())
    }

    /// Keeps the message with a digest for some more minutes.
    pub(super) fn pin(&mut self, digest: &[u8], now_ms: u64) {
        let Some((&digest, &(id, before_ms))) = self.messages.digests.known.get_key_value(digest) else {
            return;
        };
        let until_ms = (now_ms / PIN_STEP_MS * PIN_STEP_MS).saturating_add(PIN_STEP_MS + PIN_MS);
        let size = self.messages.get(id).map_or(0, |stored| stored.size);
        if !self
            .messages
            .digests
            .set_pin(digest, id, until_ms.max(before_ms), size)
        {
            self.messages.add_reference(id);
        }
    }

    /// Ends the pins that are due.
    pub(super) fn unpin(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        while self
            .messages
            .digests
            .next_ms()
            .is_some_and(|at_ms| at_ms <= now_ms)
        {
            let digests = &mut self.messages.digests;
            let oldest = digests.pinned().next();
            let Some((&id, &digest)) = oldest.and_then(|id| digests.by_message.get_key_value(&id)) else {
                return;
            };
            digests.set_pin(digest, id, 0, 0);
            self.messages.release(id, effects);
        }
    }

    pub(super) fn restore_digest(&mut self, key: &[u8], record: &DigestRecord) -> Result<(), RestoreError> {
        let digest = Digest::try_from(&key[1..]).map_err(|_| fault(key, "no valid digest in the key"))?;
        let id = record.message.map(MessageId::from).unwrap_or_default();
        let stored = self.messages.get(id);
        let size = stored
            .ok_or_else(|| fault(key, "the record's message is missing"))?
            .size;
        let digests = &mut self.messages.digests;
        if digests.by_message.contains_key(&id) {
            return Err(fault(key, "the message has another digest, too"));
        }
        digests.set_pin(digest, id, record.kept_until_ms, size);
        digests.changed.clear();
        if record.kept_until_ms != 0 {
            self.messages.add_reference(id);
        }
        Ok(())
    }
}
