//! Reads of the sessions' queues and of the shards' outboxes.

use std::sync::Arc;

use cluster_proto::{Epoch, FetchQueue, ShardId};
use cluster_state::source_number;

use super::Shards;
use crate::base::{Fetch, OutboxMessage, ProposeError, SessionWaker};

/// Most messages of an outbox that are sent before the first of them is marked as done.
pub const OUTBOX_BATCH_MAX: usize = 256;

impl Shards {
    /// Waits while the renewal of this node's lease is overdue, at most until the lease ends.
    pub async fn await_renewal(&self) {
        self.context.long_work.await_renewal().await;
    }

    /// Registers the waker of a connection. It is called when the queue of the client's session
    /// grows.
    pub fn attach(&self, client: &str, epoch: Epoch, waker: Arc<dyn SessionWaker>) {
        let replica = self.slot_of_client(client).and_then(|slot| slot.replica());
        if let Some(replica) = &replica {
            replica.machine.attach(client, epoch, waker.clone());
        }
        // A replica that is behind does not know this connection yet. The shard's leader does.
        if replica.is_none_or(|replica| !replica.machine.is_owner(client, epoch)) {
            self.remote_queues.attach(client, epoch, waker);
        }
    }

    /// Removes the waker that was registered with this epoch.
    pub fn detach(&self, client: &str, epoch: Epoch) {
        if let Some(replica) = self.slot_of_client(client).and_then(|slot| slot.replica()) {
            replica.machine.detach(client, epoch);
        }
        self.remote_queues.detach(client, epoch);
    }

    /// The unacknowledged messages of a session from a sequence number on, oldest first.
    pub fn fetch(
        self: &Arc<Self>,
        client: &str,
        epoch: Epoch,
        from_sequence: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Fetch {
        let Some(slot) = self.slot_of_client(client) else {
            return Fetch::Gone;
        };
        if let Some(replica) = slot.replica() {
            let fetched = replica
                .machine
                .fetch(client, epoch, from_sequence, messages_max, bytes_max);
            if !matches!(fetched, Fetch::Gone)
                || replica.is_established_leader()
                || !self.remote_queues.has(client, epoch)
            {
                return fetched;
            }
            // This replica leads but may not have applied the connection's CONNECT yet. It wakes
            // the session when it has.
            if replica.leads() {
                return Fetch::Loading;
            }
        }
        let request = FetchQueue {
            shard: u32::from(slot.id),
            client: client.to_owned(),
            epoch: epoch.0,
            from_sequence,
            messages_max: u32::try_from(messages_max).unwrap_or(u32::MAX),
            bytes_max: bytes_max as u64,
            reserved_bytes: 0,
        };
        self.fetch_remote(slot, request)
    }

    /// The lowest `source_number` that an outbox may still repeat while it sends this message.
    pub fn source_floor(&self, outbox_number: u64) -> u64 {
        source_number(outbox_number.saturating_sub(OUTBOX_BATCH_MAX as u64))
    }

    /// The pending messages of a shard's outbox with their numbers, oldest first. Empty unless this
    /// node leads the shard and is ready: otherwise its routes may be out of date. May read from
    /// disk.
    ///
    /// # Errors
    /// The oldest message cannot be read.
    pub async fn outbox(&self, shard: ShardId, max: usize) -> Result<Vec<OutboxMessage>, ProposeError> {
        if !self.local.lease.serves() {
            return Ok(Vec::new());
        }
        let Some(group) = self.slot(shard).and_then(|slot| slot.led_here()) else {
            return Ok(Vec::new());
        };
        let messages = group.machine.outbox(max).await?;
        // The read may have taken long.
        Ok(if self.local.lease.serves() && group.leads() {
            messages
        } else {
            Vec::new()
        })
    }
}
