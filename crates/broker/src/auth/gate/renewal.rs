//! Upgrades outdated password hashes to argon2id in the password file when their users log in.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use access::password::{HashUpgrade, PasswordFile, PasswordHash, with_renewals};
use foldhash::HashMap;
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
    /// Hash of the user's entry in the password file.
    mark: u64,
    file: Arc<PasswordFile>,
}

/// A new hash that is ready to be written.
struct Hashed {
    renewal: HashUpgrade,
    /// Hashes of the user's entry before and after the change.
    mark: u64,
    mark_after: Option<u64>,
}

pub(super) struct Renewals {
    path: PathBuf,
    requests: mpsc::Sender<Request>,
    /// Receiver of `requests`, until `run` takes it.
    waiting: Mutex<Option<mpsc::Receiver<Request>>>,
    /// Hash of each entry with an outdated password hash, with the hash of the entry that replaced
    /// it; `None` if it has not been replaced yet.
    marks: Arc<Mutex<HashMap<u64, Option<u64>>>>,
    is_reported: AtomicBool,
}

impl Renewals {
    pub(super) fn new(path: PathBuf) -> Self {
        let (requests, waiting) = mpsc::channel(WAITING_MAX);
        Self {
            path,
            requests,
            waiting: Mutex::new(Some(waiting)),
            marks: Arc::default(),
            is_reported: AtomicBool::new(false),
        }
    }

    /// Requests a new hash for a user who has just logged in, if the current one is outdated. Each
    /// hash is requested only once.
    pub(super) fn note(&self, file: &Arc<PasswordFile>, user: &str, password: &Secret) {
        let (Some(old), Some(mark)) = (file.outdated_hash(user), file.revision(user)) else {
            return;
        };
        let mut marks = self.marks.lock();
        if marks.contains_key(&mark) {
            return;
        }
        let request = Request {
            user: user.to_owned(),
            old: old.clone(),
            password: password.clone(),
            mark,
            file: Arc::clone(file),
        };
        if self.requests.try_send(request).is_ok() {
            marks.insert(mark, None);
        }
    }

    /// Hash of the entry that replaced the one with this hash. User and password are the same.
    pub(super) fn mark_after(&self, mark: u64) -> Option<u64> {
        self.marks.lock().get(&mark).copied().flatten()
    }

    /// Forgets hashes that were not replaced, so that the next login tries again.
    pub(super) fn forget_failed(&self) {
        self.marks.lock().retain(|_, after| after.is_some());
        self.is_reported.store(false, Ordering::Relaxed);
    }

    #[cfg(test)]
    pub(super) fn has_failed(&self) -> bool {
        self.is_reported.load(Ordering::Relaxed)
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
                    batch.push(Hashed {
                        mark: request.mark,
                        mark_after: request.file.revision_with(&request.user, &new),
                        renewal: HashUpgrade {
                            user: request.user,
                            old: request.old,
                            new,
                        },
                    });
                } else {
                    // The threads are busy. The user's next login asks again.
                    self.marks.lock().remove(&request.mark);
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
    async fn write(&self, batch: Arc<[Hashed]>) {
        loop {
            let path = self.path.clone();
            let batch = Arc::clone(&batch);
            let marks = Arc::clone(&self.marks);
            let edit = move || edited_file::edit(&path, |text| renewed(text, &batch, &marks));
            match run_blocking(edit).await {
                Ok(()) => return,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => tokio::time::sleep(PAUSE).await,
                Err(error) => return self.report_failure(&error),
            }
        }
    }

    /// Logs a failure, once until the next reload.
    fn report_failure(&self, error: &io::Error) {
        if !self.is_reported.swap(true, Ordering::Relaxed) {
            info!(
                path = %self.path.display(),
                %error,
                "cannot replace the password file: outdated password hashes are kept"
            );
        }
    }
}

/// The text with new hashes, or `None` if it has none of the old ones any more. Records the
/// replaced entries before the new text can be read, so that clients admitted by an old hash stay
/// connected.
fn renewed(text: &str, batch: &[Hashed], marks: &Mutex<HashMap<u64, Option<u64>>>) -> Option<String> {
    let renewals: Vec<HashUpgrade> = batch.iter().map(|hashed| hashed.renewal.clone()).collect();
    let (text, found) = with_renewals(text, &renewals);
    if found.is_empty() {
        return None;
    }
    let mut marks = marks.lock();
    for hashed in batch {
        if found.iter().any(|renewal| renewal.user == hashed.renewal.user) {
            marks.insert(hashed.mark, hashed.mark_after);
        }
    }
    info!(target: "audit", event = "password hashes renewed", users = found.len());
    Some(text)
}

async fn run_blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(io::Error::other(error)))
}
