//! Estimates the size of a shard's next checkpoint from the entries that it applies.
//!
//! A checkpoint waits until the disk has that much room. So the estimate must not count messages
//! that were refused or had no receiver: they would hold up the checkpoint that frees their entries.

use std::sync::atomic::Ordering::Relaxed;

use cluster_proto::shard_response::Response;
use cluster_proto::{LoggedBody, Publication, ShardCommand, ShardResponse};
use cluster_state::{Effect, ShardState};

use super::Shard;

/// The bytes that a checkpoint needs for one message in one queue.
const REFERENCE_BYTES: u64 = 8;

/// A checkpoint holds each deletion in memory, although one short entry can release thousands of
/// messages. So a message that an earlier checkpoint has counts like this much log.
const RELEASE_BYTES: u64 = 128;

/// The parts of a log entry, in bytes.
pub(super) struct EntrySize {
    whole: u64,
    /// Messages for the queues of sessions, whether they are stored or not.
    offered: u64,
    stored: u64,
    references: u64,
    /// The log indexes of the released messages.
    released: Vec<u64>,
}

fn size_of(publication: &Publication) -> u64 {
    (publication.topic.len() + publication.properties.len() + publication.payload.len()) as u64
}

impl EntrySize {
    pub(super) fn new(whole: usize, commands: &[ShardCommand]) -> Self {
        let offered = commands.iter().filter_map(|command| match command.body() {
            LoggedBody::Offered(body) => body.as_ref(),
            LoggedBody::Kept(_) | LoggedBody::Absent => None,
        });
        Self {
            whole: whole as u64,
            offered: offered.map(size_of).sum(),
            stored: 0,
            references: 0,
            released: Vec::new(),
        }
    }

    pub(super) fn add_results(&mut self, responses: &[ShardResponse], effects: &[Effect]) {
        for response in responses {
            if let Some(Response::Appended(appended)) = &response.response {
                self.references += u64::from(appended.sessions) * REFERENCE_BYTES;
            }
        }
        for effect in effects {
            match effect {
                Effect::MessageStored { publication, .. } => self.stored += size_of(publication),
                Effect::MessageReleased { id } => self.released.push(id.index),
                _ => {}
            }
        }
    }
}

impl Shard {
    pub(super) fn note_unwritten(&self, entry: EntrySize) {
        let commands = entry.whole.saturating_sub(entry.offered.max(entry.stored));
        let deletions = entry
            .released
            .iter()
            .filter(|index| **index <= self.purgeable())
            .count() as u64;
        self.log_bytes
            .fetch_add(entry.whole + deletions * RELEASE_BYTES, Relaxed);
        self.body_bytes.fetch_add(entry.stored, Relaxed);
        self.state_bytes.fetch_add(commands + entry.references, Relaxed);
        self.reference_bytes.fetch_add(entry.references, Relaxed);
    }

    /// The size of the queue entries that were added since the last checkpoint.
    pub(crate) fn unwritten_reference_bytes(&self) -> u64 {
        self.reference_bytes.load(Relaxed)
    }

    /// The size of the next checkpoint: changes of the state, and message bodies that are only in
    /// the log.
    pub(crate) fn unwritten_bytes(&self) -> u64 {
        let logged = self.body_bytes.load(Relaxed) + self.unspilled_bytes.load(Relaxed);
        // Messages that were delivered meanwhile are never copied out of the log.
        self.unwritten_state_bytes() + logged.min(self.read(ShardState::live_bytes))
    }

    /// The size of the next checkpoint without message bodies, which can wait in the log.
    pub(crate) fn unwritten_state_bytes(&self) -> u64 {
        self.state_bytes.load(Relaxed)
    }
}
