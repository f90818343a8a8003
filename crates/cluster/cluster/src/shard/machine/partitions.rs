//! Reads the messages of partitions, and signals their changes. A *partition* is the part of a
//! stream that one shard stores. Consecutive messages are joined into *blocks*, which are stored as
//! one body. A *lender* is the leader's task that hands a partition's messages to consumers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cluster_proto::StreamBlock;
use cluster_state::{Effect, MessageId, StreamDrop};
use prost::Message;
use storage::StorageError;
use tokio::sync::Notify;

use super::Shard;
use super::bodies::DecodedEntry;
use super::joined::join;
use crate::base::simulation_env;

impl Shard {
    /// Registers new blocks, and keeps those in memory that are likely to be read soon.
    pub(super) fn keep_blocks(&self, effects: &[Effect]) {
        let cache = &self.node.bodies;
        for effect in effects {
            let Effect::MessagesJoined { id, parts, wanted_by } = effect else {
                continue;
            };
            self.bodies.joined.insert(*id, Arc::clone(parts));
            if !wanted_by.is_some_and(|stream| self.has_lender(stream)) {
                continue;
            }
            let bodies = cache.get(self.id, parts.iter().copied()).into_iter();
            let payloads: Option<Vec<Bytes>> = bodies.map(|body| Some(body?.payload.clone())).collect();
            if let Some(payloads) = payloads {
                cache.insert(self.id, [(*id, cache.adopt(join(&payloads), 0))]);
            }
        }
    }

    /// The signal that wakes all its waiters when a stream's partition changes.
    pub(crate) fn partition_signal(&self, stream: u64) -> Arc<Notify> {
        let mut signals = self.partition_signals.lock();
        if !signals.contains_key(&stream) {
            signals.retain(|_, signal| Arc::strong_count(signal) > 1);
        }
        Arc::clone(signals.entry(stream).or_default())
    }

    /// Takes the numbers of messages that were dropped since the last call, by stream and reason.
    pub(crate) fn take_stream_drops(&self) -> BTreeMap<(u64, StreamDrop), u64> {
        std::mem::take(&mut *self.stream_drops.lock())
    }

    fn has_lender(&self, stream: u64) -> bool {
        let signals = self.partition_signals.lock();
        signals
            .get(&stream)
            .is_some_and(|signal| Arc::strong_count(signal) > 1)
    }

    pub(super) fn signal_partition(&self, stream: u64) {
        let signal = self.partition_signals.lock().get(&stream).cloned();
        signal.inspect(|signal| signal.notify_waiters());
    }

    /// The records in these bodies, given with their sizes. The list ends before a body that was
    /// released meanwhile. Bodies from the disk count in the node's memory, but are not cached.
    pub(crate) async fn read_blocks(
        self: &Arc<Self>,
        blocks: Vec<(MessageId, u64)>,
    ) -> Result<Vec<StreamBlock>, StorageError> {
        let mut bodies = self.node.bodies.get(self.id, blocks.iter().map(|(id, _)| *id));
        if bodies.iter().any(Option::is_none) {
            let bytes = blocks.iter().map(|(_, bytes)| *bytes as usize).sum();
            let _reserved = self.node.bodies.reserve(bytes).await;
            let shard = Arc::clone(self);
            let read = simulation_env::blocking(move || {
                let mut entry = DecodedEntry::default();
                for ((id, _), body) in blocks.iter().zip(&mut bodies).filter(|(_, body)| body.is_none()) {
                    let read = shard.read_body(*id, &mut entry)?;
                    let buffer_bytes = if entry.index == Some(id.index) {
                        entry.bytes
                    } else {
                        0
                    };
                    *body = read.map(|read| shard.node.bodies.adopt(read, buffer_bytes));
                }
                Ok(bodies)
            });
            bodies = read
                .await
                .unwrap_or(Err(StorageError::LogEnded("the node is stopping")))?;
        }
        let blocks = bodies
            .into_iter()
            .map_while(|body| Some(StreamBlock::decode(body?.payload.clone())));
        blocks.collect::<Result<_, _>>().map_err(super::bodies::damaged)
    }
}
