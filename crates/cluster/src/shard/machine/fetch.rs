//! Reads of a session's queue. Bodies in memory are returned at once. Others are read from disk on
//! a blocking thread and kept for the session's next fetch only.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::{Epoch, Publication, QueuedFacts};
use cluster_state::{MessageId, QueueItem};
use foldhash::HashMap;
use storage::StorageError;
use tokio::time::sleep;

use super::super::body_cache::size;
use super::Shard;
use super::bodies::DecodedEntry;
use crate::base::{Fetch, OutboxMessage, Queued, simulation_env};

/// Maximum number of bodies read from disk at once for a session.
const LOAD_MESSAGES_MAX: usize = 256;

/// Payload bytes that are read to describe a queue. Later messages lack their topic and size.
const DESCRIBED_BYTES_MAX: usize = 4 << 20;

/// Pause before a message is read again after an error.
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Bodies read from disk for a session.
pub(super) enum Loading {
    Reading,
    /// `None` for messages that no longer exist.
    Read(HashMap<MessageId, Option<Arc<Publication>>>),
}

impl Shard {
    /// The part of a queue that `Shards::fetch` returns.
    pub(crate) fn fetch(
        self: &Arc<Self>,
        client: &str,
        epoch: Epoch,
        from: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Fetch {
        let queue = self.read(|state| {
            let session = state.session(client)?;
            let owned = session.connected && Epoch(session.owner.epoch) == epoch;
            owned.then(|| state.queue_from(client, from, messages_max.max(1), bytes_max))
        });
        let Some((items, end)) = queue else {
            return Fetch::Gone;
        };
        let Some(loaded) = self.take_loaded(client) else {
            return Fetch::Loading;
        };
        let bodies = self
            .node
            .bodies
            .get(self.id, items.iter().map(|item| item.message));
        let mut messages = Vec::with_capacity(items.len());
        let mut next_sequence = end;
        for (item, body) in items.iter().zip(bodies) {
            match body.map(Some).or_else(|| loaded.get(&item.message).cloned()) {
                Some(Some(body)) => messages.push(queued(item, body)),
                // The message was released before its body was read.
                Some(None) => {}
                None if messages.is_empty() => {
                    let missing = items.iter().filter(|item| !loaded.contains_key(&item.message));
                    self.load(client, missing.map(|item| item.message).collect(), bytes_max);
                    return Fetch::Loading;
                }
                None => {
                    next_sequence = item.sequence;
                    break;
                }
            }
        }
        self.keep_loaded(client, loaded, &items, next_sequence);
        Fetch::Ready {
            messages,
            next_sequence,
        }
    }

    /// Takes the bodies that were read for the session. None while they are being read.
    fn take_loaded(&self, client: &str) -> Option<HashMap<MessageId, Option<Arc<Publication>>>> {
        let mut loading = self.loading.lock();
        match loading.get_mut(client) {
            None => Some(HashMap::default()),
            Some(Loading::Reading) => None,
            Some(Loading::Read(loaded)) => {
                let loaded = std::mem::take(loaded);
                loading.remove(client);
                Some(loaded)
            }
        }
    }

    /// Keeps bodies beyond this fetch's limits for the next fetch.
    fn keep_loaded(
        &self,
        client: &str,
        mut loaded: HashMap<MessageId, Option<Arc<Publication>>>,
        items: &[QueueItem],
        next_sequence: u64,
    ) {
        for item in items.iter().filter(|item| item.sequence < next_sequence) {
            loaded.remove(&item.message);
        }
        if !loaded.is_empty() && self.waker(client).is_some() {
            self.loading.lock().insert(client.into(), Loading::Read(loaded));
        }
    }

    fn load(self: &Arc<Self>, client: &str, mut ids: Vec<MessageId>, bytes_max: usize) {
        ids.truncate(LOAD_MESSAGES_MAX);
        let client: Arc<str> = client.into();
        self.loading.lock().insert(client.clone(), Loading::Reading);
        let shard = self.clone();
        simulation_env::blocking_on(&self.node.runtime, move || {
            match read_bodies(|id, entry| shard.read_body(id, entry), &ids, bytes_max) {
                Ok(loaded) => shard.loaded(client, loaded),
                Err(error) => {
                    tracing::error!(%error, shard = shard.id.0, client = &*client,
                        "reading a queued message failed: delivery to this session is paused, and the read is repeated");
                    shard.load_later(client);
                }
            }
        });
    }

    /// Lets the session fetch again after a pause.
    fn load_later(self: &Arc<Self>, client: Arc<str>) {
        let shard = Arc::downgrade(self);
        self.node.runtime.spawn(async move {
            sleep(READ_RETRY_DELAY).await;
            if let Some(shard) = shard.upgrade() {
                shard.loaded(client, HashMap::default());
            }
        });
    }

    /// Keeps bodies for the session's next fetch, and wakes the session.
    fn loaded(&self, client: Arc<str>, loaded: HashMap<MessageId, Option<Arc<Publication>>>) {
        self.loading.lock().insert(client.clone(), Loading::Read(loaded));
        if let Some(waker) = self.waker(&client) {
            waker.queue_grew();
        }
    }

    /// Describes queued messages for an operator. May read from disk. A message that cannot be read
    /// is listed without its topic and size.
    pub(crate) fn describe_queue(&self, items: &[QueueItem]) -> Vec<QueuedFacts> {
        let (mut entry, mut bytes) = (DecodedEntry::default(), 0);
        let describe = |item: &QueueItem| {
            let body = match bytes < DESCRIBED_BYTES_MAX {
                true => self.body(item.message, &mut entry).ok().flatten(),
                false => None,
            };
            let (topic, size) = body.map(|body| (body.topic, body.payload.len())).unzip();
            bytes += size.unwrap_or(0);
            QueuedFacts {
                sequence: item.sequence,
                qos: item.qos.into(),
                retain: item.retain,
                received: item.received,
                expires_at_ms: item.expires_at_ms,
                topic,
                payload_bytes: size.map(|size| size as u64),
            }
        };
        items.iter().map(describe).collect()
    }

    /// Pending messages of the outbox, oldest first. May read from disk.
    ///
    /// # Errors
    /// The oldest message cannot be read.
    pub(crate) fn outbox(&self, max: usize) -> Result<Vec<OutboxMessage>, StorageError> {
        use cluster_state::OutboxBody;
        let items: Vec<_> = self.read(|state| state.outbox().take(max).collect());
        let mut entry = DecodedEntry::default();
        let mut messages = Vec::with_capacity(items.len());
        for item in items {
            let share = match &item.body {
                OutboxBody::Shared(_, share) => Some(Arc::clone(share)),
                _ => None,
            };
            let mut author = None;
            let body = match item.body {
                OutboxBody::Will(publication, by) => {
                    author = by;
                    Ok(Some(*publication))
                }
                OutboxBody::Message(id) | OutboxBody::Shared(id, _) => self.body(id, &mut entry),
            };
            // Messages are returned in order without gaps: one that cannot be read holds up the
            // later ones.
            let publication = match body {
                Ok(Some(publication)) => publication,
                _ if !messages.is_empty() => break,
                // The message has left the outbox meanwhile.
                Ok(None) => continue,
                Err(error) => return Err(error),
            };
            messages.push(OutboxMessage {
                number: item.number,
                publication,
                share,
                author,
            });
        }
        Ok(messages)
    }
}

/// Reads the bodies of messages until one fails. Only a message that nothing refers to any more has
/// no body.
///
/// # Errors
/// The first message cannot be read.
fn read_bodies(
    read: impl Fn(MessageId, &mut DecodedEntry) -> Result<Option<Publication>, StorageError>,
    ids: &[MessageId],
    bytes_max: usize,
) -> Result<HashMap<MessageId, Option<Arc<Publication>>>, StorageError> {
    let mut loaded = HashMap::default();
    let mut entry = DecodedEntry::default();
    let mut bytes = 0;
    for id in ids {
        let body = match read(*id, &mut entry) {
            Ok(body) => body.map(Arc::new),
            Err(error) if loaded.is_empty() => return Err(error),
            // The next fetch starts with this message and reports the error.
            Err(_) => break,
        };
        bytes += body.as_deref().map_or(0, size) as usize;
        loaded.insert(*id, body);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(loaded)
}

fn queued(item: &QueueItem, publication: Arc<Publication>) -> Queued {
    Queued {
        sequence: item.sequence,
        publication,
        qos: item.qos,
        retain: item.retain,
        subscription_ids: item.subscription_ids.clone(),
        received: item.received,
        from_share: item.from_share,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    fn id(index: u64) -> MessageId {
        MessageId { index, command: 0 }
    }

    #[test]
    fn an_unreadable_message_is_not_treated_as_deleted() {
        let fails = AtomicBool::new(true);
        let body = |message, _: &mut DecodedEntry| match message == id(3) && fails.load(Ordering::Relaxed) {
            true => Err(super::super::bodies::missing(message)),
            false => Ok(Some(Publication::default())),
        };
        let read = |ids: &[MessageId]| read_bodies(body, ids, usize::MAX);

        let before = read(&[id(1), id(2), id(3), id(4)]).unwrap();
        assert_eq!(before.len(), 2, "the messages before it are delivered");
        assert!(read(&[id(3), id(4)]).is_err());

        fails.store(false, Ordering::Relaxed);
        let found = read(&[id(3), id(4)]).unwrap();
        assert!(found.len() == 2 && found.values().all(Option::is_some));
    }
}
