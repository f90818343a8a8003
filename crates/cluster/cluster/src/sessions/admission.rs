//! Paces CONNECTs, so that a reconnect storm cannot delay the commands of connected clients.
//!
//! Each shard has a `ConnectQueue`. A CONNECT first takes a *ticket*, which bounds the number of
//! unanswered CONNECTs. It then waits for a *turn* to be proposed. The `ConnectWindow` sets the
//! number of turns. The SUBSCRIBEs of new connections never wait here, but take room in the window:
//! with a window of 64 and 20 open SUBSCRIBEs, 44 CONNECTs have a turn. So a node does not accept
//! clients faster than it can subscribe them.

#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::time::Duration;

use admission::{CONNECT_WAIT, Priority, Queue, Turn};
use cluster_state::shard::TenantKey;
use metrics::{Gauge, gauge};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Sessions;
use crate::base::{FaultInjection, fault};
use crate::raft::LongWork;
use window::ConnectWindow;

/// Maximum number of unanswered CONNECTs on a node. It is divided among the shards.
const TICKETS_MAX: usize = 16_384;
/// The smallest share of a shard.
const SHARD_TICKETS_MIN: usize = 512;
/// A shard that commits no CONNECT for this long counts as unavailable, not as busy.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Number of turns that remain when SUBSCRIBEs fill the window, since they may be waiting for
/// another shard or node.
const TURNS_MIN: usize = 2;

/// Why a CONNECT is not proposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAdmitted {
    /// More CONNECTs wait than the shard commits within a few seconds.
    Busy,
    /// The shard commits nothing.
    Unavailable,
}

/// The CONNECTs of this node for one shard.
pub(super) struct ConnectQueue {
    queue: Queue<TenantKey>,
    state: Mutex<State>,
    tickets_max: usize,
    long_work: Arc<LongWork>,
    /// Counts the waiting CONNECTs of all shards.
    waiting: Gauge,
}

struct State {
    window: ConnectWindow,
    tickets: usize,
    /// Number of SUBSCRIBEs of new connections that are under way.
    subscribes: usize,
    /// The time of the last commit, or of the first ticket after an idle period. A failed proposal
    /// resets it to `None`.
    progress_at: Option<Instant>,
    faults: FaultInjection,
}

/// One of a shard's unanswered CONNECTs. Hold it until the client is answered.
pub struct ConnectTicket {
    connects: Arc<ConnectQueue>,
    tenant: TenantKey,
}

/// Permission to propose a CONNECT. Dropping it passes the turn on.
pub struct ConnectTurn<'a> {
    connects: &'a ConnectQueue,
    begun: Instant,
    _turn: Turn<TenantKey>,
}

/// Counts a CONNECT as waiting until this is dropped.
struct CountedWait<'a>(&'a Gauge);

/// The room that a new connection's SUBSCRIBE takes in the window until this is dropped. It is
/// boxed, because every connection has a field for it.
pub struct SubscribeRoom(Box<(Arc<ConnectQueue>, Instant)>);

impl Sessions {
    /// Counts a CONNECT among those for the client's shard.
    ///
    /// # Errors
    /// Too many CONNECTs wait for the shard.
    pub fn connect_ticket(&self, client: &str, tenant: TenantKey) -> Result<ConnectTicket, NotAdmitted> {
        self.connect_queue_of(client).ticket(tenant)
    }

    /// Counts a SUBSCRIBE of a client that has just connected.
    pub fn subscribe_room(&self, client: &str) -> SubscribeRoom {
        self.connect_queue_of(client).subscribe_room()
    }

    fn connect_queue_of(&self, client: &str) -> &Arc<ConnectQueue> {
        fault!(self.local.config.faults, one_connect_queue => return &self.connect_queues[0]);
        &self.connect_queues[usize::from(self.shards.shard_of_client(client))]
    }
}

impl ConnectQueue {
    /// Creates one queue for each shard.
    pub(super) fn of_shards(
        shards: u16,
        long_work: &Arc<LongWork>,
        faults: FaultInjection,
    ) -> Vec<Arc<Self>> {
        let shards = usize::from(shards);
        let tickets_max = SHARD_TICKETS_MIN.max(TICKETS_MAX / shards);
        let new = |_| {
            let state = State {
                window: ConnectWindow::new(shards),
                tickets: 0,
                subscribes: 0,
                progress_at: None,
                faults,
            };
            Arc::new(Self {
                queue: Queue::new(state.slots(), tickets_max, CONNECT_WAIT),
                state: Mutex::new(state),
                tickets_max,
                long_work: Arc::clone(long_work),
                waiting: gauge!("flotilla_connects_waiting"),
            })
        };
        (0..shards).map(new).collect()
    }

    fn ticket(self: &Arc<Self>, tenant: TenantKey) -> Result<ConnectTicket, NotAdmitted> {
        let mut state = self.state.lock();
        let is_full = state.tickets >= self.tickets_max || self.queue.check_room().is_err();
        if is_full && !self.queue.would_displace(tenant) {
            return Err(state.refusal());
        }
        if state.tickets == 0 {
            state.progress_at = Some(Instant::now());
        }
        state.tickets += 1;
        Ok(ConnectTicket {
            connects: Arc::clone(self),
            tenant,
        })
    }

    fn subscribe_room(self: &Arc<Self>) -> SubscribeRoom {
        let mut state = self.state.lock();
        state.subscribes += 1;
        self.queue.set_slots(state.slots());
        SubscribeRoom(Box::new((Arc::clone(self), Instant::now())))
    }
}

impl State {
    /// The number of CONNECTs that may be under way.
    fn slots(&self) -> usize {
        fault!(self.faults, admits_all => return usize::MAX);
        self.window.size().saturating_sub(self.subscribes).max(TURNS_MIN)
    }

    fn refusal(&self) -> NotAdmitted {
        match self.progress_at {
            Some(at) if at.elapsed() < STALLED_AFTER => NotAdmitted::Busy,
            _ => NotAdmitted::Unavailable,
        }
    }
}

impl ConnectTicket {
    /// Waits until the CONNECT may be proposed.
    ///
    /// # Errors
    /// The wait is, or would be, too long.
    pub async fn turn(&self, priority: Priority) -> Result<ConnectTurn<'_>, NotAdmitted> {
        let connects = &*self.connects;
        connects.waiting.increment(1.0);
        let _counted = CountedWait(&connects.waiting);
        let turn = connects.queue.turn(self.tenant, priority).await;
        let turn = turn.map_err(|_| connects.state.lock().refusal())?;
        let is_storm = connects.queue.waiting() > 0;
        if is_storm {
            connects.long_work.await_renewal().await;
        }
        Ok(ConnectTurn {
            connects,
            begun: Instant::now(),
            _turn: turn,
        })
    }
}

impl ConnectTurn<'_> {
    /// Ends the turn after the shard has answered.
    pub fn committed(self) {
        let now = Instant::now();
        let queue = &self.connects.queue;
        let mut state = self.connects.state.lock();
        state.progress_at = Some(now);
        state.window.record(now - self.begun, queue.waiting() > 0);
        queue.set_slots(state.slots());
    }

    /// Ends the turn after the proposal has failed. The waiting CONNECTs are refused, too: each
    /// window of them would wait as long again.
    pub fn failed(self) {
        self.connects.state.lock().progress_at = None;
        self.connects.queue.turn_all_away();
    }
}

impl Drop for ConnectTicket {
    fn drop(&mut self) {
        self.connects.state.lock().tickets -= 1;
    }
}

impl Drop for CountedWait<'_> {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

impl Drop for SubscribeRoom {
    fn drop(&mut self) {
        let (connects, begun) = &*self.0;
        let mut state = connects.state.lock();
        state.window.record_subscribe(begun.elapsed());
        state.subscribes -= 1;
        connects.queue.set_slots(state.slots());
    }
}
