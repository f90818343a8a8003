//! Loads the bodies of queued messages from disk when a session's fetch misses the cache. The
//! session is woken afterwards, and its next fetch takes the result.
//!
//! The loads of a shard take turns. If a thousand sessions need the same message, the first load
//! caches it and the others find it there. Large loads also wait for memory, so small loads have a
//! lock of their own.

use std::sync::Arc;
use std::time::Duration;

use cluster_proto::Publication;
use cluster_state::{MessageId, QueueItem};
use hash_maps::HashMap;
use memory::SESSION_READ_BYTES;
use parking_lot::Mutex;
use storage::StorageError;
use tokio::time::{Instant, sleep};

use super::Shard;
use super::bodies::DecodedEntry;
use crate::base::simulation_env;

/// Maximum number of bodies read from disk at once for a session.
const LOAD_MESSAGES_MAX: usize = 256;
/// Pause before a message is read again after an error.
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time for which loaded bodies wait for their session's next fetch.
const LOADED_TIMEOUT: Duration = Duration::from_secs(3);

/// Bodies by message; `None` for messages that no longer exist.
type Loaded = HashMap<MessageId, Option<Arc<Publication>>>;

/// The loads of a shard's sessions. Each has at most one.
#[derive(Default)]
pub(super) struct Loads {
    by_client: Mutex<HashMap<Arc<str>, Load>>,
    /// One lock for small loads and one for large loads.
    turns: [tokio::sync::Mutex<()>; 2],
}

enum Load {
    Waiting,
    Done(Loaded, Instant),
}

impl Loads {
    /// Takes the bodies that were read for a session. Returns `None` while they are being read.
    pub(super) fn take(&self, client: &str) -> Option<Loaded> {
        let mut loads = self.by_client.lock();
        match loads.remove_entry(client) {
            None => Some(Loaded::default()),
            Some((_, Load::Done(loaded, _))) => Some(loaded),
            Some((client, Load::Waiting)) => {
                loads.insert(client, Load::Waiting);
                None
            }
        }
    }

    pub(super) fn cancel(&self, client: &str) {
        self.by_client.lock().remove(client);
    }
}

impl Shard {
    /// Frees bodies that their sessions have not fetched.
    pub(crate) fn drop_unfetched(&self) {
        let is_stale = |load: &Load| matches!(load, Load::Done(_, at) if at.elapsed() > LOADED_TIMEOUT);
        self.loads.by_client.lock().retain(|_, load| !is_stale(load));
    }

    /// Loads the bodies of these deliveries in the background, and then wakes the session.
    pub(super) fn load(self: &Arc<Self>, client: &str, items: &[QueueItem]) {
        let items = items.iter().take(LOAD_MESSAGES_MAX);
        let sizes: Vec<_> = items.map(|item| (item.message, item.bytes as usize)).collect();
        let shard = self.clone();
        let client = Arc::<str>::from(client);
        self.loads.by_client.lock().insert(client.clone(), Load::Waiting);
        self.node.runtime.spawn(async move {
            let loaded = match shard.load_in_turn(&client, sizes).await {
                Ok(loaded) => loaded,
                Err(error) => {
                    tracing::error!(%error, shard = shard.id.0, client = &*client,
                        "reading a queued message failed: delivery to this session is paused, and the read is repeated");
                    sleep(READ_RETRY_DELAY).await;
                    Loaded::default()
                }
            };
            if let Some(load) = shard.loads.by_client.lock().get_mut(&client) {
                *load = Load::Done(loaded, Instant::now());
            }
            if let Some(waker) = shard.waker(&client) {
                waker.queue_grew();
            }
        });
    }

    async fn load_in_turn(
        self: &Arc<Self>,
        client: &str,
        sizes: Vec<(MessageId, usize)>,
    ) -> Result<Loaded, StorageError> {
        let is_large = sizes.iter().map(|(_, bytes)| bytes).sum::<usize>() > SESSION_READ_BYTES;
        let _turn = self.loads.turns[usize::from(is_large)].lock().await;
        let mut loaded = Loaded::default();
        let mut missing = Vec::new();
        let mut bytes = 0;
        if !self.loads.by_client.lock().contains_key(client) {
            return Ok(loaded);
        }
        let cached = self.node.bodies.get(self.id, sizes.iter().map(|(id, _)| *id));
        for ((id, size), body) in sizes.into_iter().zip(cached) {
            if body.is_some() {
                loaded.insert(id, body);
            } else {
                missing.push(id);
                bytes += size;
            }
        }
        if missing.is_empty() {
            return Ok(loaded);
        }
        // The reservation covers the bodies until `adopt` has charged them to the memory budget.
        let _reserved = self.node.bodies.reserve(bytes).await;
        let shard = self.clone();
        let read = simulation_env::blocking(move || {
            let mut entry = DecodedEntry::default();
            read_bodies(&missing, |id| shard.read_and_cache(id, &mut entry))
        });
        loaded.extend(
            read.await
                .unwrap_or(Err(StorageError::LogEnded("the node is stopping")))?,
        );
        Ok(loaded)
    }

    /// Reads a body and caches it for other sessions. If it comes from the log, the other bodies of
    /// its entry are cached too, so that the entry is not read again for each of them.
    fn read_and_cache(
        &self,
        id: MessageId,
        entry: &mut DecodedEntry,
    ) -> Result<Option<Arc<Publication>>, StorageError> {
        let (cache, decoded_before) = (&self.node.bodies, entry.index);
        let Some(body) = self.read_body(id, entry)? else {
            return Ok(None);
        };
        let buffer_bytes = if entry.index == Some(id.index) {
            entry.bytes
        } else {
            0
        };
        let body = cache.adopt(body, buffer_bytes);
        let mut bodies = vec![(id, body.clone())];
        if entry.index != decoded_before && !cache.pool().is_exhausted() {
            let others = entry.bodies().filter(|(other, _)| *other != id);
            let live: Vec<_> = self.read(|state| others.filter(|(id, _)| state.is_live(*id)).collect());
            bodies.extend(
                live.into_iter()
                    .map(|(id, body)| (id, cache.adopt(body.clone(), entry.bytes))),
            );
        }
        cache.insert(self.id, bodies);
        Ok(Some(body))
    }
}

/// Reads the bodies of messages until one fails. Only a message that nothing refers to any more has
/// no body.
///
/// # Errors
/// The first message cannot be read.
fn read_bodies(
    ids: &[MessageId],
    mut read: impl FnMut(MessageId) -> Result<Option<Arc<Publication>>, StorageError>,
) -> Result<Loaded, StorageError> {
    let mut loaded = Loaded::default();
    for id in ids {
        match read(*id) {
            Ok(body) => {
                loaded.insert(*id, body);
            }
            Err(error) if loaded.is_empty() => return Err(error),
            // The next fetch starts with this message and reports the error.
            Err(_) => break,
        }
    }
    Ok(loaded)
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
        let body = |message| {
            if message == id(3) && fails.load(Ordering::Relaxed) {
                Err(super::super::bodies::missing(message))
            } else {
                Ok(Some(Arc::default()))
            }
        };
        let read = |ids: &[MessageId]| read_bodies(ids, body);

        let before = read(&[id(1), id(2), id(3), id(4)]).unwrap();
        assert_eq!(before.len(), 2, "the messages before it are delivered");
        assert!(read(&[id(3), id(4)]).is_err());

        fails.store(false, Ordering::Relaxed);
        let found = read(&[id(3), id(4)]).unwrap();
        assert!(found.len() == 2 && found.values().all(Option::is_some));
    }
}
