//! State store in sled. sled's `flush` does not wait for the disk, so each checkpoint also syncs
//! its files. sled does not notice when a file has lost its end. A separate count of checkpoints
//! reveals that.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{Kv, Visit, Write};
use crate::{StorageError, files};

/// The directory in which sled keeps pages above 128 KiB, each in a file of its own.
const LARGE_PAGES: &str = "blobs";
/// The file with the log of all other pages.
pub(super) const DB_FILE: &str = "db";
/// The file with the number of durable checkpoints.
const CHECKPOINTS: &str = "CHECKPOINTS";
/// The tree in which the store counts its checkpoints. Trees of groups have names of eight bytes.
const COUNT_TREE: &[u8] = b"checkpoints";
const COUNT: &[u8] = b"count";
/// After this many writes of a batch, there is an extra read, which makes sled free memory.
const WRITES_PER_EXTRA_READ: usize = 2;
/// The same for bytes that are written or scanned. sled frees memory by the number of operations,
/// whatever their size.
const BYTES_PER_EXTRA_READ: usize = 2 << 10;

/// The state store of a node in one sled database.
pub struct SledKv {
    db: sled::Db,
    counted: sled::Tree,
    path: PathBuf,
    checkpoints: Mutex<Checkpoints>,
}

struct Checkpoints {
    count: u64,
    file: File,
    /// Files of large pages that are on the disk. sled writes them once, and does not sync them.
    synced_pages: BTreeSet<OsString>,
}

impl SledKv {
    /// Opens or creates the store in a directory of its own. Returns an error if a part of a
    /// checkpoint is missing.
    pub fn open(path: &Path, cache_bytes: u64) -> Result<Self, StorageError> {
        files::create_directory(path)?;
        let file = open_count(path)?;
        let expected = read_count(&file).map_err(files::failed(path))?;
        remove_unfinished(path).map_err(files::failed(path))?;
        let opened = match open_guarded(path, cache_bytes) {
            // The disk was full or the power failed while the store was created.
            Err(StorageError::DataDamaged { detail, .. }) if expected == Some(0) => {
                tracing::warn!(path = %path.display(), detail, "state store without any checkpoint is damaged: creating a new one");
                remove_all(path).map_err(files::failed(path))?;
                open_guarded(path, cache_bytes)
            }
            opened => opened,
        };
        let (db, counted, count) = opened?;
        let expected = expected.unwrap_or(0);
        if count < expected {
            let detail = format!("its last checkpoint is {count}, but checkpoint {expected} was completed");
            return Err(damaged(path, detail));
        }
        let store = Self {
            db,
            counted,
            path: path.to_path_buf(),
            checkpoints: Mutex::new(Checkpoints {
                count,
                file,
                synced_pages: BTreeSet::new(),
            }),
        };
        store.sync(DB_FILE)?;
        store.sync("conf")?;
        files::sync_directory(path)?;
        Ok(store)
    }

    /// Lets sled free the pages that a batch has replaced. Each write copies a page, and an
    /// operation frees four old ones on average. A batch counts as one operation, however many
    /// writes it has.
    fn collect(&self, writes: usize, bytes: usize) -> Result<(), StorageError> {
        for _ in 0..writes / WRITES_PER_EXTRA_READ + bytes / BYTES_PER_EXTRA_READ {
            self.counted.contains_key(COUNT)?;
        }
        Ok(())
    }

    /// The trees of all groups.
    pub(super) fn trees(&self) -> Vec<u64> {
        let names = self.db.tree_names();
        let numbers = names
            .iter()
            .filter_map(|name| <[u8; 8]>::try_from(&name[..]).ok());
        numbers.map(u64::from_be_bytes).collect()
    }

    fn tree(&self, tree: u64) -> Result<sled::Tree, StorageError> {
        Ok(self.db.open_tree(tree.to_be_bytes())?)
    }

    /// Calls sled, which panics on some kinds of damage when it reads a page.
    fn guarded<T>(&self, call: impl FnOnce() -> sled::Result<T>) -> Result<T, StorageError> {
        match panics::catch(call) {
            Ok(Err(sled::Error::Corruption { .. })) | Err(_) => {
                Err(damaged(&self.path, "sled cannot read a page".into()))
            }
            Ok(result) => Ok(result?),
        }
    }

    fn sync(&self, name: &str) -> Result<(), StorageError> {
        let path = self.path.join(name);
        let synced = File::open(&path).and_then(|file| file.sync_data());
        synced.map_err(files::failed(&path))
    }
}

/// Removes files that sled had not completed when the disk was full or the process was killed, and
/// would take for complete ones. At each open, sled writes a snapshot of its page table to a file
/// with this ending, and renames the file once it is synced.
fn remove_unfinished(path: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            tracing::info!(file = %entry.path().display(), "removing an incomplete snapshot of the state store");
            std::fs::remove_file(entry.path())?;
        }
    }
    if !is_without_data(path) {
        return Ok(());
    }
    // sled writes this file once, before it stores anything, and refuses an incomplete one.
    match std::fs::remove_file(path.join("conf")) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Whether sled's lock is taken. The threads of a store that was closed in this process hold it a
/// little longer.
fn is_locked(error: &sled::Error) -> bool {
    matches!(error, sled::Error::Io(error) if error.to_string().starts_with("could not acquire lock"))
}

fn open_sled(path: &Path, cache_bytes: u64) -> sled::Result<(sled::Db, sled::Tree, u64)> {
    let config = sled::Config::new()
        .path(path)
        .mode(sled::Mode::HighThroughput)
        .flush_every_ms(None)
        .cache_capacity(cache_bytes);
    let db = files::open_unlocked(|| config.open(), is_locked)?;
    let counted = db.open_tree(COUNT_TREE)?;
    let count = counted.get(COUNT)?;
    let count = count.and_then(|count| count.first_chunk().map(|count| u64::from_be_bytes(*count)));
    Ok((db, counted, count.unwrap_or(0)))
}

/// Like `open_sled`, for a store that may be damaged: sled panics on damaged data, and this returns
/// an error instead.
fn open_guarded(path: &Path, cache_bytes: u64) -> Result<(sled::Db, sled::Tree, u64), StorageError> {
    match panics::catch(|| open_sled(path, cache_bytes)) {
        Ok(Ok(opened)) => Ok(opened),
        Ok(Err(sled::Error::Corruption { .. })) => Err(damaged(path, "sled cannot read it".into())),
        Ok(Err(sled::Error::Io(error))) => Err(files::failed(path)(error)),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(damaged(path, "sled failed while opening it".into())),
    }
}

fn damaged(path: &Path, detail: String) -> StorageError {
    StorageError::DataDamaged {
        what: "the state store",
        path: path.to_path_buf(),
        detail,
    }
}

/// Removes all files of sled.
fn remove_all(path: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != CHECKPOINTS {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Opens the file with the number of checkpoints. In a new store it is set to zero before any other
/// file is created.
fn open_count(path: &Path) -> Result<File, StorageError> {
    let is_new = is_without_data(path);
    let path = path.join(CHECKPOINTS);
    let mut options = OpenOptions::new();
    options.create(true).truncate(false).read(true).write(true);
    let opened = options.open(&path).and_then(|file| {
        if is_new && read_count(&file)?.is_none() {
            file.write_all_at(&[0; 8], 0)?;
            file.sync_all()?;
        }
        Ok(file)
    });
    opened.map_err(files::failed(&path))
}

/// Reads the number of checkpoints. `None`: the store was created by a version that did not set it
/// to zero, or the disk was full.
fn read_count(file: &File) -> io::Result<Option<u64>> {
    let mut count = [0; 8];
    match file.read_exact_at(&mut count, 0) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(u64::from_be_bytes(count))),
    }
}

fn is_without_data(path: &Path) -> bool {
    std::fs::metadata(path.join(DB_FILE)).map_or(true, |db| db.len() == 0)
}

impl Kv for SledKv {
    fn get(&self, tree: u64, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let tree = self.tree(tree)?;
        Ok(self.guarded(|| tree.get(key))?.map(|value| value.to_vec()))
    }

    fn range(&self, tree: u64, prefix: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        let tree = self.tree(tree)?;
        let mut bytes = 0;
        let mut pairs = tree.scan_prefix(prefix);
        while let Some((key, value)) = self.guarded(|| pairs.next().transpose())? {
            // Each of the 256 parts of sled's cache evicts only after 64 accesses. A scan alone
            // would leave thousands of pages in memory, however large they are.
            bytes += key.len() + value.len();
            for _ in 0..bytes / BYTES_PER_EXTRA_READ {
                tree.contains_key(&key)?;
            }
            bytes %= BYTES_PER_EXTRA_READ;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn apply_batch(&self, tree: u64, writes: Vec<Write>) -> Result<(), StorageError> {
        let count = writes.len();
        let mut bytes = 0;
        let mut batch = sled::Batch::default();
        for (key, value) in writes {
            bytes += key.len() + value.as_ref().map_or(0, Vec::len);
            match value {
                Some(value) => batch.insert(key, value),
                None => batch.remove(key),
            }
        }
        let tree = self.tree(tree)?;
        self.guarded(|| tree.apply_batch(batch))?;
        self.collect(count, bytes)
    }

    fn remove_tree(&self, tree: u64) -> Result<(), StorageError> {
        self.db.drop_tree(tree.to_be_bytes())?;
        Ok(())
    }

    fn checkpoint(&self) -> Result<(), StorageError> {
        let mut checkpoints = self.checkpoints.lock();
        checkpoints.count += 1;
        let count = checkpoints.count.to_be_bytes();
        self.counted.insert(COUNT, &count)?;
        // Pages written so far are complete after the flush; later ones belong to the next
        // checkpoint.
        let large_pages = self.path.join(LARGE_PAGES);
        let pages = names_in(&large_pages).map_err(files::failed(&large_pages))?;
        self.db.flush()?;
        sync_new(&large_pages, &pages, &checkpoints.synced_pages).map_err(files::failed(&large_pages))?;
        checkpoints.synced_pages = pages;
        // `sync_data` covers all writes to the file, also those through sled's own descriptor.
        self.sync(DB_FILE)?;
        // Eight bytes in one sector are written completely or not at all.
        let written = checkpoints.file.write_all_at(&count, 0);
        let written = written.and_then(|()| checkpoints.file.sync_data());
        written.map_err(files::failed(&self.path.join(CHECKPOINTS)))
    }

    fn size_on_disk(&self) -> Result<u64, StorageError> {
        size_of(&self.path).map_err(files::failed(&self.path))
    }
}

fn names_in(directory: &Path) -> io::Result<BTreeSet<OsString>> {
    let entries = std::fs::read_dir(directory)?;
    entries.map(|entry| Ok(entry?.file_name())).collect()
}

/// Syncs the files of a directory that are not yet synced, and their names.
fn sync_new(directory: &Path, files: &BTreeSet<OsString>, synced: &BTreeSet<OsString>) -> io::Result<()> {
    let mut is_synced = true;
    for name in files.difference(synced) {
        match File::open(directory.join(name)) {
            Ok(file) => file.sync_all()?,
            // sled has removed it: nothing refers to it any more.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        }
        is_synced = false;
    }
    if !is_synced {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// Total size of the files in a directory. A file that disappears meanwhile counts as empty.
fn size_of(folder: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        bytes += match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => size_of(&entry.path())?,
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        };
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_syncs_large_pages() {
        let dir = tempfile::tempdir().unwrap();
        let kv = SledKv::open(dir.path(), 1 << 20).unwrap();
        for round in 0..20 {
            for key in 0..8 {
                kv.apply_batch(3, vec![(vec![key], Some(vec![round; 40_000]))])
                    .unwrap();
            }
        }
        kv.checkpoint().unwrap();
        let synced = kv.checkpoints.lock().synced_pages.clone();
        assert!(!synced.is_empty(), "the test needs a page above 128 KiB");
        let present = names_in(&dir.path().join(LARGE_PAGES)).unwrap();
        assert!(present.is_subset(&synced));
    }
}
