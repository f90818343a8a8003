//! Upgrades outdated password hashes to argon2id in the password file when their users log in.
//!
//! Only a login reveals the password, so it queues the upgrade. A background task hashes the
//! passwords, and rewrites the file in batches.
//!
//! A revision is a fingerprint of a user's entry in the file. Clients are disconnected when their
//! revision changes. An upgrade must not do that, so it records which revision replaces which.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use access::password::{HashUpgrade, PasswordFile, PasswordHash, with_upgrades};
use hash_maps::HashMap;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tracing::info;

use super::hashing::Hashing;
use crate::auth::Secret;
use crate::auth::edited_file;

/// Maximum number of users waiting for a new hash. Further ones are upgraded at a later login.
const WAITING_MAX: usize = 10_000;
/// Maximum number of hashes written at once.
const BATCH_MAX: usize = 1_000;
/// Minimum interval between two changes of the file, since each one triggers a reload.
const PAUSE: Duration = Duration::from_secs(1);

/// A user who logged in with an outdated hash.
struct Request {
    user: String,
    old: PasswordHash,
    password: Secret,
    revision: u64,
    file: Arc<PasswordFile>,
}

/// A new hash that is ready to be written.
struct ReadyUpgrade {
    upgrade: HashUpgrade,
    revision: u64,
    revision_after: Option<u64>,
}

pub(super) struct HashUpgrades {
    path: PathBuf,
    requests: mpsc::Sender<Request>,
    /// Receiver of `requests`, until `run` takes it.
    waiting: Mutex<Option<mpsc::Receiver<Request>>>,
    /// Maps the revision of each outdated entry to its successor, or to `None` until it is
    /// replaced.
    successors: Arc<Mutex<HashMap<u64, Option<u64>>>>,
    is_failure_logged: AtomicBool,
}

impl HashUpgrades {
    pub(super) fn new(path: PathBuf) -> Self {
        let (requests, waiting) = mpsc::channel(WAITING_MAX);
        Self {
            path,
            requests,
            waiting: Mutex::new(Some(waiting)),
            successors: Arc::default(),
            is_failure_logged: AtomicBool::new(false),
        }
    }

    /// Requests a new hash for a user who has just logged in, if the current one is outdated. Each
    /// hash is requested only once.
    pub(super) fn request(&self, file: &Arc<PasswordFile>, user: &str, password: &Secret) {
        let (Some(old), Some(revision)) = (file.outdated_hash(user), file.revision(user)) else {
            return;
        };
        let mut successors = self.successors.lock();
        if successors.contains_key(&revision) {
            return;
        }
        let request = Request {
            user: user.to_owned(),
            old: old.clone(),
            password: password.clone(),
            revision,
            file: Arc::clone(file),
        };
        if self.requests.try_send(request).is_ok() {
            successors.insert(revision, None);
        }
    }

    /// Returns the revision that an upgrade has put in place of this one.
    pub(super) fn revision_after(&self, revision: u64) -> Option<u64> {
        self.successors.lock().get(&revision).copied().flatten()
    }

    /// Forgets hashes that were not replaced, so that the next login tries again.
    pub(super) fn forget_failed(&self) {
        self.successors.lock().retain(|_, after| after.is_some());
        self.is_failure_logged.store(false, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(super) fn has_failed(&self) -> bool {
        self.is_failure_logged.load(Ordering::Relaxed)
    }

    /// Creates and writes new hashes until the node stops.
    pub(super) async fn run(&self, hashing: &Hashing) {
        let Some(mut waiting) = self.waiting.lock().take() else {
            return;
        };
        while let Some(first) = waiting.recv().await {
            let path = self.path.clone();
            if let Err(error) = run_blocking(move || edited_file::check_writable(&path)).await {
                self.report_failure(&error);
                continue;
            }
            let mut batch = Vec::new();
            let mut next = Some(first);
            while let Some(request) = next {
                if let Ok(new) = hashing.hash(request.password).await {
                    batch.push(ReadyUpgrade {
                        revision: request.revision,
                        revision_after: request.file.revision_with(&request.user, &new),
                        upgrade: HashUpgrade {
                            user: request.user,
                            old: request.old,
                            new,
                        },
                    });
                } else {
                    // The threads are busy. The user's next login asks again.
                    self.successors.lock().remove(&request.revision);
                }
                if batch.len() >= BATCH_MAX {
                    break;
                }
                next = waiting.try_recv().ok();
            }
            self.write(batch.into()).await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Writes new hashes to the file, and waits while somebody else changes it.
    async fn write(&self, batch: Arc<[ReadyUpgrade]>) {
        loop {
            let path = self.path.clone();
            let batch = Arc::clone(&batch);
            let successors = Arc::clone(&self.successors);
            let edit = move || edited_file::edit(&path, |text| upgraded_text(text, &batch, &successors));
            match run_blocking(edit).await {
                Ok(()) => return,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => tokio::time::sleep(PAUSE).await,
                Err(error) => return self.report_failure(&error),
            }
        }
    }

    /// Logs a failure, once until the next reload.
    fn report_failure(&self, error: &io::Error) {
        if !self.is_failure_logged.swap(true, Ordering::Relaxed) {
            info!(
                path = %self.path.display(),
                %error,
                "cannot replace the password file: outdated password hashes are kept"
            );
        }
    }
}

/// The text with new hashes, or `None` if it has none of the old ones any more. Records the
/// replaced entries before the new text can be read, so that clients accepted by an old hash stay
/// connected.
fn upgraded_text(
    text: &str,
    batch: &[ReadyUpgrade],
    successors: &Mutex<HashMap<u64, Option<u64>>>,
) -> Option<String> {
    let upgrades: Vec<HashUpgrade> = batch.iter().map(|ready| ready.upgrade.clone()).collect();
    let (text, found) = with_upgrades(text, &upgrades);
    if found.is_empty() {
        return None;
    }
    let mut successors = successors.lock();
    for ready in batch {
        if found.iter().any(|upgrade| upgrade.user == ready.upgrade.user) {
            successors.insert(ready.revision, ready.revision_after);
        }
    }
    info!(target: "audit", event = "password hashes renewed", users = found.len());
    Some(text)
}

async fn run_blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error)))
}
