//! Reads of a session's queue, and of the outbox: the messages that the shard still has to publish.
//! The state mostly holds only message ids, so these reads add the bodies from the cache or the
//! disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cluster_proto::{CommandPage, CommandQuery, Epoch, Publication, QueuedFacts};
use cluster_state::{MessageId, OUTBOX_BATCH_MAX, OutboxBody, OutboxItem, QueueItem};
use memory::SESSION_READ_BYTES;
use storage::StorageError;

use super::Shard;
use super::bodies::DecodedEntry;
use crate::base::{Fetch, Observer, OutboxKind, OutboxMessage, ProposeError, Queued, simulation_env};

/// Bytes of messages that are read to describe a queue. Later messages lack their topic and size.
const DESCRIBED_BYTES_MAX: usize = 4 << 20;
/// An outbox returns no further messages beyond this size.
const OUTBOX_BYTES_MAX: usize = 1 << 20;

impl Shard {
    /// Reads a queue from the sequence number `from`, as far as its bodies are in memory. Returns
    /// `Loading` if the first is not, and `Gone` if the connection `epoch` does not own the
    /// session.
    pub(crate) fn fetch(
        self: &Arc<Self>,
        client: &str,
        epoch: Epoch,
        from: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Fetch {
        let bytes_max = if self.node.bodies.pool().is_exhausted() {
            bytes_max.min(SESSION_READ_BYTES)
        } else {
            bytes_max
        };
        let queue = self.read(|state| {
            let session = state.session(client)?;
            let owned = session.connected && Epoch(session.owner.epoch) == epoch;
            owned.then(|| state.queue_from(client, from, messages_max.max(1), bytes_max))
        });
        let Some((items, end)) = queue else {
            return Fetch::Gone;
        };
        let Some(loaded) = self.loads.take(client) else {
            return Fetch::Loading;
        };
        let bodies = self
            .node
            .bodies
            .get(self.id, items.iter().map(|item| item.message));
        let mut messages = Vec::with_capacity(items.len());
        let mut next_sequence = end;
        for (position, (item, body)) in items.iter().zip(bodies).enumerate() {
            match body.map(Some).or_else(|| loaded.get(&item.message).cloned()) {
                Some(Some(body)) => messages.push(queued(item, body)),
                // The message was released before its body was read.
                Some(None) => {}
                None if messages.is_empty() => {
                    self.load(client, &items[position..]);
                    return Fetch::Loading;
                }
                None => {
                    next_sequence = item.sequence;
                    break;
                }
            }
        }
        Fetch::Ready {
            messages,
            next_sequence,
        }
    }

    /// Describes queued messages for an operator. May read from disk. A message that cannot be read
    /// is listed without its topic and size.
    pub(crate) fn describe_queue(
        &self,
        items: &[QueueItem],
        with_messages: bool,
        observer: &dyn Observer,
    ) -> Vec<QueuedFacts> {
        let mut entry = DecodedEntry::default();
        let mut bytes = 0;
        let describe = |item: &QueueItem| {
            let body = if bytes < DESCRIBED_BYTES_MAX {
                self.body(item.message, &mut entry).ok().flatten()
            } else {
                None
            };
            let tracked = body.as_ref().filter(|_| item.is_tracked);
            let receipt_id = tracked.and_then(|body| observer.receipt_id(body));
            bytes += item.bytes as usize;
            QueuedFacts {
                sequence: item.sequence,
                qos: item.qos.into(),
                retain: item.retain,
                received: item.received,
                expires_at_ms: item.expires_at_ms,
                topic: body.as_ref().map(|body| body.topic.clone()),
                payload_bytes: body.as_ref().map(|body| body.payload.len() as u64),
                receipt_id,
                message: body.filter(|_| with_messages),
            }
        };
        items.iter().map(describe).collect()
    }

    /// A page of the queues that have a command. Blocks.
    pub(crate) fn command_page(
        &self,
        query: &CommandQuery,
        observer: &dyn Observer,
    ) -> Result<CommandPage, StorageError> {
        let mut page = self.read(|state| state.tracked_page(query));
        let tracked = page.queues.iter().flat_map(|queue| &queue.messages);
        let tracked: BTreeSet<MessageId> = tracked.copied().map(MessageId::from).collect();
        let mut entry = DecodedEntry::default();
        let mut copies = BTreeSet::new();
        for message in tracked {
            let body = self.body(message, &mut entry)?;
            if body.is_some_and(|body| observer.receipt_id(&body).as_ref() == Some(&query.id)) {
                copies.insert(message);
            }
        }
        page.queues.retain_mut(|queue| {
            let listed = queue.sequences.iter().zip(&queue.messages);
            (queue.sequences, queue.messages) = listed
                .filter(|(_, message)| copies.contains(&(**message).into()))
                .map(|(sequence, message)| (*sequence, *message))
                .unzip();
            !queue.messages.is_empty()
        });
        Ok(page)
    }

    /// A batch of the outbox's messages after a number, oldest first.
    ///
    /// # Errors
    /// The oldest message cannot be read.
    pub(crate) async fn outbox(self: &Arc<Self>, after: u64) -> Result<Vec<OutboxMessage>, ProposeError> {
        let items: Vec<_> = self.read(|state| state.outbox_after(after).take(OUTBOX_BATCH_MAX).collect());
        let ids = items.iter().filter_map(|item| item.body.message());
        let messages = if self.node.bodies.get(self.id, ids).iter().all(Option::is_some) {
            self.with_bodies(items)
        } else {
            let shard = Arc::clone(self);
            simulation_env::blocking(move || shard.with_bodies(items))
                .await
                .map_err(|_| ProposeError::Stopping)?
        };
        messages.map_err(|error| ProposeError::Storage(error.to_string()))
    }

    /// The messages of the first items. May read from disk.
    fn with_bodies(&self, items: Vec<OutboxItem>) -> Result<Vec<OutboxMessage>, StorageError> {
        let mut entry = DecodedEntry::default();
        let mut messages = Vec::with_capacity(items.len());
        let mut bytes = 0;
        // The receipts of a message for many receivers share its body.
        let mut bodies = BTreeMap::new();
        for item in items {
            if bytes >= OUTBOX_BYTES_MAX {
                break;
            }
            let id = item.body.message();
            let known = id.and_then(|id| bodies.get(&id).cloned());
            let is_known = known.is_some();
            let body = match (&item.body, id) {
                _ if is_known => Ok(known),
                (_, Some(id)) => self.body(id, &mut entry),
                (OutboxBody::Will(publication, _), _) => Ok(Some(Publication::clone(publication))),
                _ => Ok(Some(Publication::default())),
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
            bytes += publication.properties.len();
            if !is_known {
                bytes += publication.payload.len();
                if let OutboxBody::Receipt(receipt) = &item.body {
                    bodies.insert(receipt.message, publication.clone());
                }
            }
            messages.push(outbox_message(item, publication));
        }
        Ok(messages)
    }
}

fn outbox_message(item: OutboxItem, mut publication: Publication) -> OutboxMessage {
    let kind = match item.body {
        OutboxBody::Message(_) | OutboxBody::Will(_, None) => OutboxKind::Plain,
        OutboxBody::Will(_, Some(author)) => OutboxKind::Will(author),
        OutboxBody::Keyed(_, user) => OutboxKind::Keyed(user),
        OutboxBody::Shared(_, share) => OutboxKind::Shared(share),
        OutboxBody::Presence(event) => OutboxKind::Presence(event),
        OutboxBody::Receipt(receipt) => OutboxKind::Receipt(receipt),
        OutboxBody::Timer(_, due_ms) => {
            super::timers::fire(&mut publication, due_ms).map_or(OutboxKind::Plain, OutboxKind::Fired)
        }
    };
    OutboxMessage {
        number: item.number,
        publication,
        kind,
        is_first_attempt: false,
    }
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
        missed: item.missed,
    }
}
