//! Text files that both the node and its operator change, such as the password file. Each change
//! replaces the file as a whole and keeps its mode and owner. A lock on the file prevents
//! concurrent changes.

use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use text_file::{NewFileMode, StagedFile};

/// Locks a file against changes by others until the result is dropped, and waits if it is locked.
/// Returns `None` if the file does not exist, or its file system has no locks.
pub fn lock(path: &Path) -> Option<File> {
    loop {
        let file = File::open(path).ok()?;
        file.lock().ok()?;
        // While this waited for the lock, the file may have been replaced.
        if is_same(&file.metadata().ok()?, &fs::metadata(path).ok()?) {
            return Some(file);
        }
    }
}

/// Checks whether a file is writable.
///
/// # Errors
/// The reason why it is not.
pub(crate) fn check_writable(path: &Path) -> io::Result<()> {
    open(path).map(drop)
}

/// Changes a file. `change` gets the text, and returns `None` to leave the file as it is.
///
/// # Errors
/// The file is not writable or not UTF-8. `WouldBlock`: somebody else is changing it.
pub(crate) fn edit(path: &Path, change: impl FnOnce(&str) -> Option<String>) -> io::Result<()> {
    // Replace the target of a symbolic link, not the link.
    let path = fs::canonicalize(path)?;
    let mut file = open(&path)?;
    if let Err(TryLockError::WouldBlock) = file.try_lock() {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    let before = file.metadata()?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let Some(text) = change(&text) else {
        return Ok(());
    };
    let staged = StagedFile::create(&path, NewFileMode::Private)?;
    let synced = staged.require_same_owner()?.finish(&text)?;
    // An editor may have changed the file without a lock.
    if is_same(&before, &fs::metadata(&path)?) {
        synced.commit()
    } else {
        Err(io::ErrorKind::WouldBlock.into())
    }
}

fn open(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    // The superuser can open read-only files for writing, so check the mode as well.
    if file.metadata()?.permissions().readonly() {
        Err(io::ErrorKind::PermissionDenied.into())
    } else {
        Ok(file)
    }
}

fn is_same(one: &Metadata, other: &Metadata) -> bool {
    let stamp = |file: &Metadata| {
        (
            file.dev(),
            file.ino(),
            file.size(),
            file.mtime(),
            file.mtime_nsec(),
        )
    };
    stamp(one) == stamp(other)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn append(path: &Path, line: &str) -> io::Result<()> {
        edit(path, |text| Some(format!("{text}{line}\n")))
    }

    #[test]
    fn edited_file_keeps_its_mode_and_symbolic_links() {
        let folder = tempfile::tempdir().unwrap();
        let (path, link) = (folder.path().join("users"), folder.path().join("link"));
        fs::write(&path, "a\r\n").unwrap();
        std::os::unix::fs::symlink("users", &link).unwrap();
        for mode in [0o640, 0o604] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            append(&link, "b").unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o7777, mode);
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "a\r\nb\nb\n");
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(
            fs::read_dir(folder.path()).unwrap().count(),
            2,
            "nothing is left behind"
        );
    }

    #[test]
    fn read_only_or_locked_file_is_not_changed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("users");
        fs::write(&path, "a\n").unwrap();
        let kind = |result: io::Result<()>| result.unwrap_err().kind();

        let held = lock(&path).unwrap();
        assert_eq!(kind(append(&path, "b")), io::ErrorKind::WouldBlock);
        drop(held);
        let by_an_editor = edit(&path, |text| {
            fs::write(&path, "edited\n").unwrap();
            Some(format!("{text}b\n"))
        });
        assert_eq!(kind(by_an_editor), io::ErrorKind::WouldBlock);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o440)).unwrap();
        assert_eq!(kind(append(&path, "b")), io::ErrorKind::PermissionDenied);

        assert_eq!(fs::read_to_string(&path).unwrap(), "edited\n");
        assert_eq!(
            fs::read_dir(folder.path()).unwrap().count(),
            1,
            "nothing is left behind"
        );
    }

    #[test]
    fn concurrent_changes_are_not_lost() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("users");
        fs::write(&path, "").unwrap();
        std::thread::scope(|threads| {
            for number in 0..8 {
                let path = &path;
                threads.spawn(move || {
                    while let Err(error) = append(path, &number.to_string()) {
                        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
                        std::thread::yield_now();
                    }
                });
            }
        });
        let text = fs::read_to_string(&path).unwrap();
        let mut lines: Vec<&str> = text.lines().collect();
        lines.sort_unstable();
        assert_eq!(lines, ["0", "1", "2", "3", "4", "5", "6", "7"]);
    }
}
