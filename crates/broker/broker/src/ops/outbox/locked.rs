//! Lets a publisher's retained messages in an outbox share their commits.
//!
//! An outbox is a shard's numbered list of messages to publish. Its retained messages normally go
//! through the leaders of their topics' shards. To stay in order, a burst over many topics then
//! takes a commit for each message. So the outbox's leader locks the topics of such a batch, and
//! publishes each stage as a `locked_batch`. If the lock is refused, they take the normal path.
//!
//! A lock belongs to the outbox, and not to its leader. A leader may fail after it has stored a
//! stage, and before it has routed it. Its lock then holds other publishers back for some seconds,
//! while its successor repeats the stage on either path.

use cluster::{OutboxMessage, TopicLock};
use hash_maps::HashMap;

use super::stages::Path;
use super::{BatchTerms, OutboxSender};

/// A batch is locked if the messages of one publisher would take more stages than this.
const UNLOCKED_STAGES_MAX: usize = 3;

impl OutboxSender<'_> {
    /// Locks the retained topics of a batch, if it has a burst and all leaders agree.
    pub(super) async fn lock(&self, messages: &[OutboxMessage], terms: BatchTerms) -> Option<TopicLock> {
        // A locked stage needs all its shards, so no message could stay behind for a lost one.
        if terms.gaps.is_some() || !terms.is_unordered {
            return None;
        }
        let shards = self.node.cluster.shards();
        let path_of = |message: &OutboxMessage| Path::of(message, shards.count());
        let mut paths: HashMap<&str, Vec<Path>> = HashMap::default();
        for message in messages {
            let publisher = message.publication.publisher.as_str();
            paths.entry(publisher).or_default().push(path_of(message));
        }
        let is_burst = |paths: &Vec<Path>| paths.chunk_by(Path::eq).count() > UNLOCKED_STAGES_MAX;
        if !paths.values().any(is_burst) {
            return None;
        }
        let retained = messages.iter().filter(|message| path_of(message) != Path::Direct);
        let topics = retained.map(|message| message.publication.topic.as_str());
        let lock = shards.lock_topics(u64::from(self.shard.0), rand::random(), topics);
        lock.await.ok()
    }
}
