//! The messages that this shard refers to, with reference counts. The caller stores their bodies.

use std::collections::BTreeMap;

use cluster_proto::{MessageRecord, MessageReference, Publication};
use prost::Message;

use super::digests::Digests;
use super::record;
use super::rising::RisingMap;
use super::tenants::Tally;
use super::{Effect, TenantKey};
use crate::encoding::Changes;

/// Identifies a message by the log position of the command that stored it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct MessageId {
    /// The index of the Raft entry.
    pub index: u64,
    /// The position of the command in that entry.
    pub command: u32,
}

impl MessageId {
    /// The id of a command's message.
    pub fn new(index: u64, command: u32) -> Self {
        Self { index, command }
    }

    pub(crate) fn encode(self) -> MessageReference {
        MessageReference {
            index: self.index,
            command: self.command,
        }
    }
}

impl From<MessageReference> for MessageId {
    fn from(reference: MessageReference) -> Self {
        Self::new(reference.index, reference.command)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MessageInfo {
    pub(crate) size: u64,
    /// The time at which the message expires, or 0 if it never does.
    pub(crate) expires_at_ms: u64,
    pub(crate) references: u64,
}

impl MessageInfo {
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        is_past(self.expires_at_ms, now_ms)
    }
}

/// Whether an expiry time has passed. 0: never.
pub(crate) fn is_past(expires_at_ms: u64, now_ms: u64) -> bool {
    expires_at_ms != 0 && expires_at_ms <= now_ms
}

/// The size of a message for limits and totals.
pub(crate) fn size_of(publication: &Publication) -> u64 {
    (publication.topic.len() + publication.properties.len() + publication.payload.len()) as u64
}

#[derive(Default, Debug)]
pub(crate) struct Messages {
    stored: RisingMap<MessageId, MessageInfo>,
    /// The size of all stored messages.
    bytes: u64,
    /// Highest id in the last checkpoint. Ids only increase.
    checkpointed: MessageId,
    /// Messages in the last checkpoint that were released since.
    released: Vec<MessageId>,
    pub(crate) digests: Digests,
    /// The messages in the outbox that count for a tenant. They leave soon, so no checkpoint has
    /// this.
    pub(crate) charged: Tally,
    charged_tenants: BTreeMap<MessageId, TenantKey>,
}

impl Messages {
    pub(crate) fn get(&self, id: MessageId) -> Option<&MessageInfo> {
        self.stored.get(id)
    }

    pub(crate) fn len(&self) -> usize {
        self.stored.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn store(&mut self, id: MessageId, size: u64, expires_at_ms: u64, references: u64) {
        self.bytes = self.bytes.saturating_add(size);
        let stored = MessageInfo {
            size,
            expires_at_ms,
            references,
        };
        self.stored.insert(id, stored);
    }

    pub(crate) fn last(&self) -> Option<MessageId> {
        self.stored.last()
    }

    /// Adds a message with this number of references.
    pub(crate) fn insert(
        &mut self,
        id: MessageId,
        publication: Publication,
        references: u64,
        effects: &mut Vec<Effect>,
    ) {
        self.store(id, size_of(&publication), publication.expires_at_ms, references);
        effects.push(Effect::MessageStored { id, publication });
    }

    /// Adds a message with one reference, whose body is made of other messages' bodies.
    pub(crate) fn insert_joined(&mut self, id: MessageId, size: u64) {
        self.store(id, size, 0, 1);
    }

    /// Counts a message for a tenant until it is released.
    pub(crate) fn charge(&mut self, id: MessageId, tenant: TenantKey) {
        if tenant != TenantKey::NONE
            && let Some(stored) = self.stored.get(id)
            && self.charged_tenants.insert(id, tenant).is_none()
        {
            self.charged.add(tenant, stored.size);
        }
    }

    /// Removes one reference. The last one releases the message.
    pub(crate) fn release(&mut self, id: MessageId, effects: &mut Vec<Effect>) {
        let Some(stored) = self.stored.get_mut(id) else {
            return;
        };
        debug_assert!(stored.references > 0, "a reference is released once");
        stored.references -= 1;
        if stored.references > 0 {
            return;
        }
        self.bytes = self.bytes.saturating_sub(stored.size);
        if let Some(tenant) = self.charged_tenants.remove(&id) {
            self.charged.remove(tenant, stored.size);
        }
        self.stored.remove(id);
        self.digests.forget(id);
        if id <= self.checkpointed {
            self.released.push(id);
        }
        effects.push(Effect::MessageReleased { id });
    }

    pub(crate) fn up_to(&self, index: u64) -> impl Iterator<Item = MessageId> {
        let ids = self.stored.iter().map(|(id, _)| id);
        ids.take_while(move |id| id.index <= index)
    }

    pub(crate) fn after(&self, id: MessageId) -> impl Iterator<Item = MessageId> {
        self.stored.after(id).map(|(id, _)| id)
    }

    /// The size of the messages after a log index.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let last = MessageId::new(index, u32::MAX);
        self.stored.after(last).map(|(_, stored)| stored.size).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (MessageId, &MessageInfo)> {
        self.stored.iter()
    }

    /// Adds a message from a checkpoint. Its references are counted while the other records are
    /// restored.
    pub(crate) fn restore(&mut self, id: MessageId, record: &MessageRecord) {
        self.store(id, record.size, record.expires_at_ms, 0);
        self.checkpointed = self.checkpointed.max(id);
    }

    /// Counts another reference. Returns false if the message is unknown.
    pub(crate) fn add_reference(&mut self, id: MessageId) -> bool {
        let Some(stored) = self.stored.get_mut(id) else {
            return false;
        };
        stored.references += 1;
        true
    }

    /// A restored message without references, if there is one.
    pub(crate) fn unreferenced(&self) -> Option<MessageId> {
        self.stored
            .iter()
            .find(|(_, stored)| stored.references == 0)
            .map(|(id, _)| id)
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(id) = self.released.pop()
        {
            changes.insert(record::message_key(id), None);
        }
        let mut new = self.stored.after(self.checkpointed);
        while changes.len() < max
            && let Some((id, stored)) = new.next()
        {
            changes.insert(record::message_key(id), Some(stored.encode()));
            self.checkpointed = id;
        }
        self.digests.take_dirty(max, changes) && self.released.is_empty() && new.next().is_none()
    }

    pub(crate) fn records(&self, changes: &mut Changes) {
        self.digests.records(changes);
        for (id, stored) in self.stored.iter() {
            changes.insert(record::message_key(id), Some(stored.encode()));
        }
    }
}

impl MessageInfo {
    fn encode(&self) -> Vec<u8> {
        MessageRecord {
            size: self.size,
            expires_at_ms: self.expires_at_ms,
        }
        .encode_to_vec()
    }
}
