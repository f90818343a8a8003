//! Slows down password guessing without locking out honest clients.
//!
//! After a number of free failures, a user name at an address gets an exponential back-off. An
//! attacker could evade that by sending all guesses at once. So each key (see `LoginKeys`) has a
//! queue, and a login needs a slot in it to be checked. For example, of 1,000 concurrent guesses
//! only the first few are checked. The others wait, and then meet the back-off.
//!
//! - A user name at an address starts with about as many slots as it has free failures left.
//! - Each success adds a slot, so that a fleet behind one address connects quickly.
//! - An address with too many failures is not refused, since a whole fleet may share it. Its logins
//!   get a low priority, and each failure keeps one of its slots for a while.

mod attempt;

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use access::RecentMap;
use access::backoff::{Backoff, BackoffPolicy, Key};
use access::failure_budget::FailureBudget;
use admission::{CONNECT_WAIT, Priority, Queue, Turn};
use cluster::{Clock, TenantKey};
use mqtt_codec::ReasonCode;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use crate::auth::Denial;
pub(super) use attempt::{Attempt, Progress};

/// Time in which the shared budget of an address or a user name regains one failure.
const BUDGET_REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// The keys that count the failures of a login.
#[derive(Clone, Debug)]
pub(super) struct LoginKeys {
    /// The exact credentials from this address. A device that repeats an outdated password is
    /// delayed by this key alone.
    pub(super) credentials: Option<Key>,
    /// Hash of the user name and the password alone.
    pub(super) guess: u64,
    /// The user name together with the address: the main back-off.
    login: Option<Key>,
    /// The address alone and the user name alone, with high limits, because honest clients share
    /// them.
    shared: SmallVec<Key, 2>,
}

impl LoginKeys {
    /// `user` is `None` for tokens: the user name sent with a token proves nothing, so only the
    /// address counts.
    pub(super) fn new(address: IpAddr, user: Option<&str>) -> Self {
        let by_name = user.filter(|name| !name.is_empty()).map(Key::user);
        Self {
            credentials: None,
            guess: 0,
            login: user.map(|name| Key::login(address, name)),
            shared: std::iter::once(Key::address(address)).chain(by_name).collect(),
        }
    }

    /// The key that identifies this client at its address: its user name or its token.
    fn own(&self) -> Option<&Key> {
        self.login.as_ref().or(self.credentials.as_ref())
    }
}

pub(super) struct LoginQueue {
    inner: Mutex<QueueState>,
    clock: Arc<dyn Clock>,
}

struct QueueState {
    /// Exponential back-off for `Key::Login` and `Key::Credentials`.
    backoff: Backoff,
    /// Failure budgets for `Key::Address` and `Key::User`.
    budget: FailureBudget,
    /// Concurrent logins allowed for an address or a user name before any succeeds.
    shared_concurrent_max: u32,
    /// The hashes of clients that have logged in before. They are exempt from the shared budgets.
    proven: RecentMap<u64, ()>,
    /// The guesses that were counted although their attempt did not finish.
    unfinished: RecentMap<u64, ()>,
    hasher: RandomState,
    queues: HashMap<Key, KeyQueue>,
}

impl QueueState {
    fn wait(&self, key: &Key, now: Duration) -> Duration {
        match key {
            Key::Login(..) | Key::Credentials(_) => self.backoff.wait(key, now),
            Key::User(_) => self.budget.wait(key, now),
            Key::Address(_) => Duration::ZERO,
        }
    }

    fn concurrent_max(&self, key: &Key, now: Duration) -> u32 {
        match key {
            Key::Login(..) | Key::Credentials(_) => self.backoff.parallel_attempts(key, now),
            // Limit the share of one address: if it tries many user names, it must not occupy all
            // hashing threads or service requests.
            Key::Address(_) => self.shared_concurrent_max,
            Key::User(_) => self
                .budget
                .parallel_attempts(key, now)
                .min(self.shared_concurrent_max),
        }
    }

    /// The keys whose queues a login has to pass.
    fn queue_keys(&self, keys: &LoginKeys) -> Vec<Key> {
        let is_proven = keys
            .own()
            .is_some_and(|key| self.proven.get(&self.hasher.hash_one(key)).is_some());
        if is_proven {
            return keys.login.iter().cloned().collect();
        }
        keys.login.iter().chain(keys.shared.iter()).cloned().collect()
    }
}

/// Queue of one key: logins being checked, and logins waiting for that. It exists only while it has
/// entries. There are never more entries than connections that have not finished CONNECT, and none
/// waits longer than `limits.connect_timeout`.
struct KeyQueue {
    count: usize,
    slots: Queue<TenantKey>,
    /// Successes since the last failure.
    successes: u32,
}

/// An entry in the queue of a key. On drop, its slot goes to the next one.
struct QueueSlot {
    login_queue: Arc<LoginQueue>,
    key: Key,
    /// The right to be checked, or `None` while the entry is waiting.
    turn: Option<Turn<TenantKey>>,
}

/// Locked access to the counts of failures.
struct LockedFailures<'a> {
    inner: MutexGuard<'a, QueueState>,
    now: Duration,
}

impl LoginQueue {
    /// `failures_max` is the shared budget of each address and each user name.
    pub(super) fn new(policy: BackoffPolicy, failures_max: u32, clock: Arc<dyn Clock>) -> Self {
        Self {
            inner: Mutex::new(QueueState {
                shared_concurrent_max: policy.free_failures.saturating_add(1),
                backoff: Backoff::new(policy),
                budget: FailureBudget::new(failures_max, BUDGET_REFILL_INTERVAL, policy.keys_max),
                proven: RecentMap::new(2 * policy.keys_max),
                unfinished: RecentMap::new(policy.keys_max),
                hasher: RandomState::new(),
                queues: HashMap::new(),
            }),
            clock,
        }
    }

    fn lock_failures(&self) -> LockedFailures<'_> {
        LockedFailures {
            inner: self.inner.lock(),
            now: Duration::from_millis(self.clock.now_ms()),
        }
    }

    /// Checks that no back-off applies to a login.
    pub(super) fn check(&self, keys: &LoginKeys) -> Result<(), Denial> {
        self.lock_failures().check(keys)
    }

    /// Whether no login is being checked or waiting.
    #[cfg(test)]
    pub(super) fn are_idle(&self) -> bool {
        self.inner.lock().queues.is_empty()
    }

    async fn wait_for_slot(
        self: &Arc<Self>,
        key: Key,
        tenant: TenantKey,
        priority: Priority,
    ) -> Result<QueueSlot, Denial> {
        let slots = {
            let LockedFailures { mut inner, now } = self.lock_failures();
            let concurrent_max = inner.concurrent_max(&key, now);
            let queue = inner.queues.entry(key.clone()).or_insert_with(|| KeyQueue {
                count: 0,
                slots: Queue::new(concurrent_max as usize, usize::MAX, CONNECT_WAIT),
                successes: 0,
            });
            queue.count += 1;
            queue.slots.clone()
        };
        let mut slot = QueueSlot {
            login_queue: Arc::clone(self),
            key,
            turn: None,
        };
        let turn = slots.turn(tenant, priority).await;
        slot.turn = Some(turn.map_err(|_| Denial::new(ReasonCode::ServerBusy))?);
        Ok(slot)
    }
}

impl LockedFailures<'_> {
    fn check(&self, keys: &LoginKeys) -> Result<(), Denial> {
        let queues = self.inner.queue_keys(keys);
        let mut all = keys.credentials.iter().chain(&queues);
        if all.any(|key| !self.inner.wait(key, self.now).is_zero()) {
            return Err(Denial::backed_off(self.is_repeated(keys)));
        }
        Ok(())
    }

    /// Whether these very credentials have failed before.
    fn is_repeated(&self, keys: &LoginKeys) -> bool {
        let has_failed = |key| self.inner.backoff.has_failed(key, self.now);
        keys.credentials.as_ref().is_some_and(has_failed)
    }

    /// Whether the key is an address that has used up its budget.
    fn is_suspect(&self, key: &Key) -> bool {
        matches!(key, Key::Address(_)) && !self.inner.budget.wait(key, self.now).is_zero()
    }

    /// Counts a login that ended before its password was hashed as a guess at its user. The
    /// password may be right, so the failure does not count for these credentials or their address.
    fn unfinished(&mut self, keys: &LoginKeys) {
        if self.inner.unfinished.get(&keys.guess).is_some() {
            return;
        }
        self.inner.unfinished.insert(keys.guess, ());
        let mut keys = keys.clone();
        keys.credentials = None;
        keys.shared.retain(|key| !matches!(key, Key::Address(_)));
        self.failed(keys);
    }

    fn failed(&mut self, keys: LoginKeys) {
        let is_repeated = self.is_repeated(&keys);
        let LoginKeys {
            credentials,
            login,
            shared,
            guess,
        } = keys;
        for key in login.iter().chain(&shared) {
            if let Some(queue) = self.inner.queues.get_mut(key) {
                queue.successes = 0;
            }
        }
        let guess = credentials
            .as_ref()
            .map(|_| Key::Credentials(self.inner.hasher.hash_one((&login, guess))));
        let backoff = &mut self.inner.backoff;
        if let Some(credentials) = credentials {
            backoff.failed(credentials, self.now);
        }
        if is_repeated {
            // A repeated password is not a new guess, so only the device that repeats it is
            // delayed.
            return;
        }
        // A service may deny many client ids of a fleet that shares one password. That is one guess.
        if let Some(login) = login
            && !guess
                .as_ref()
                .is_some_and(|guess| backoff.has_failed(guess, self.now))
        {
            for key in guess.into_iter().chain([login]) {
                backoff.failed(key, self.now);
            }
        }
        for key in shared {
            self.inner.budget.failed(key, self.now);
        }
    }

    /// Resets the client's own back-off. The shared budgets stay, so that an attacker with a valid
    /// account cannot reset them.
    fn succeeded(&mut self, keys: &LoginKeys) {
        for key in keys.login.iter().chain(&keys.shared) {
            if let Some(queue) = self.inner.queues.get_mut(key) {
                queue.successes = queue.successes.saturating_add(1);
            }
        }
        for key in keys.login.iter().chain(&keys.credentials) {
            self.inner.backoff.succeeded(key);
        }
        if let Some(own) = keys.own() {
            let hash = self.inner.hasher.hash_one(own);
            self.inner.proven.insert(hash, ());
        }
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        let LockedFailures { mut inner, now } = self.login_queue.lock_failures();
        let concurrent_max = inner.concurrent_max(&self.key, now);
        let Some(queue) = inner.queues.get_mut(&self.key) else {
            return;
        };
        queue.count -= 1;
        queue
            .slots
            .set_slots(concurrent_max.saturating_add(queue.successes) as usize);
        self.turn = None;
        if queue.count == 0 {
            inner.queues.remove(&self.key);
        }
    }
}
