//! A connection's access to its session's queue. The queue is read from this node's replica of the
//! shard if that knows the connection, and otherwise from the leader. An *epoch* tells the
//! successive connections of a session apart, so that a replaced connection reads nothing.

use std::sync::Arc;

use cluster_proto::{Epoch, FetchQueue};

use super::Shards;
use crate::base::{Fetch, SessionWaker};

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
}
