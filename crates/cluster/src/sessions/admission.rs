//! Admission of CONNECTs. Each shard has a window of CONNECTs that this node proposes at the same
//! time, so that a reconnect storm cannot delay the commands of connected clients. The others wait
//! in the order of their arrival, or are refused if their wait would be too long.
//!
//! The SUBSCRIBEs of new connections never wait here, but take room in the window. So a node does
//! not accept clients faster than it can subscribe them.

mod pace;
#[cfg(test)]
mod tests;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metrics::{Gauge, gauge};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::Sessions;
use crate::base::FaultInjection;
use pace::Pace;
use window::Window;

/// Maximum number of unanswered CONNECTs on a node. It is divided among the shards.
const TICKETS_MAX: usize = 16_384;
/// The smallest share of a shard.
const SHARD_TICKETS_MIN: usize = 512;
/// Time limit for the wait for a turn.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// A shard that commits no CONNECT for this long counts as unavailable, not as busy.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Number of CONNECTs that may be under way although SUBSCRIBEs fill the window. Those may be
/// waiting for another shard or node.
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
pub(super) struct Admission {
    state: Mutex<State>,
    tickets_max: usize,
}

struct State {
    window: Window,
    pace: Pace,
    /// Number of tickets that exist.
    tickets: usize,
    next_number: u64,
    /// The tickets that wait for a turn, by number.
    waiting: BTreeMap<u64, oneshot::Sender<Result<(), NotAdmitted>>>,
    /// The numbers of the tickets that have a turn.
    turns: BTreeSet<u64>,
    /// Number of SUBSCRIBEs of new connections that are under way.
    subscribes: usize,
    /// The last commit, or the first ticket after a time without any.
    progress_at: Instant,
    /// Counts `waiting` of all shards.
    gauge: Gauge,
    faults: FaultInjection,
}

/// A CONNECT's position in the order of arrival. Hold it until the client is answered.
pub struct ConnectTicket {
    admission: Arc<Admission>,
    number: u64,
}

/// Permission to propose a CONNECT. Dropping it passes the turn on.
pub struct ConnectTurn<'a> {
    ticket: &'a ConnectTicket,
    begun: Instant,
}

/// The room that a new connection's SUBSCRIBE takes in the window until this is dropped. It is
/// boxed, because every connection has a field for it.
pub struct SubscribeRoom(Box<(Arc<Admission>, Instant)>);

impl Sessions {
    /// Gives a CONNECT its position among those for the client's shard.
    ///
    /// # Errors
    /// Too many CONNECTs wait for the shard.
    pub fn connect_ticket(&self, client: &str) -> Result<ConnectTicket, NotAdmitted> {
        self.admission_of(client).ticket()
    }

    /// Counts a SUBSCRIBE of a client that has just connected.
    pub fn subscribe_room(&self, client: &str) -> SubscribeRoom {
        self.admission_of(client).subscribe_room()
    }

    /// The injected fault of this name. Always false outside of simulations.
    pub fn admits_gone_clients(&self) -> bool {
        self.local.config.faults.admits_gone_clients()
    }

    fn admission_of(&self, client: &str) -> &Arc<Admission> {
        if self.local.config.faults.one_connect_queue() {
            return &self.admissions[0];
        }
        &self.admissions[usize::from(self.shards.shard_of_client(client))]
    }
}

impl Admission {
    /// One for each shard.
    pub(super) fn of_shards(shards: u16, faults: FaultInjection) -> Vec<Arc<Self>> {
        let shards = usize::from(shards);
        let new = |_| {
            let state = State {
                window: Window::new(shards),
                pace: Pace::default(),
                tickets: 0,
                next_number: 0,
                waiting: BTreeMap::new(),
                turns: BTreeSet::new(),
                subscribes: 0,
                progress_at: Instant::now(),
                gauge: gauge!("flotilla_connects_waiting"),
                faults,
            };
            Arc::new(Self {
                state: Mutex::new(state),
                tickets_max: SHARD_TICKETS_MIN.max(TICKETS_MAX / shards),
            })
        };
        (0..shards).map(new).collect()
    }

    fn ticket(self: &Arc<Self>) -> Result<ConnectTicket, NotAdmitted> {
        let mut state = self.state.lock();
        if state.tickets >= self.tickets_max || state.waiting.len() >= state.pace.waiting_max() {
            return Err(state.refusal());
        }
        if state.tickets == 0 {
            state.progress_at = Instant::now();
        }
        state.tickets += 1;
        state.next_number += 1;
        Ok(ConnectTicket {
            admission: Arc::clone(self),
            number: state.next_number,
        })
    }

    fn subscribe_room(self: &Arc<Self>) -> SubscribeRoom {
        self.state.lock().subscribes += 1;
        SubscribeRoom(Box::new((Arc::clone(self), Instant::now())))
    }
}

impl State {
    fn has_room(&self) -> bool {
        let turns = self.turns.len();
        turns < TURNS_MIN || turns + self.subscribes < self.window.size() || self.faults.admits_all()
    }

    fn refusal(&self) -> NotAdmitted {
        if self.progress_at.elapsed() >= STALLED_AFTER {
            NotAdmitted::Unavailable
        } else {
            NotAdmitted::Busy
        }
    }

    /// Gives turns to the oldest tickets while there is room.
    fn give_turns(&mut self) {
        while self.has_room()
            && let Some((number, waiter)) = self.waiting.pop_first()
        {
            self.gauge.decrement(1.0);
            self.turns.insert(number);
            // A ticket that has stopped waiting returns the turn when its `ConnectTurn` is dropped.
            let _ = waiter.send(Ok(()));
        }
        if self.waiting.is_empty() {
            self.pace = Pace::default();
        }
    }

    /// Refuses the newest tickets until only `count` wait.
    fn refuse_beyond(&mut self, count: usize, why: NotAdmitted) {
        while self.waiting.len() > count
            && let Some((_, waiter)) = self.waiting.pop_last()
        {
            self.gauge.decrement(1.0);
            // The ticket may have stopped waiting.
            let _ = waiter.send(Err(why));
        }
    }
}

impl ConnectTicket {
    /// Waits until the CONNECT may be proposed. A ticket that needs another turn keeps its
    /// position.
    ///
    /// # Errors
    /// The wait is, or would be, too long.
    pub async fn turn(&self) -> Result<ConnectTurn<'_>, NotAdmitted> {
        let mut turn = ConnectTurn {
            ticket: self,
            begun: Instant::now(),
        };
        let Some(answer) = self.take_turn_or_wait() else {
            return Ok(turn);
        };
        match timeout(WAIT_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer?,
            _ => return Err(self.admission.state.lock().refusal()),
        }
        turn.begun = Instant::now();
        Ok(turn)
    }

    /// `None`: the ticket has a turn. Tickets wait only while there is no room, so it has not
    /// overtaken any.
    fn take_turn_or_wait(&self) -> Option<oneshot::Receiver<Result<(), NotAdmitted>>> {
        let mut state = self.admission.state.lock();
        if state.has_room() {
            state.turns.insert(self.number);
            return None;
        }
        let (waiter, answer) = oneshot::channel();
        state.waiting.insert(self.number, waiter);
        state.gauge.increment(1.0);
        Some(answer)
    }
}

impl ConnectTurn<'_> {
    /// Ends the turn after the shard has answered.
    pub fn committed(self) {
        let now = Instant::now();
        let mut state = self.ticket.admission.state.lock();
        let has_waiters = !state.waiting.is_empty();
        state.progress_at = now;
        state.window.record(now - self.begun, has_waiters);
        state.pace.record(now);
        let waiting_max = state.pace.waiting_max();
        state.refuse_beyond(waiting_max, NotAdmitted::Busy);
    }

    /// Ends the turn after the proposal has failed. The waiting CONNECTs are refused, too: each
    /// window of them would wait as long again.
    pub fn failed(self) {
        let mut state = self.ticket.admission.state.lock();
        state.refuse_beyond(0, NotAdmitted::Unavailable);
    }
}

impl Drop for ConnectTicket {
    fn drop(&mut self) {
        self.admission.state.lock().tickets -= 1;
    }
}

impl Drop for ConnectTurn<'_> {
    fn drop(&mut self) {
        let mut state = self.ticket.admission.state.lock();
        if state.waiting.remove(&self.ticket.number).is_some() {
            state.gauge.decrement(1.0);
        }
        state.turns.remove(&self.ticket.number);
        state.give_turns();
    }
}

impl Drop for SubscribeRoom {
    fn drop(&mut self) {
        let (admission, begun) = &*self.0;
        let mut state = admission.state.lock();
        state.window.record_subscribe(begun.elapsed());
        state.subscribes -= 1;
        state.give_turns();
    }
}
