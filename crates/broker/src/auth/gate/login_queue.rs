//! Back-off after failed logins, and a queue for concurrent ones. For each user name at an address,
//! the number of logins checked at the same time is limited to the number of failures that are
//! still free; further logins wait. Concurrent guesses therefore count like sequential ones. Each
//! success allows one more concurrent login, so that a fleet behind one address connects quickly.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use access::backoff::{Backoff, BackoffPolicy, Key};
use access::failure_budget::FailureBudget;
use access::known_logins::KnownLogins;
use cluster::Clock;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Time in which the shared budget of an address or a user name regains one failure.
const BUDGET_REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// The login was refused because of recent failures.
pub(super) struct TooSoon;

/// The keys that count the failures of a login.
#[derive(Clone, Debug)]
pub(super) struct LoginKeys {
    /// The exact credentials from this address. A device that repeats an outdated password is
    /// delayed by this key alone.
    pub(super) credentials: Option<Key>,
    /// The user name together with the address: the main back-off.
    login: Option<Key>,
    /// The address alone and the user name alone, with high limits, because honest clients share
    /// them.
    shared: SmallVec<[Key; 2]>,
}

impl LoginKeys {
    /// `user` is `None` for tokens: the user name sent with a token proves nothing, so only the
    /// address counts.
    pub(super) fn new(address: IpAddr, user: Option<&str>) -> Self {
        let by_name = user.filter(|name| !name.is_empty()).map(Key::user);
        Self {
            credentials: None,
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
    /// Clients that have logged in before are exempt from the shared budgets.
    proven: KnownLogins,
    queues: HashMap<Key, KeyQueue>,
}

impl QueueState {
    fn wait(&self, key: &Key, now: Duration) -> Duration {
        match key {
            Key::Login(..) | Key::Credentials(_) => self.backoff.wait(key, now),
            Key::Address(_) | Key::User(_) => self.budget.wait(key, now),
        }
    }

    fn concurrent_max(&self, key: &Key, now: Duration) -> u32 {
        match key {
            Key::Login(..) | Key::Credentials(_) => self.backoff.parallel_attempts(key, now),
            // Limit the share of one address: if it tries many user names, it must not occupy all
            // hashing threads or service requests.
            Key::Address(_) | Key::User(_) => self
                .budget
                .parallel_attempts(key, now)
                .min(self.shared_concurrent_max),
        }
    }

    /// The keys whose queues a login has to pass.
    fn queue_keys(&self, keys: &LoginKeys) -> Vec<Key> {
        let is_proven = keys.own().is_some_and(|key| self.proven.has(key));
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
    permits: Arc<Semaphore>,
    /// Number of slots, free or in use.
    permits_total: u32,
    /// Successes since the last failure.
    proven: u32,
}

/// An entry in the queue of a key. On drop, its slot goes to the next one.
pub(super) struct QueueSlot<'a> {
    login_queue: &'a LoginQueue,
    key: Key,
    /// `None` while the entry is waiting.
    permit: Option<OwnedSemaphorePermit>,
}

/// Locked access to the counts of failures, for checks that need no waiting.
pub(super) struct LockedFailures<'a> {
    inner: MutexGuard<'a, QueueState>,
    now: Duration,
}

impl LoginQueue {
    /// `failures_max` is the shared budget of each address and each user name.
    pub(super) fn new(patience: BackoffPolicy, failures_max: u32, clock: Arc<dyn Clock>) -> Self {
        Self {
            inner: Mutex::new(QueueState {
                shared_concurrent_max: patience.free_failures.saturating_add(1),
                backoff: Backoff::new(patience),
                budget: FailureBudget::new(failures_max, BUDGET_REFILL_INTERVAL, patience.keys_max),
                proven: KnownLogins::new(patience.keys_max),
                queues: HashMap::new(),
            }),
            clock,
        }
    }

    /// Locks the counts of failures.
    pub(super) fn lock_failures(&self) -> LockedFailures<'_> {
        LockedFailures {
            inner: self.inner.lock(),
            now: Duration::from_millis(self.clock.now_ms()),
        }
    }

    /// Waits for a slot in each queue. Call `failed` or `succeeded` before dropping the slots.
    pub(super) async fn wait_for_slots(&self, keys: &LoginKeys) -> Result<Vec<QueueSlot<'_>>, TooSoon> {
        let queues = {
            let failures = self.lock_failures();
            failures.check(keys)?;
            failures.inner.queue_keys(keys)
        };
        let mut slots = Vec::with_capacity(queues.len());
        for key in &queues {
            slots.push(self.wait_for_slot(key).await?);
        }
        // Logins checked in the meantime may have failed.
        let checked = self.lock_failures().check(keys);
        checked.map(|()| slots)
    }

    /// Whether no login is being checked or waiting.
    #[cfg(test)]
    pub(super) fn are_idle(&self) -> bool {
        self.inner.lock().queues.is_empty()
    }

    async fn wait_for_slot(&self, key: &Key) -> Result<QueueSlot<'_>, TooSoon> {
        let (mut slot, permits) = {
            let mut failures = self.lock_failures();
            failures.may_try(key)?;
            let concurrent_max = failures.inner.concurrent_max(key, failures.now);
            let queue = failures
                .inner
                .queues
                .entry(key.clone())
                .or_insert_with(|| KeyQueue::new(concurrent_max));
            queue.count += 1;
            let permits = Arc::clone(&queue.permits);
            let slot = QueueSlot {
                login_queue: self,
                key: key.clone(),
                permit: None,
            };
            (slot, permits)
        };
        slot.permit = permits.acquire_owned().await.ok();
        Ok(slot)
    }
}

impl LockedFailures<'_> {
    /// Checks whether the login is allowed now.
    pub(super) fn check(&self, keys: &LoginKeys) -> Result<(), TooSoon> {
        let queues = self.inner.queue_keys(keys);
        keys.credentials
            .iter()
            .chain(&queues)
            .try_for_each(|key| self.may_try(key))
    }

    fn may_try(&self, key: &Key) -> Result<(), TooSoon> {
        if self.inner.wait(key, self.now).is_zero() {
            Ok(())
        } else {
            Err(TooSoon)
        }
    }

    /// Counts a failed login.
    pub(super) fn failed(&mut self, keys: LoginKeys) {
        let LoginKeys {
            credentials,
            login,
            shared,
        } = keys;
        for key in login.iter().chain(&shared) {
            if let Some(queue) = self.inner.queues.get_mut(key) {
                queue.proven = 0;
            }
        }
        let backoff = &mut self.inner.backoff;
        let is_repeated = credentials
            .as_ref()
            .is_some_and(|credentials| backoff.has_failed(credentials, self.now));
        if let Some(credentials) = credentials {
            backoff.failed(credentials, self.now);
        }
        if is_repeated {
            // A repeated password is not a new guess, so only the device that repeats it is
            // delayed.
            return;
        }
        if let Some(login) = login {
            backoff.failed(login, self.now);
        }
        for key in shared {
            self.inner.budget.failed(key, self.now);
        }
    }

    /// Resets the client's own back-off. The shared budgets stay, so that an attacker with a valid
    /// account cannot reset them.
    pub(super) fn succeeded(&mut self, keys: &LoginKeys) {
        for key in keys.login.iter().chain(&keys.shared) {
            if let Some(queue) = self.inner.queues.get_mut(key) {
                queue.proven = queue.proven.saturating_add(1);
            }
        }
        if let Some(own) = keys.own() {
            self.inner.backoff.succeeded(own);
            self.inner.proven.note(own);
        }
    }
}

impl KeyQueue {
    fn new(permits: u32) -> Self {
        Self {
            count: 0,
            permits: Arc::new(Semaphore::new(permits as usize)),
            permits_total: permits,
            proven: 0,
        }
    }

    /// Releases a slot, and adjusts the number of slots to the current limit.
    fn release(&mut self, permit: Option<OwnedSemaphorePermit>, concurrent_max: u32) {
        let wanted = concurrent_max.saturating_add(self.proven);
        if let Some(permit) = permit
            && self.permits_total > wanted
        {
            permit.forget();
            self.permits_total -= 1;
        }
        let more = wanted.saturating_sub(self.permits_total);
        self.permits.add_permits(more as usize);
        self.permits_total += more;
    }
}

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        let LockedFailures { mut inner, now } = self.login_queue.lock_failures();
        let concurrent_max = inner.concurrent_max(&self.key, now);
        let Some(queue) = inner.queues.get_mut(&self.key) else {
            return;
        };
        queue.count -= 1;
        queue.release(self.permit.take(), concurrent_max);
        if queue.count == 0 {
            inner.queues.remove(&self.key);
        }
    }
}
