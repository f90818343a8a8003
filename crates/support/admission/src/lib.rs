//! The queue in front of each scarce step of a connection: a handshake, a password hash, a request
//! to the login service, and the commit of a CONNECT. All of them follow one rule:
//!
//! - Finish what has begun. A turn is never taken away, and begun work goes ahead of new work.
//! - Turn away early what would wait too long. The queue measures its rate, and keeps only the
//!   waiters that it can serve in time.
//! - Do nothing for a client that is gone. Dropping the future of a turn leaves the queue.
//!
//! Within a priority, tenants share the slots and the waiting places by the rule of `fair_queue`.

mod rate;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fair_queue::FairQueue;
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
/// The number of slots from which the last free one is kept for a tenant that has none. So slow
/// work of one tenant does not make the next one wait.
const RESERVE_FROM: usize = 16;

/// The order of waiters, from first to last. Those of one priority and tenant are served as they
/// arrive.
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

/// The name of a tenant. Its default stands for work without one.
pub trait Tenant: Ord + Copy + Default {}

impl<T: Ord + Copy + Default> Tenant for T {}

/// A number of slots, and the waiters for them. Clones refer to the same queue.
#[derive(Clone)]
pub struct Queue<T = ()>(Arc<Mutex<State<T>>>);

/// The use of a slot. Dropping it passes the slot on.
pub struct Turn<T: Tenant = ()>(Queue<T>, T);

/// Waiters by their numbers in the order of arrival. Dropping a sender turns its waiter away.
type Waiters<T> = FairQueue<T, u64, oneshot::Sender<()>>;

struct State<T> {
    slots: usize,
    turns: usize,
    /// The number of slots that each tenant uses.
    turns_of: BTreeMap<T, usize>,
    /// Only the priorities that have waiters.
    waiting: BTreeMap<Priority, Waiters<T>>,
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

struct Waiter<'a, T: Tenant> {
    queue: &'a Queue<T>,
    priority: Priority,
    tenant: T,
    number: u64,
    granted: oneshot::Receiver<()>,
}

impl<T: Tenant> Queue<T> {
    /// Creates a queue that gives `slots` turns at a time.
    pub fn new(slots: usize, waiting_max: usize, expected_wait_max: Duration) -> Self {
        Self(Arc::new(Mutex::new(State {
            slots,
            turns: 0,
            turns_of: BTreeMap::new(),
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
    pub fn try_turn(&self, tenant: T) -> Option<Turn<T>> {
        let mut state = self.0.lock();
        if !state.has_slot_for(tenant) {
            return None;
        }
        state.begin_turn(tenant);
        Some(Turn(self.clone(), tenant))
    }

    /// Waits for a slot.
    ///
    /// # Errors
    /// The wait is, or would be, too long.
    pub async fn turn(&self, tenant: T, priority: Priority) -> Result<Turn<T>, TurnedAway> {
        let waited = timeout(PATIENCE, self.wait(tenant, priority)).await;
        waited.unwrap_or(Err(TurnedAway))
    }

    /// Waits for a slot beyond [`PATIENCE`]. The caller has to limit the duration of each turn.
    ///
    /// # Errors
    /// The queue is full.
    pub async fn patient_turn(&self, tenant: T) -> Result<Turn<T>, TurnedAway> {
        self.wait(tenant, Priority::Begun).await
    }

    async fn wait(&self, tenant: T, priority: Priority) -> Result<Turn<T>, TurnedAway> {
        if let Some(turn) = self.try_turn(tenant) {
            return Ok(turn);
        }
        let mut waiter = self.join(tenant, priority);
        (&mut waiter.granted).await.map_err(|_| TurnedAway)?;
        Ok(Turn(self.clone(), tenant))
    }

    fn join(&self, tenant: T, priority: Priority) -> Waiter<'_, T> {
        let (sender, granted) = oneshot::channel();
        let mut state = self.0.lock();
        state.next_number += 1;
        let number = state.next_number;
        let waiters = state.waiting.entry(priority).or_default();
        waiters.insert(tenant, number, sender);
        state.settle();
        Waiter {
            queue: self,
            priority,
            tenant,
            number,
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
        self.0.lock().length()
    }

    /// Whether a new client of this tenant would get the waiting place of another tenant's.
    pub fn would_displace(&self, tenant: T) -> bool {
        let state = self.0.lock();
        let waiters = state.waiting.get(&Priority::New);
        waiters.is_some_and(|waiters| waiters.would_displace(tenant))
    }

    /// Turns a new client away before it asks for a turn, if it would wait too long.
    ///
    /// # Errors
    /// The queue is full.
    pub fn check_room(&self) -> Result<(), TurnedAway> {
        let mut state = self.0.lock();
        if state.length() < state.length_max(Priority::New) {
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

impl<T: Tenant> State<T> {
    fn length(&self) -> usize {
        self.waiting.values().map(FairQueue::len).sum()
    }

    fn has_slot_for(&self, tenant: T) -> bool {
        let leaves_reserve = self.slots >= RESERVE_FROM && self.turns_of.contains_key(&tenant);
        self.turns + usize::from(leaves_reserve) < self.slots
    }

    fn begin_turn(&mut self, tenant: T) {
        self.turns += 1;
        if tenant != T::default() {
            *self.turns_of.entry(tenant).or_default() += 1;
        }
    }

    fn end_turn(&mut self, tenant: T) {
        self.turns -= 1;
        if let Some(turns) = self.turns_of.remove(&tenant)
            && turns > 1
        {
            self.turns_of.insert(tenant, turns - 1);
        }
    }

    /// Takes the next waiter that gets a slot out of the queue. Tenants with less than an equal
    /// part of the slots go first, since one with slow work would otherwise collect all of them.
    fn next_waiter(&mut self) -> Option<(T, oneshot::Sender<()>)> {
        let is_last_slot = self.slots >= RESERVE_FROM && self.turns + 1 == self.slots;
        let turns_of = |tenant| self.turns_of.get(&tenant).copied().unwrap_or(0);
        self.waiting.values_mut().find_map(|waiters| {
            let part = self.slots.div_ceil(waiters.lengths().len().max(1));
            let turns_max = if is_last_slot { 1 } else { part };
            let (tenant, number) = waiters.next(|tenant, _| turns_of(tenant) < turns_max)?;
            Some((tenant, waiters.remove(tenant, number)?))
        })
    }

    /// Gives free slots to the first waiters, and turns away the last ones if there are too many.
    fn settle(&mut self) {
        while self.turns < self.slots
            && let Some((tenant, waiter)) = self.next_waiter()
        {
            if waiter.send(()).is_ok() {
                self.begin_turn(tenant);
            }
        }
        loop {
            self.waiting.retain(|_, waiters| !waiters.is_empty());
            let Some((&last, _)) = self.waiting.last_key_value() else {
                break;
            };
            if self.length() <= self.length_max(last) {
                break;
            }
            self.waiting.entry(last).or_default().drop_from_longest();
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

impl<T: Tenant> Drop for Turn<T> {
    fn drop(&mut self) {
        let Self(queue, tenant) = self;
        let mut state = queue.0.lock();
        state.end_turn(*tenant);
        if !state.waiting.is_empty() {
            state.rate.record(Instant::now());
            state.settle();
        }
    }
}

impl<T: Tenant> Drop for Waiter<'_, T> {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        let waiters = state.waiting.get_mut(&self.priority);
        if waiters.is_some_and(|waiters| waiters.remove(self.tenant, self.number).is_some()) {
            state.is_short = true;
        } else if self.granted.try_recv().is_ok() {
            // It was given a slot, but has not taken it.
            state.end_turn(self.tenant);
        }
        state.settle();
    }
}
