//! The queue in front of each scarce step of a connection: a handshake, a password hash, a request
//! to the login service, and the commit of a CONNECT. All of them follow one rule:
//!
//! - Finish what has begun. A turn is never taken away, and begun work goes ahead of new work.
//! - Turn away early what would wait too long. The queue measures its rate, and keeps only the
//!   waiters that it can serve in time.
//! - Do nothing for a client that is gone. Dropping the future of a turn leaves the queue.

mod rate;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use rate::Rate;

/// The time after which most clients give up. No wait lasts longer.
pub const PATIENCE: Duration = Duration::from_secs(10);
/// The longest expected wait of a client that has sent its CONNECT.
pub const CONNECT_WAIT: Duration = Duration::from_secs(5);
/// The longest expected wait of a client that still has to compute its handshake.
pub const HANDSHAKE_WAIT: Duration = Duration::from_secs(2);
/// The longest expected wait once a waiter has given up, or the overload lasts. In a longer queue,
/// each turn could go to the client that gives up next.
const SHORT_WAIT: Duration = Duration::from_secs(1);

/// The order of waiters, from first to last. Those of one priority are served as they arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The renewal of a permission that a connected client uses.
    Renewal,
    /// Other work for a client that is connected, or has had a turn already.
    Begun,
    /// A new client. From here on, a waiter is turned away if it would wait too long.
    New,
    /// A login from an address with many failures.
    Suspect,
    /// Credentials that have failed before, and work that no client waits for.
    Last,
}

/// The wait for a turn is, or would be, too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TurnedAway;

/// A number of slots, and the waiters for them. Clones refer to the same queue.
#[derive(Clone)]
pub struct Queue(Arc<Mutex<State>>);

/// The use of a slot. Dropping it passes the slot on.
pub struct Turn(Queue);

/// A waiter's priority and its number in the order of arrival.
type Position = (Priority, u64);

struct State {
    slots: usize,
    turns: usize,
    /// Empty while a slot is free. Dropping a sender turns its waiter away.
    waiting: BTreeMap<Position, oneshot::Sender<()>>,
    waiting_max: usize,
    expected_wait_max: Duration,
    next_number: u64,
    /// The rate of turns since the queue was last empty.
    rate: Rate,
    /// The first time since then that a waiter was turned away.
    full_since: Option<Instant>,
    /// Whether `SHORT_WAIT` applies.
    is_short: bool,
}

struct Waiter<'a> {
    queue: &'a Queue,
    position: Position,
    granted: oneshot::Receiver<()>,
}

impl Queue {
    /// Creates a queue that gives `slots` turns at a time.
    pub fn new(slots: usize, waiting_max: usize, expected_wait_max: Duration) -> Self {
        Self(Arc::new(Mutex::new(State {
            slots,
            turns: 0,
            waiting: BTreeMap::new(),
            waiting_max,
            expected_wait_max,
            next_number: 0,
            rate: Rate::default(),
            full_since: None,
            is_short: false,
        })))
    }

    /// Takes a slot if one is free.
    pub fn try_turn(&self) -> Option<Turn> {
        let mut state = self.0.lock();
        if state.turns >= state.slots {
            return None;
        }
        state.turns += 1;
        Some(Turn(self.clone()))
    }

    /// Waits for a slot.
    ///
    /// # Errors
    /// The wait is, or would be, too long.
    pub async fn turn(&self, priority: Priority) -> Result<Turn, TurnedAway> {
        if let Some(turn) = self.try_turn() {
            return Ok(turn);
        }
        let mut waiter = self.join(priority);
        match timeout(PATIENCE, &mut waiter.granted).await {
            Ok(Ok(())) => Ok(Turn(self.clone())),
            _ => Err(TurnedAway),
        }
    }

    fn join(&self, priority: Priority) -> Waiter<'_> {
        let (sender, granted) = oneshot::channel();
        let mut state = self.0.lock();
        state.next_number += 1;
        let position = (priority, state.next_number);
        state.waiting.insert(position, sender);
        state.settle();
        Waiter {
            queue: self,
            position,
            granted,
        }
    }

    /// Changes the number of slots. Turns beyond it are finished.
    pub fn set_slots(&self, slots: usize) {
        let mut state = self.0.lock();
        state.slots = slots;
        state.settle();
    }

    /// The number of waiters.
    pub fn waiting(&self) -> usize {
        self.0.lock().waiting.len()
    }

    /// Turns a new client away before it asks for a turn, if it would wait too long.
    ///
    /// # Errors
    /// The queue is full.
    pub fn check_room(&self) -> Result<(), TurnedAway> {
        let mut state = self.0.lock();
        if state.waiting.len() < state.length_max(Priority::New) {
            return Ok(());
        }
        state.note_full();
        Err(TurnedAway)
    }

    /// Turns all waiters away.
    pub fn turn_all_away(&self) {
        let mut state = self.0.lock();
        state.waiting.clear();
        state.settle();
    }
}

impl State {
    /// Gives free slots to the first waiters, and turns away the last ones if there are too many.
    fn settle(&mut self) {
        while self.turns < self.slots
            && let Some((_, waiter)) = self.waiting.pop_first()
        {
            if waiter.send(()).is_ok() {
                self.turns += 1;
            }
        }
        while let Some((&(priority, _), _)) = self.waiting.last_key_value()
            && self.waiting.len() > self.length_max(priority)
        {
            self.waiting.pop_last();
            self.note_full();
        }
        if self.waiting.is_empty() {
            self.rate = Rate::default();
            self.full_since = None;
            self.is_short = false;
        }
    }

    fn note_full(&mut self) {
        let since = *self.full_since.get_or_insert_with(Instant::now);
        self.is_short |= since.elapsed() >= self.expected_wait_max;
    }

    /// The length of the longest queue that may end with this priority.
    fn length_max(&self, priority: Priority) -> usize {
        if priority < Priority::New {
            return self.waiting_max;
        }
        let wait = if self.is_short {
            SHORT_WAIT
        } else {
            self.expected_wait_max
        };
        self.waiting_max.min(self.rate.turns_within(wait))
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let Self(queue) = self;
        let mut state = queue.0.lock();
        state.turns -= 1;
        if !state.waiting.is_empty() {
            state.rate.record(Instant::now());
            state.settle();
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        if state.waiting.remove(&self.position).is_some() {
            state.is_short = true;
        } else if self.granted.try_recv().is_ok() {
            // It was given a slot, but has not taken it.
            state.turns -= 1;
        }
        state.settle();
    }
}
