//! Password verification on separate threads. It takes tens of milliseconds by design, so it must
//! not run on threads that serve connections, and its concurrency is limited.

use std::sync::Arc;

use access::password::{ArgonCost, PasswordFile, PasswordHash, VerifiedPasswords};
use admission::{CONNECT_WAIT, Priority, Queue, Turn, TurnedAway};
use cluster::TenantKey;
use parking_lot::Mutex;

use super::login_queue::{Attempt, Progress};
use crate::auth::Secret;
use crate::limits::capacity::Capacity;

pub(super) struct Hashing {
    pub(super) threads: Queue<TenantKey>,
    verified: Mutex<VerifiedPasswords>,
}

impl Hashing {
    pub(super) fn new(capacity: &Capacity) -> Self {
        let verified = VerifiedPasswords::new(rand::random(), capacity.verified_passwords);
        Self {
            threads: Queue::new(capacity.hashing_threads, capacity.hashing_waiting, CONNECT_WAIT),
            verified: Mutex::new(verified),
        }
    }

    /// Verifies a password. A password that was correct before is accepted from a cache. Every
    /// wrong one is hashed, so that the response time does not reveal whether the user exists.
    pub(super) async fn verify(
        self: &Arc<Self>,
        file: &PasswordFile,
        user: &str,
        password: &Secret,
        attempt: &Arc<Attempt>,
    ) -> Result<bool, TurnedAway> {
        let revision = file.revision(user).unwrap_or_default();
        if self.verified.lock().matches(user, revision, &password.0) {
            return Ok(true);
        }
        attempt.set(Progress::Hashing);
        let turn = self.threads.turn(attempt.tenant, attempt.priority).await?;
        let check = file.check(user);
        let hashing = Arc::clone(self);
        let attempt = Arc::clone(attempt);
        let user = user.to_owned();
        let password = password.clone();
        let verify = move || {
            let is_correct = panics::contained(|| check.run(&password.0));
            if is_correct {
                hashing.verified.lock().insert(&user, revision, &password.0);
            } else {
                attempt.set(Progress::Failed);
            }
            is_correct
        };
        run(turn, verify).await
    }

    /// Hashes a password with argon2id, when no login waits.
    pub(super) async fn hash(&self, password: Secret) -> Result<PasswordHash, TurnedAway> {
        let hash = move || PasswordHash::argon2id(&password.0, rand::random(), ArgonCost::default());
        run(self.threads.turn(TenantKey::NONE, Priority::Last).await?, hash).await
    }
}

/// Completes work on another thread, even if the caller stops waiting.
async fn run<T: Send + 'static>(
    turn: Turn<TenantKey>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, TurnedAway> {
    let done = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    done.await.map_err(|_| TurnedAway)
}
