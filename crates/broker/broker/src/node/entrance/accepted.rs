//! Holds back the messages of an outbox while storing them would take the last of a disk.
//!
//! They were accepted long ago, so they cannot be refused. But a timer that was stored once may be
//! stored again in every shard when it fires, and a batch may have hundreds of timers.

use std::time::Duration;

use cluster::OutboxMessage;
use cluster::proto::Size;

use super::{Node, SMALL_WILL_BYTES};
use crate::routing::lookup::look_up;
use crate::routing::message::from_stored;

/// While room is not ample, a part takes at most these bytes, unless it is a single message.
const PART_BYTES_MAX: u64 = 256 << 10;
/// Pause between two looks at a disk that is exhausted.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(250);

impl Node {
    /// Waits until there is room for the first messages, and returns their number. Returns `None` if
    /// the node stops meanwhile.
    pub(crate) async fn admit_accepted(&self, messages: &[OutboxMessage]) -> Option<usize> {
        let room = self.cluster.room();
        let bytes = messages.iter().map(|message| &message.publication);
        let bytes: usize = bytes
            .map(|one| one.topic.len() + one.properties.len() + one.payload.len())
            .sum();
        // The outboxes of all shards may be sent at the same time.
        let at_once = bytes as u64 * u64::from(self.cluster.shards().count());
        while !room.is_ample(at_once) {
            let part = first_part(self, messages).await;
            let size = Size::new(part.bytes, 0);
            let turn = match (part.bytes, part.is_small) {
                (0, _) => Ok(()),
                (_, true) => room.wait_for_small(size).await,
                (_, false) => room.wait_for_turn(size).await,
            };
            if turn.is_ok() {
                return Some(part.messages);
            }
            let pause = tokio::time::sleep(EXHAUSTED_PAUSE);
            self.stopping.run_until_cancelled(pause).await?;
        }
        Some(messages.len())
    }
}

/// The first messages of a batch.
struct Part {
    messages: usize,
    /// The size of their copies in all shards and streams.
    bytes: u64,
    /// Whether all that are stored are as small as the wills that a full cluster accepts.
    is_small: bool,
}

async fn first_part(node: &Node, messages: &[OutboxMessage]) -> Part {
    let live: Vec<_> = messages
        .iter()
        .map(|message| from_stored(&message.publication))
        .collect();
    let topics = live
        .iter()
        .flatten()
        .map(|message| message.publication.topic().clone());
    let routes = look_up(&node.dispatcher, Vec::from_iter(topics)).await;
    let mut part = Part {
        messages: 0,
        bytes: 0,
        is_small: true,
    };
    for message in &live {
        if let Some(message) = message
            && let Some(route) = routes.get(message.publication.topic())
        {
            let size = message.publication.size();
            let copies = route.queue_copies(message.qos) + route.streams_for(message.qos).count();
            let bytes = (size * copies) as u64;
            let is_small = copies == 0 || size <= SMALL_WILL_BYTES;
            if part.messages > 0 && (part.bytes + bytes > PART_BYTES_MAX || part.is_small && !is_small) {
                break;
            }
            part.bytes += bytes;
            part.is_small &= is_small;
        }
        part.messages += 1;
    }
    part
}
