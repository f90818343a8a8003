//! Stores how far each subscription of a persistent session has read a stream, so that it continues
//! there after a reconnect. A position has one offset for each partition of the stream.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_proto::{StreamPosition, TrackStream};

use super::session::StoredSession;
use super::{Outcome, ShardState, answer};

impl ShardState {
    /// The commands that move readers back to the end of each partition that they are beyond, which
    /// happens if a disaster recovery loses messages. `ends` is keyed by stream id and partition.
    pub fn reader_rewinds(&self, ends: &BTreeMap<(u64, usize), u64>) -> Vec<TrackStream> {
        let mut rewinds = Vec::new();
        for (client, _, session) in self.sessions.iter() {
            for stored in session.streams.values() {
                let mut offsets = stored.offsets.clone();
                for (partition, offset) in offsets.iter_mut().enumerate() {
                    if let Some(&end) = ends.get(&(stored.stream, partition)) {
                        *offset = end.min(*offset);
                    }
                }
                if offsets != stored.offsets {
                    rewinds.push(TrackStream {
                        client: client.to_string(),
                        epoch: session.owner.epoch,
                        position: Some(StreamPosition {
                            offsets,
                            ..stored.clone()
                        }),
                    });
                }
            }
        }
        rewinds
    }

    /// Stores a position. A closed connection may do so too, until another one takes over.
    pub(super) fn track_stream(&mut self, command: TrackStream) -> Outcome {
        let id = self.last_owned(&command.client, command.epoch)?;
        if let Some((_, session)) = self.sessions.get_mut(id) {
            session.set_positions(command.position);
            self.sessions.queue_changed(id);
        }
        Ok(answer::done())
    }
}

impl StoredSession {
    /// Records positions. A position is ignored if its subscription does not exist.
    pub(super) fn set_positions(&mut self, positions: impl IntoIterator<Item = StreamPosition>) {
        for position in positions {
            if let Some((name, _)) = self.subscriptions.get_key_value(position.subscription.as_str()) {
                self.streams.insert(Arc::clone(name), position);
            }
        }
    }

    pub(super) fn positions(&self) -> Vec<StreamPosition> {
        self.streams.values().cloned().collect()
    }
}
