//! File access for the data directory, on this machine or on a simulated disk. Files are replaced
//! atomically, also across a power failure. They contain clients' messages, so other users of the
//! machine have no access.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{StatVfs, statvfs};
use tracing::info;

use crate::{DiskSpace, Lock, MountedDisk, StorageError, TestDisk};

/// Access for the node's own user only.
const DIRECTORY_MODE: u32 = 0o700;
pub(crate) const FILE_MODE: u32 = 0o600;
/// Permission bits of users other than the owner and the group.
const OTHERS: u32 = 0o007;
/// A file system with fewer free inodes is full: a round of checkpoints may need that many files.
const FREE_INODES_MIN: u64 = 64;

/// The kind of disk that a node uses.
#[derive(Clone, Default)]
pub enum Files {
    /// The file systems of this machine.
    #[default]
    Real,
    /// Files in memory. Unsynced data may be lost when the simulated machine crashes.
    Simulated(Arc<dyn TestDisk>),
}

impl Files {
    /// Mounts the files until the next crash.
    pub(crate) fn mount(&self) -> Mount {
        match self {
            Self::Real => Mount::Real,
            Self::Simulated(disk) => Mount::Simulated(disk.mount()),
        }
    }
}

/// Mounted files. After a crash of a simulated disk, all operations on them fail.
#[derive(Clone, Debug)]
pub(crate) enum Mount {
    Real,
    Simulated(Arc<dyn MountedDisk>),
}

impl Mount {
    /// Creates a directory with its parents, durably. An existing directory is closed to other
    /// users.
    pub(crate) fn create_directory(&self, path: &Path) -> Result<(), StorageError> {
        match self {
            Self::Real => create_directory(path),
            // A simulated disk has no directories of its own.
            Self::Simulated(_) => Ok(()),
        }
    }

    pub(crate) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self {
            Self::Real => fs::read(path),
            Self::Simulated(disk) => disk.read(path),
        }
    }

    /// Replaces a file atomically: the contents are written to a new file beside it, synced, and
    /// renamed.
    pub(crate) fn replace(&self, path: &Path, contents: &[u8]) -> Result<(), StorageError> {
        let beside = path.with_extension("new");
        let directory = path.parent().unwrap_or(Path::new("."));
        let replaced = match self {
            Self::Real => write_real(&beside, contents).and_then(|()| fs::rename(&beside, path)),
            Self::Simulated(disk) => disk
                .write_whole(&beside, contents)
                .and_then(|()| disk.rename(&beside, path)),
        };
        replaced.map_err(failed(path))?;
        self.sync_directory(directory)
    }

    /// Syncs a directory, which makes its entries durable.
    pub(crate) fn sync_directory(&self, path: &Path) -> Result<(), StorageError> {
        match self {
            Self::Real => sync_directory(path),
            Self::Simulated(disk) => disk.sync_directory(path).map_err(failed(path)),
        }
    }

    /// Lists the files in a directory.
    pub(crate) fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        match self {
            Self::Real => fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect(),
            Self::Simulated(disk) => Ok(disk.list(directory)),
        }
    }

    /// Removes a file. It need not exist.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let removed = match self {
            Self::Real => fs::remove_file(path),
            Self::Simulated(disk) => disk.remove(path),
        };
        removed.or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        })
    }

    /// The space that the file system of a directory shows. `DiskMeter` knows how much is usable.
    pub(crate) fn space(&self, directory: &Path) -> Result<DiskSpace, StorageError> {
        match self {
            Self::Real => match statvfs(directory) {
                Ok(found) => Ok(space_of(&found, || refuses_files(directory))),
                Err(error) => Err(failed(directory)(error.into())),
            },
            Self::Simulated(disk) => Ok(disk.space()),
        }
    }

    /// The disk space that a file, or all files below a directory, take. Missing files take none.
    pub(crate) fn allocated_bytes(&self, path: &Path) -> u64 {
        if let Self::Simulated(disk) = self {
            return disk.allocated_bytes(path);
        }
        match fs::metadata(path) {
            Ok(found) if found.is_dir() => {
                let entries = self.list(path).unwrap_or_default();
                entries.iter().map(|entry| self.allocated_bytes(entry)).sum()
            }
            Ok(found) => found.blocks() * 512,
            Err(_) => 0,
        }
    }

    /// Removes a file if it is empty. Returns whether it was.
    pub(crate) fn remove_if_empty(&self, path: &Path) -> io::Result<bool> {
        let is_empty = match self {
            Self::Real => fs::metadata(path)?.len() == 0,
            Self::Simulated(disk) => disk.read(path)?.is_empty(),
        };
        if is_empty {
            self.remove(path)?;
        }
        Ok(is_empty)
    }

    /// Whether there is a file or a directory with files.
    pub(crate) fn exists(&self, path: &Path) -> bool {
        match self {
            Self::Real => path.exists(),
            Self::Simulated(disk) => !disk.list(path).is_empty(),
        }
    }

    /// Moves a directory, or removes it without `to`. It need not exist. The change is durable when
    /// this returns.
    pub(crate) fn move_directory(&self, from: &Path, to: Option<&Path>) -> Result<(), StorageError> {
        let moved = match (self, to) {
            (Self::Real, _) if !from.exists() => return Ok(()),
            (Self::Real, Some(to)) => fs::rename(from, to),
            (Self::Real, None) => fs::remove_dir_all(from),
            (Self::Simulated(disk), _) => disk.move_directory(from, to),
        };
        moved.map_err(failed(from))?;
        let mut parents = [to, Some(from)].into_iter().filter_map(|path| path?.parent());
        parents.try_for_each(|parent| self.sync_directory(parent))
    }

    /// Drops the files of a directory from the system's page cache, so that they are read from the
    /// disk again. This is only advice, so failures are ignored.
    pub(crate) fn drop_cached(&self, directory: &Path) {
        let Self::Real = self else { return };
        for path in self.list(directory).unwrap_or_default() {
            if path.is_dir() {
                self.drop_cached(&path);
                continue;
            }
            #[cfg(target_os = "linux")]
            if let Ok(file) = File::open(path) {
                let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
            }
        }
    }

    /// Returns a random number. A simulated disk draws it from its seed.
    pub(crate) fn random(&self) -> u128 {
        match self {
            Self::Real => rand::random(),
            Self::Simulated(disk) => disk.random(),
        }
    }

    /// Locks a file, and creates it if necessary.
    pub(crate) fn lock(&self, path: &Path) -> Result<Lock, StorageError> {
        let in_use = || StorageError::InUse {
            path: path.parent().unwrap_or(path).to_path_buf(),
        };
        match self {
            Self::Real => {
                let mut options = OpenOptions::new();
                options.create(true).write(true).truncate(false).mode(FILE_MODE);
                let file = options.open(path).map_err(failed(path))?;
                match file.try_lock() {
                    Ok(()) => Ok(Box::new(file)),
                    Err(TryLockError::WouldBlock) => Err(in_use()),
                    Err(TryLockError::Error(source)) => Err(failed(path)(source)),
                }
            }
            Self::Simulated(disk) => disk.lock(path).ok_or_else(in_use),
        }
    }
}

/// Some file systems report no size. Some always report that no inode is free, so `refuses_files`
/// has to confirm that.
fn space_of(found: &StatVfs, refuses_files: impl FnOnce() -> bool) -> DiskSpace {
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    let mut space = match bytes(found.f_blocks) {
        0 => DiskSpace::dedicated(DiskSpace::UNKNOWN_BYTES, DiskSpace::UNKNOWN_BYTES),
        total_bytes => DiskSpace::dedicated(bytes(found.f_bavail), total_bytes),
    };
    let lacks_inodes = match found.f_favail {
        0 => found.f_files > 0 && refuses_files(),
        free => free < FREE_INODES_MIN,
    };
    if space.is_known() && lacks_inodes {
        space.free_bytes = 0;
        space.is_restricted = true;
    }
    space
}

/// Whether a file without a name cannot be created for lack of space.
#[cfg(target_os = "linux")]
fn refuses_files(directory: &Path) -> bool {
    use rustix::fs::{Mode, OFlags, open};
    let opened = open(
        directory,
        OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC,
        Mode::RUSR,
    );
    opened.is_err_and(|error| crate::error::is_full(&error.into()))
}

#[cfg(not(target_os = "linux"))]
fn refuses_files(_: &Path) -> bool {
    false
}

fn write_real(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.create(true).write(true).truncate(true).mode(FILE_MODE);
    let mut file = options.open(path)?;
    file.write_all(contents)?;
    file.sync_all()
}

/// Creates a directory with its parents, durably. An existing directory is closed to other users.
pub(crate) fn create_directory(path: &Path) -> Result<(), StorageError> {
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(DIRECTORY_MODE);
    builder.create(path).map_err(failed(path))?;
    close_to_others(path);
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_directory(parent),
        _ => Ok(()),
    }
}

/// Removes other users' access to an existing directory. The rights of its owner and group stay.
/// The root of a volume may belong to another user; the node then starts anyway.
fn close_to_others(path: &Path) {
    let Ok(found) = fs::metadata(path) else { return };
    let mode = found.permissions().mode();
    if mode & OTHERS == 0 {
        return;
    }
    match fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)) {
        Ok(()) => {
            info!(path = %path.display(), "removed the access of other users to this directory")
        }
        Err(_) => info!(path = %path.display(),
            "other users can list this directory, because it belongs to another user; its files are closed to them"),
    }
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_directory(path: &Path) -> Result<(), StorageError> {
    let synced = File::open(path).and_then(|directory| directory.sync_all());
    synced.map_err(failed(path))
}

/// Adds the path of a file to an operating system error.
pub(crate) fn failed(path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let path = PathBuf::from(path);
    move |source| StorageError::of_file(&path, source)
}

/// Attempts to take a lock that is about to be released, with a pause after each: two seconds in
/// total.
const LOCK_TRIES: usize = 100;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// Opens a database that has a lock of its own, and retries while that is taken. Other processes
/// are kept out by the node's lock.
pub(crate) fn open_unlocked<T, E>(
    open: impl Fn() -> Result<T, E>,
    is_locked: impl Fn(&E) -> bool,
) -> Result<T, E> {
    for _ in 0..LOCK_TRIES {
        match open() {
            Err(error) if is_locked(&error) => std::thread::sleep(LOCK_PAUSE),
            opened => return opened,
        }
    }
    open()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn a_file_system_without_a_size_is_not_full_but_one_without_free_inodes_is() {
        let space = |blocks, inodes, free_inodes| {
            let mut found = statvfs("/").unwrap();
            (found.f_frsize, found.f_blocks, found.f_bavail) = (4096, blocks, blocks / 2);
            (found.f_files, found.f_favail) = (inodes, free_inodes);
            space_of(&found, || inodes == 500)
        };
        let unknown = space(0, 0, 0);
        assert!(!unknown.is_known() && unknown.free_bytes > 1 << 40);
        assert_eq!(space(1000, 0, 0).free_bytes, 500 * 4096);
        assert_eq!(space(1000, 700, 0).free_bytes, 500 * 4096, "it still takes files");
        assert_eq!(space(1000, 500, 400).free_bytes, 500 * 4096);
        for without_inodes in [space(1000, 500, 3), space(1000, 500, 0)] {
            assert!(without_inodes.free_bytes == 0 && without_inodes.is_restricted);
        }
    }

    #[test]
    fn only_the_nodes_own_user_may_look_at_what_is_created() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("some/where");
        let files = Files::Real.mount();
        files.create_directory(&data).unwrap();
        files.replace(&data.join("IDENTITY"), b"me").unwrap();
        let _lock = files.lock(&data.join("LOCK")).unwrap();
        for (path, expected) in [("", 0o700), ("IDENTITY", 0o600), ("LOCK", 0o600)] {
            assert_eq!(mode(&data.join(path)), expected, "{path}");
        }
    }

    #[test]
    fn others_lose_their_rights_to_what_was_there_and_the_group_keeps_its_own() {
        let folder = tempfile::tempdir().unwrap();
        for (before, after) in [(0o755, 0o750), (0o2775, 0o2770), (0o700, 0o700)] {
            fs::set_permissions(folder.path(), Permissions::from_mode(before)).unwrap();
            Files::Real.mount().create_directory(folder.path()).unwrap();
            assert_eq!(mode(folder.path()), after, "from {before:o}");
        }
    }
}
