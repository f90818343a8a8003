//! Distinguishes damage from an incomplete write at the end of the newest file. The engine removes
//! the unreadable end in both cases. Each write records which earlier write was already durable. If
//! the log ends before that one, durable data was lost. A file that is cut short loses these records
//! too, so the number is also kept in a file of its own.

use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use raft_engine::LogBatch;

use super::{LogEngine, NODE};
use crate::StorageError;
use crate::files::{Mount, failed};

/// The key of the last write's record in the engine.
const WRITTEN: &[u8] = b"w";
/// The length of the random prefix of these records. Clients' messages are in the same files, and
/// clients do not know the prefix.
const NONCE_BYTES: usize = 16;
const NONCE_FILE: &str = "NONCE";
/// The file that keeps the description of found damage. The engine has removed the damaged part by
/// then, so later starts would not find it.
const DAMAGED_FILE: &str = "DAMAGED";
/// The file with the number of a durable write, and its inverse.
const SYNCED_FILE: &str = "SYNCED";

/// The number of a durable write, kept outside the files that it guards.
pub(super) struct SyncedFile {
    mount: Mount,
    path: PathBuf,
    recorded: Mutex<u64>,
}

impl SyncedFile {
    pub(super) fn open(mount: &Mount, directory: &Path) -> Self {
        let path = directory.join(SYNCED_FILE);
        // The file is missing until the first checkpoint or stop.
        let recorded = mount.read(&path).map_or(Some(0), |bytes| checked_number(&bytes));
        if recorded.is_none() {
            tracing::warn!(path = %path.display(), "the file is damaged: it is written again at the next checkpoint");
        }
        Self {
            mount: mount.clone(),
            path,
            recorded: Mutex::new(recorded.unwrap_or(0)),
        }
    }

    /// Records a durable write. After a failure, the number that the file has is still true.
    pub(super) fn record(&self, synced: u64) {
        let mut recorded = self.recorded.lock();
        if synced <= *recorded {
            return;
        }
        let bytes = [synced.to_be_bytes(), (!synced).to_be_bytes()];
        match self.mount.replace(&self.path, bytes.as_flattened()) {
            Ok(()) => *recorded = synced,
            Err(error) => tracing::warn!(%error, "recording the end of the Raft log failed"),
        }
    }
}

/// The numbers of the last write and of the last durable one.
#[derive(Debug)]
pub(super) struct Watermark {
    nonce: [u8; NONCE_BYTES],
    /// The number of the last write.
    written: u64,
    /// The number of the last write that is certainly durable.
    synced: u64,
    /// The newest file as it was before the engine opened it, until it is checked.
    newest: Option<(PathBuf, Vec<u8>)>,
}

impl Watermark {
    /// Reads the records in the newest file. To be called before the engine opens it.
    pub(super) fn open(mount: &Mount, directory: &Path, file: &SyncedFile) -> Result<Self, StorageError> {
        if let Ok(detail) = mount.read(&directory.join(DAMAGED_FILE)) {
            let detail = String::from_utf8_lossy(&detail).into_owned();
            return Err(StorageError::damaged_log(directory, detail));
        }
        let nonce = open_nonce(mount, directory)?;
        let read = |path: PathBuf| {
            mount
                .read(&path)
                .map_err(failed(&path))
                .map(|bytes| (path, bytes))
        };
        let newest = newest_file(mount, directory)?.map(read).transpose()?;
        let synced = newest
            .as_ref()
            .map_or(0, |(_, bytes)| newest_durable(&nonce, bytes));
        Ok(Self {
            nonce,
            newest,
            written: 0,
            synced: synced.max(*file.recorded.lock()),
        })
    }

    /// Returns an error if the engine found less than was durable. It has cut the newest file by
    /// then, so the whole file is saved beside it: this may be the last copy of the data.
    pub(super) fn check(
        &mut self,
        mount: &Mount,
        directory: &Path,
        engine: &LogEngine,
    ) -> Result<(), StorageError> {
        let found = engine.get(NODE, WRITTEN);
        let numbers = found.as_ref().and_then(|words| words.get(NONCE_BYTES..));
        self.written = numbers.and_then(number).unwrap_or(0);
        let newest = self.newest.take();
        if self.written >= self.synced {
            return Ok(());
        }
        let detail = format!(
            "the last readable write is {}, but write {} was on the disk",
            self.written, self.synced
        );
        mount.replace(&directory.join(DAMAGED_FILE), detail.as_bytes())?;
        if let Some((path, bytes)) = newest {
            mount.replace(&path.with_extension("damaged"), &bytes)?;
        }
        Err(StorageError::damaged_log(directory, detail))
    }

    /// Adds the record of the next write to its batch.
    pub(super) fn sign(&self, batch: &mut LogBatch) -> raft_engine::Result<()> {
        debug_assert!(self.synced <= self.written, "only written data is synced");
        let mut words = self.nonce.to_vec();
        for number in [self.written + 1, self.synced, !self.synced] {
            words.extend_from_slice(&number.to_be_bytes());
        }
        batch.put(NODE, WRITTEN.to_vec(), words)
    }

    /// The number of the last write.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// The number of the last write that is certainly durable.
    pub(super) fn synced(&self) -> u64 {
        self.synced
    }

    /// Records a completed write, which is durable if it was synced.
    pub(super) fn wrote(&mut self, sync: bool) {
        self.written += 1;
        if sync {
            self.synced = self.written;
        }
    }
}

fn open_nonce(mount: &Mount, directory: &Path) -> Result<[u8; NONCE_BYTES], StorageError> {
    let path = directory.join(NONCE_FILE);
    if let Ok(found) = mount.read(&path)
        && let Ok(nonce) = found.try_into()
    {
        return Ok(nonce);
    }
    let nonce = mount.random().to_be_bytes();
    mount.replace(&path, &nonce)?;
    Ok(nonce)
}

fn newest_file(mount: &Mount, directory: &Path) -> Result<Option<PathBuf>, StorageError> {
    let mut files = mount.list(directory).map_err(failed(directory))?;
    files.retain(|path| path.extension().is_some_and(|end| end == "raftlog"));
    Ok(files.into_iter().max())
}

/// Returns the highest write number that a later write recorded as durable. Log files are reused,
/// so old records may follow; they are still true.
fn newest_durable(nonce: &[u8; NONCE_BYTES], bytes: &[u8]) -> u64 {
    let mut newest = 0;
    let mut rest = bytes;
    while let Some(place) = rest.iter().position(|byte| *byte == nonce[0]) {
        rest = &rest[place..];
        // The record itself may be incomplete.
        if rest.starts_with(nonce)
            && let Some(recorded) = rest.get(NONCE_BYTES + 8..).and_then(checked_number)
        {
            newest = newest.max(recorded);
        }
        rest = &rest[1..];
    }
    newest
}

/// Reads a number that is followed by its inverse.
fn checked_number(bytes: &[u8]) -> Option<u64> {
    let recorded = number(bytes)?;
    let inverse = number(bytes.get(8..)?)?;
    (recorded == !inverse).then_some(recorded)
}

fn number(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}
