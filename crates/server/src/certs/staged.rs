//! The next version of a file, written beside it so that only a rename is left to do.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// A complete file under a temporary name. Dropping it deletes it.
pub(super) struct StagedFile {
    temporary: PathBuf,
    target: PathBuf,
}

impl StagedFile {
    /// Writes `text` beside `path`, or beside its target if it is a symbolic link.
    pub(super) fn new(path: &Path, text: &str, new_mode: u32) -> Result<Self> {
        let writing = || format!("writing {}", path.display());
        let target = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let name = target.file_name().unwrap_or_default().display();
        let temporary = target.with_file_name(format!(".{name}.{:08x}", rand::random::<u32>()));
        let opened = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary);
        let mut file = opened.with_context(writing)?;
        let staged = Self { temporary, target };
        set_access(&file, path, new_mode)
            .with_context(|| format!("keeping owner and mode of {} (try sudo)", path.display()))?;
        file.write_all(text.as_bytes()).with_context(writing)?;
        file.sync_all().with_context(writing)?;
        Ok(staged)
    }

    pub(super) fn commit(self) -> Result<()> {
        fs::rename(&self.temporary, &self.target)
            .with_context(|| format!("replacing {}", self.target.display()))
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // After a commit, there is nothing to remove.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Copies owner and mode of an existing file, so that a service can still read it after a renewal
/// by root.
fn set_access(file: &File, old: &Path, new_mode: u32) -> io::Result<()> {
    let Ok(old) = fs::metadata(old) else {
        return file.set_permissions(Permissions::from_mode(new_mode));
    };
    fchown(file, Some(old.uid()), Some(old.gid()))?;
    file.set_permissions(old.permissions())
}
