//! One login attempt under the limits against password guessing.
//!
//! Failures are counted by key: the address, the user name, and both together. Each key has a queue
//! with a few slots, and an attempt holds its slots while it is checked. An address is over budget,
//! or suspect, if it has had too many failures.

use std::sync::Arc;
use std::time::Duration;

use access::backoff::Key;
use admission::Priority;
use cluster::TenantKey;
use futures_util::FutureExt;
use parking_lot::Mutex;

use super::{LoginKeys, LoginQueue, QueueSlot};
use crate::auth::Denial;

/// Time for which a failure keeps its slot, if its address is over budget. The default of eleven
/// slots then allows 55 failures a second.
const FAILURE_HOLD: Duration = Duration::from_millis(200);

/// A login that is being checked. Dropping it counts a failure, if any, and then frees its slots. A
/// running hash or HTTP request keeps the attempt alive, so closing the socket evades no limit.
pub(in crate::auth::gate) struct Attempt {
    login_queue: Arc<LoginQueue>,
    keys: LoginKeys,
    slots: Vec<QueueSlot>,
    /// The priority for a password hash or the login service.
    pub(in crate::auth::gate) priority: Priority,
    pub(in crate::auth::gate) tenant: TenantKey,
    progress: Mutex<Progress>,
}

/// The state of an attempt, which decides how it is counted when it is dropped.
#[derive(Clone, Copy)]
pub(in crate::auth::gate) enum Progress {
    /// Nothing has failed, so nothing is counted.
    Open,
    /// The password waits for a hash. A cached correct password would not wait, so the delay tells
    /// the client something. This counts as a guess at the user, once for each password.
    Hashing,
    Failed,
}

impl Attempt {
    pub(in crate::auth::gate) fn new(login_queue: &Arc<LoginQueue>, keys: LoginKeys) -> Self {
        Self {
            login_queue: Arc::clone(login_queue),
            keys,
            slots: Vec::new(),
            priority: Priority::New,
            tenant: TenantKey::NONE,
            progress: Mutex::new(Progress::Open),
        }
    }

    /// Waits for a slot in each queue of the login.
    pub(in crate::auth::gate) async fn wait_for_slots(&mut self) -> Result<(), Denial> {
        let queues = self.begin()?;
        self.pass(queues).await
    }

    /// Takes the slots without waiting, for a cheap check such as SCRAM. The queue of the address
    /// is skipped unless the address is over budget.
    pub(in crate::auth::gate) fn take_slots(&mut self) -> Result<(), Denial> {
        let mut queues = self.begin()?;
        if self.priority == Priority::New {
            queues.retain(|key| !matches!(key, Key::Address(_)));
        }
        self.pass(queues)
            .now_or_never()
            .unwrap_or_else(|| Err(Denial::backed_off(false)))
    }

    /// Sets the priority, and returns the keys of the login's queues.
    fn begin(&mut self) -> Result<Vec<Key>, Denial> {
        let failures = self.login_queue.lock_failures();
        failures.check(&self.keys)?;
        let queues = failures.inner.queue_keys(&self.keys);
        if failures.is_repeated(&self.keys) {
            self.priority = Priority::Last;
        } else if queues.iter().any(|key| failures.is_suspect(key)) {
            self.priority = Priority::Suspect;
        }
        Ok(queues)
    }

    async fn pass(&mut self, queues: Vec<Key>) -> Result<(), Denial> {
        for key in queues {
            let slot = self
                .login_queue
                .wait_for_slot(key, self.tenant, self.priority)
                .await?;
            self.slots.push(slot);
        }
        // Logins checked in the meantime may have failed.
        self.login_queue.check(&self.keys)
    }

    pub(in crate::auth::gate) fn set(&self, progress: Progress) {
        *self.progress.lock() = progress;
    }

    pub(in crate::auth::gate) fn succeed(&self) {
        self.login_queue.lock_failures().succeeded(&self.keys);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let held = match self.progress.get_mut() {
            Progress::Open => return,
            Progress::Hashing => {
                self.login_queue.lock_failures().unfinished(&self.keys);
                self.slots
                    .iter()
                    .position(|slot| matches!(slot.key, Key::Address(_)))
            }
            Progress::Failed => {
                let mut failures = self.login_queue.lock_failures();
                failures.failed(self.keys.clone());
                self.slots.iter().position(|slot| failures.is_suspect(&slot.key))
            }
        };
        if let Some(index) = held
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let slot = self.slots.swap_remove(index);
            runtime.spawn(async move {
                tokio::time::sleep(FAILURE_HOLD).await;
                drop(slot);
            });
        }
    }
}
