//! Copies of stopped nodes' data directories, for a recovery from several of them.
//!
//! Opening a log or a state store writes to it, so a recovery opens only copies. An export carries
//! a directory to another machine: each file is a line `LENGTH NAME` and its bytes. The stores have
//! checksums of their own.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::{DataDir, Identity, PARTS};
use crate::StorageError;
use crate::files::{FILE_MODE, failed};

/// The directory with the copies. No node starts while it exists.
pub(super) const RECOVERING: &str = ".unfinished-recovery";
const SMALL_FILES: [&str; 2] = ["IDENTITY", "CLOCK"];
const FIRST_LINE: &str = "flotilla data directory 1";
const LAST_LINE: &str = "end";
const LINE_BYTES_MAX: u64 = 1024;
const COPY_BYTES: usize = 64 << 10;

/// Writes a stopped node's data directory to a stream, and changes nothing in it.
pub fn export(path: &Path, output: &mut dyn Write) -> Result<(), StorageError> {
    let (_lock, names) = lock_and_list(path)?;
    writeln!(output, "{FIRST_LINE}").map_err(StorageError::Export)?;
    let mut buffer = vec![0; COPY_BYTES];
    for name in &names {
        let source = path.join(name);
        let mut file = File::open(&source).map_err(failed(&source))?;
        let length = file.metadata().map_err(failed(&source))?.len();
        writeln!(output, "{length} {}", name.display()).map_err(StorageError::Export)?;
        // `io::copy` does not tell which side has failed.
        loop {
            let count = file.read(&mut buffer).map_err(failed(&source))?;
            if count == 0 {
                break;
            }
            output.write_all(&buffer[..count]).map_err(StorageError::Export)?;
        }
    }
    writeln!(output, "{LAST_LINE}").map_err(StorageError::Export)?;
    output.flush().map_err(StorageError::Export)
}

/// Keeps the directory's node from starting, and lists the relative paths of its data.
fn lock_and_list(path: &Path) -> Result<(File, Vec<PathBuf>), StorageError> {
    if !path.join("IDENTITY").try_exists().map_err(failed(path))? {
        return Err(StorageError::NoData { path: path.into() });
    }
    let lock = path.join("LOCK");
    let lock = File::open(&lock).map_err(failed(&lock))?;
    lock.try_lock_shared().map_err(|error| match error {
        TryLockError::WouldBlock => StorageError::InUse { path: path.into() },
        TryLockError::Error(error) => failed(path)(error),
    })?;
    if path.join(RECOVERING).exists() {
        return Err(StorageError::Recovering { path: path.into() });
    }
    let mut pending: Vec<PathBuf> = PARTS.iter().chain(&SMALL_FILES).map(PathBuf::from).collect();
    let mut names = Vec::new();
    while let Some(name) = pending.pop() {
        let full = path.join(&name);
        if full.is_dir() {
            for entry in fs::read_dir(&full).map_err(failed(&full))? {
                pending.push(name.join(entry.map_err(failed(&full))?.file_name()));
            }
        } else if full.try_exists().map_err(failed(&full))? {
            names.push(name);
        }
    }
    Ok((lock, names))
}

/// A data directory that a recovery fills. It is emptied again unless the recovery finishes.
pub struct RecoveryDir {
    data_dir: Arc<DataDir>,
    copies: usize,
}

impl RecoveryDir {
    /// Locks an empty directory, or empties that of an interrupted recovery.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let data_dir = Arc::new(DataDir::open(path)?);
        let directory = Self { data_dir, copies: 0 };
        directory.remove_unfinished()?;
        if PARTS
            .iter()
            .chain(&SMALL_FILES)
            .any(|name| path.join(name).exists())
        {
            return Err(StorageError::NotEmpty { path: path.into() });
        }
        directory
            .data_dir
            .files
            .create_directory(&path.join(RECOVERING))?;
        Ok(directory)
    }

    /// Copies a stopped node's data directory, and returns the path of the copy.
    pub fn copy(&mut self, source: &Path) -> Result<PathBuf, StorageError> {
        let (_lock, names) = lock_and_list(source)?;
        let copy = self.next_copy();
        for name in names {
            let path = source.join(&name);
            let mut file = File::open(&path).map_err(failed(&path))?;
            store(&mut file, &copy.join(name)).map_err(failed(&copy))?;
        }
        Ok(copy)
    }

    /// Reads one export from a stream, and returns the path of the copy.
    pub fn import(&mut self, input: &mut dyn BufRead) -> io::Result<PathBuf> {
        let copy = self.next_copy();
        if read_line(input)? != FIRST_LINE {
            return Err(invalid_export());
        }
        loop {
            let line = read_line(input)?;
            if line == LAST_LINE {
                return Ok(copy);
            }
            let (length, name) = line.split_once(' ').ok_or_else(invalid_export)?;
            let length: u64 = length.parse().map_err(|_| invalid_export())?;
            if !Path::new(name)
                .components()
                .all(|part| matches!(part, Component::Normal(_)))
            {
                return Err(invalid_export());
            }
            store(&mut Read::take(&mut *input, length), &copy.join(name))?;
        }
    }

    /// Gives the directory an identity, so that it can be filled.
    pub fn assign(&self, identity: &Identity) -> Result<Arc<DataDir>, StorageError> {
        self.data_dir.write_text("IDENTITY", &identity.to_text())?;
        Ok(self.data_dir.clone())
    }

    /// Removes the copies, which lets a node start. The recovered data must be durable.
    pub fn finish(&self) -> Result<(), StorageError> {
        self.data_dir
            .files
            .move_directory(&self.data_dir.path.join(RECOVERING), None)
    }

    fn next_copy(&mut self) -> PathBuf {
        self.copies += 1;
        self.data_dir.path.join(RECOVERING).join(self.copies.to_string())
    }

    fn remove_unfinished(&self) -> Result<(), StorageError> {
        let DataDir { path, files, .. } = &*self.data_dir;
        if !path.join(RECOVERING).exists() {
            return Ok(());
        }
        for part in PARTS {
            files.move_directory(&path.join(part), None)?;
        }
        for name in SMALL_FILES {
            files.remove(&path.join(name)).map_err(failed(path))?;
        }
        files.sync_directory(path)?;
        self.finish()
    }
}

impl Drop for RecoveryDir {
    fn drop(&mut self) {
        // The next recovery tries again, and no node starts until then.
        let _ = self.remove_unfinished();
    }
}

fn store(input: &mut dyn Read, path: &Path) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(FILE_MODE)
        .open(path)?;
    io::copy(input, &mut file)?;
    // Segment files become a part of the recovered data.
    file.sync_all()
}

fn read_line(input: &mut dyn BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    Read::take(input, LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    if line.pop() != Some(b'\n') {
        return Err(invalid_export());
    }
    String::from_utf8(line).map_err(|_| invalid_export())
}

fn invalid_export() -> io::Error {
    io::Error::other("this is not the complete output of `flotilla recover --export`: export the disk again")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_export_is_imported() {
        let source = tempfile::tempdir().unwrap();
        let empty = export(source.path(), &mut Vec::new());
        assert!(matches!(empty, Err(StorageError::NoData { .. })));
        DataDir::open(source.path()).unwrap().start_identity(4).unwrap();
        let mut bytes = Vec::new();
        export(source.path(), &mut bytes).unwrap();
        let target = tempfile::tempdir().unwrap();
        let mut target = RecoveryDir::open(target.path()).unwrap();
        for length in (0..bytes.len()).rev().step_by(7) {
            assert!(target.import(&mut &bytes[..length]).is_err(), "{length}");
            let full = export(source.path(), &mut vec![0_u8; length].as_mut_slice());
            assert!(matches!(full, Err(StorageError::Export(_))), "{length}");
        }
        let outside = format!("{FIRST_LINE}\n0 ../file\n{LAST_LINE}\n");
        assert!(target.import(&mut outside.as_bytes()).is_err());
        let copy = target.import(&mut &bytes[..]).unwrap();
        let identity = |path: &Path| fs::read(path.join("IDENTITY")).unwrap();
        assert_eq!(identity(&copy), identity(source.path()));
    }

    #[test]
    fn only_the_data_of_an_interrupted_recovery_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let start = || DataDir::open(path).unwrap().start_identity(4);
        start().unwrap();
        fs::create_dir(path.join("recovering")).unwrap();
        assert!(matches!(
            RecoveryDir::open(path),
            Err(StorageError::NotEmpty { .. })
        ));
        assert_eq!(start().unwrap().incarnation, 2);
        fs::create_dir(path.join(RECOVERING)).unwrap();
        assert!(matches!(start(), Err(StorageError::Recovering { .. })));
        drop(RecoveryDir::open(path).unwrap());
        assert_eq!(start().unwrap().incarnation, 1);
    }
}
