//! Tracks the blocks that have no body of their own on disk yet.
//!
//! A stream is a stored log of messages. To keep its index small, several messages (the *parts*)
//! are joined into a *block* with a new id. No log entry has the block's body, so a read
//! concatenates the payloads of the parts. The parts must stay on disk until a checkpoint has
//! *spilled* the block, that is, written it as one body. An `UnspilledBlock` record lists the
//! block's id first, and then the ids of its parts.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_proto::Publication;
use cluster_proto::raft::UnspilledBlock;
use cluster_state::MessageId;
use parking_lot::Mutex;

/// The parts of each unspilled block.
#[derive(Default)]
pub(super) struct UnspilledBlocks(Mutex<BTreeMap<MessageId, Arc<[MessageId]>>>);

impl UnspilledBlocks {
    pub(super) fn restore(records: &[UnspilledBlock]) -> Self {
        let block = |record: &UnspilledBlock| {
            let ids = record.indexes.iter().zip(&record.commands);
            let mut ids = ids.map(|(&index, &command)| MessageId { index, command });
            Some((ids.next()?, ids.collect()))
        };
        Self(Mutex::new(records.iter().filter_map(block).collect()))
    }

    pub(super) fn insert(&self, id: MessageId, parts: Arc<[MessageId]>) {
        self.0.lock().insert(id, parts);
    }

    pub(super) fn parts(&self, id: MessageId) -> Option<Arc<[MessageId]>> {
        self.0.lock().get(&id).cloned()
    }

    /// The records of the blocks after log index `after`, up to which bodies are spilled. Omits
    /// blocks that are not in `needed`, the sorted ids that the state still refers to.
    pub(super) fn records(&self, needed: &[MessageId], after: u64) -> Vec<UnspilledBlock> {
        let record = |(id, parts): (&MessageId, &Arc<[MessageId]>)| {
            let ids = std::iter::once(id).chain(parts.iter());
            let (indexes, commands) = ids.map(|id| (id.index, id.command)).unzip();
            UnspilledBlock { indexes, commands }
        };
        let blocks = self.0.lock().clone();
        let kept = blocks
            .iter()
            .filter(|(id, _)| id.index > after && needed.binary_search(id).is_ok());
        kept.map(record).collect()
    }

    /// Forgets the blocks up to a log index.
    pub(super) fn forget(&self, up_to: u64) {
        self.0.lock().retain(|id, _| id.index > up_to);
    }
}

/// The parts with a log index of at most `up_to`. They must stay on disk for these blocks.
pub(super) fn parts_up_to(blocks: &[UnspilledBlock], up_to: u64) -> impl Iterator<Item = MessageId> {
    let ids = blocks
        .iter()
        .flat_map(|block| block.indexes.iter().zip(&block.commands).skip(1));
    ids.filter(move |(index, _)| **index <= up_to)
        .map(|(&index, &command)| MessageId { index, command })
}

/// The body of a block with these payloads.
pub(super) fn join(payloads: &[bytes::Bytes]) -> Publication {
    Publication {
        payload: payloads.concat().into(),
        ..Publication::default()
    }
}
