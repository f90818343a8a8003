//! Password verification on separate threads. It takes tens of milliseconds by design, so it must
//! not run on threads that serve connections, and its concurrency is limited.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use access::password::{ArgonCost, PasswordCheck, PasswordHash};
use tokio::sync::Semaphore;

use crate::auth::Secret;

/// Too many logins are waiting, or the node is stopping.
pub(super) struct Busy;

pub(super) struct Hashing {
    threads: Arc<Semaphore>,
    waiting: AtomicU32,
    waiting_max: u32,
}

/// A place in the queue; released on drop, however the wait ends.
struct WaitingPlace<'a>(&'a AtomicU32);

impl Drop for WaitingPlace<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Hashing {
    pub(super) fn new(threads: u16, waiting_max: u32) -> Self {
        Self {
            threads: Arc::new(Semaphore::new(usize::from(threads))),
            waiting: AtomicU32::new(0),
            waiting_max,
        }
    }

    /// Occupies all threads until the permit is dropped.
    #[cfg(test)]
    pub(super) async fn hold(&self) -> tokio::sync::OwnedSemaphorePermit {
        let all = self.threads.available_permits() as u32;
        Arc::clone(&self.threads)
            .acquire_many_owned(all)
            .await
            .expect("the semaphore is never closed")
    }

    /// Verifies a password. If the caller stops waiting, as after `limits.connect_timeout`, a
    /// verification that has started is still completed.
    pub(super) async fn run(&self, check: PasswordCheck, password: Secret) -> Result<bool, Busy> {
        let place = WaitingPlace(&self.waiting);
        if self.waiting.fetch_add(1, Ordering::Relaxed) >= self.waiting_max {
            return Err(Busy);
        }
        let permit = Arc::clone(&self.threads)
            .acquire_owned()
            .await
            .map_err(|_| Busy)?;
        drop(place);
        let verified = tokio::task::spawn_blocking(move || {
            let is_correct = panics::contained(|| check.run(&password.0));
            drop(permit);
            is_correct
        });
        verified.await.map_err(|_| Busy)
    }

    /// Hashes a password with argon2id, in the same queue as verifications.
    pub(super) async fn hash(&self, password: Secret) -> Result<PasswordHash, Busy> {
        let permit = Arc::clone(&self.threads)
            .acquire_owned()
            .await
            .map_err(|_| Busy)?;
        let hashed = tokio::task::spawn_blocking(move || {
            let hash = PasswordHash::argon2id(&password.0, rand::random(), ArgonCost::default());
            drop(permit);
            hash
        });
        hashed.await.map_err(|_| Busy)
    }
}
