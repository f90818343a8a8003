//! Atomic replacement of files: the new version is written aside, synced and renamed.

use std::ffi::OsString;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, linkat};
use tempfile::{Builder, TempPath};

/// Maximum length of a chain of symbolic links, as in Linux.
const LINKS_MAX: usize = 40;

/// Permissions of a file that does not exist yet. An existing file keeps its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewFileMode {
    /// Only the owner can read it.
    Private,
    /// The file is readable by all users, regardless of the umask.
    Public,
    /// The umask decides.
    Umask,
}

/// The next version of a file. Dropping it leaves the old version, and no temporary file.
///
/// Symbolic links are followed. Pipes, devices and descriptors such as `/dev/stdout` cannot be
/// replaced, so they are written directly.
#[derive(Debug)]
pub struct StagedFile {
    file: File,
    /// `None`: `file` is the destination itself.
    target: Option<PathBuf>,
    /// `None` while the file has no name. The kernel then deletes it even if the process is killed.
    temporary: Option<TempPath>,
    keeps_owner: bool,
}

impl StagedFile {
    /// Starts an empty version of `path`, with the owner and permissions of an existing file.
    ///
    /// # Errors
    /// No file can be created in the directory.
    pub fn create(path: &Path, mode: NewFileMode) -> io::Result<Self> {
        let old = match fs::metadata(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found?),
        };
        let is_regular = old.as_ref().is_none_or(Metadata::is_file);
        let target = if is_regular { follow_links(path)? } else { None };
        let Some(target) = target else {
            let file = File::options().append(true).open(path)?;
            return Ok(Self {
                file,
                target: None,
                temporary: None,
                keeps_owner: true,
            });
        };
        let bits = if old.is_none() && mode == NewFileMode::Umask {
            0o666
        } else {
            0o600
        };
        let (file, temporary) = create_beside(&target, bits)?;
        let mut keeps_owner = true;
        match old {
            Some(old) => keeps_owner = copy_access(&file, &target, &old)?,
            None if mode == NewFileMode::Public => file.set_permissions(Permissions::from_mode(0o644))?,
            None => {}
        }
        Ok(Self {
            file,
            target: Some(target),
            temporary,
            keeps_owner,
        })
    }

    /// Refuses to change the owner or group, for files that a service must still be able to read.
    ///
    /// # Errors
    /// The old file has an owner or group that this user cannot assign.
    pub fn require_same_owner(self) -> io::Result<Self> {
        let refusal = "its owner and group cannot be kept: run this as its owner, or with sudo";
        if self.keeps_owner {
            Ok(self)
        } else {
            Err(io::Error::new(ErrorKind::PermissionDenied, refusal))
        }
    }

    /// Writes the rest of the text, and syncs the file. The old version is still in place.
    ///
    /// # Errors
    /// The disk is full or has failed.
    pub fn finish(mut self, rest: &str) -> io::Result<SyncedFile> {
        self.file.write_all(rest.as_bytes())?;
        let Some(target) = self.target else {
            return Ok(SyncedFile(None));
        };
        self.file.sync_all()?;
        let temporary = match self.temporary {
            Some(temporary) => temporary,
            None => {
                let unnamed = descriptor_path(&self.file);
                let link = |name: &Path| Ok(linkat(CWD, &unnamed, CWD, name, AtFlags::SYMLINK_FOLLOW)?);
                with_temporary_name(&target, link)?.1
            }
        };
        Ok(SyncedFile(Some((temporary, target))))
    }
}

impl Write for StagedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A complete file under a temporary name, and its target. Dropping it deletes it.
#[derive(Debug)]
#[must_use = "the file is deleted unless it is committed"]
pub struct SyncedFile(Option<(TempPath, PathBuf)>);

impl SyncedFile {
    /// Replaces the old version, and syncs the directory.
    ///
    /// # Errors
    /// The file cannot be renamed, or the disk has failed.
    pub fn commit(self) -> io::Result<()> {
        let Some((temporary, target)) = self.0 else {
            return Ok(());
        };
        temporary.persist(&target)?;
        sync_directory(directory_of(&target))
    }

    /// Like [`commit`](Self::commit), but never replaces a file.
    ///
    /// # Errors
    /// As for `commit`, or the file exists.
    pub fn commit_new(self) -> io::Result<()> {
        let (temporary, target) = self.0.ok_or(ErrorKind::AlreadyExists)?;
        temporary.persist_noclobber(&target)?;
        sync_directory(directory_of(&target))
    }
}

/// The end of a chain of symbolic links, which need not exist. `None`: the chain leads through an
/// open descriptor, whose holder would not see a replacement.
fn follow_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..=LINKS_MAX {
        let Ok(next) = fs::read_link(&path) else {
            return Ok(Some(path));
        };
        let directory = fs::canonicalize(directory_of(&path))?;
        if directory.starts_with("/proc") {
            return Ok(None);
        }
        path = directory.join(next);
    }
    Err(rustix::io::Errno::LOOP.into())
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn descriptor_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Creates a file in the directory of `target`: without a name if the file system supports that.
fn create_beside(target: &Path, mode: u32) -> io::Result<(File, Option<TempPath>)> {
    let mut options = File::options();
    options.write(true).mode(mode);
    #[cfg(target_os = "linux")]
    {
        let flags = rustix::fs::OFlags::TMPFILE.bits().cast_signed();
        let unnamed = options.clone().custom_flags(flags).open(directory_of(target));
        if let Some(file) = unnamed.ok().filter(|file| descriptor_path(file).exists()) {
            return Ok((file, None));
        }
    }
    let (file, name) = with_temporary_name(target, |name| options.create_new(true).open(name))?;
    Ok((file, Some(name)))
}

/// Calls `create` with an unused, hidden name beside `target`.
fn with_temporary_name<T>(
    target: &Path,
    create: impl FnMut(&Path) -> io::Result<T>,
) -> io::Result<(T, TempPath)> {
    let mut prefix = OsString::from(".");
    prefix.push(target.file_name().ok_or(ErrorKind::InvalidInput)?);
    prefix.push(".");
    let directory = directory_of(target);
    let created = Builder::new()
        .prefix(&prefix)
        .make_in(directory, create)
        .map_err(|error| {
            let text = format!(
                "cannot create a file in the directory {}: {error}",
                directory.display()
            );
            io::Error::new(error.kind(), text)
        })?;
    Ok(created.into_parts())
}

/// Copies owner, group and permissions. Returns whether owner and group were kept: only root may
/// give a file away.
fn copy_access(new: &File, old_path: &Path, old: &Metadata) -> io::Result<bool> {
    let created = new.metadata()?;
    let keeps_group = created.gid() == old.gid() || fchown(new, None, Some(old.gid())).is_ok();
    let keeps_user = created.uid() == old.uid() || fchown(new, Some(old.uid()), None).is_ok();
    copy_access_list(new, old_path)?;
    // Another group must not inherit the rights of the old one.
    let mode = if keeps_group {
        old.mode()
    } else {
        old.mode() & !0o070
    };
    new.set_permissions(Permissions::from_mode(mode & 0o7777))?;
    Ok(keeps_user && keeps_group)
}

/// Copies the POSIX access control list, if the old file has one.
fn copy_access_list(new: &File, old_path: &Path) -> io::Result<()> {
    const NAME: &str = "system.posix_acl_access";
    let mut list = vec![0; 1 << 16];
    if let Ok(length) = rustix::fs::getxattr(old_path, NAME, &mut list[..]) {
        rustix::fs::fsetxattr(new, NAME, &list[..length], rustix::fs::XattrFlags::empty())?;
    }
    Ok(())
}

/// Makes a rename durable, unless the directory is not readable or its file system cannot sync it.
fn sync_directory(directory: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(directory).and_then(|directory| directory.sync_all()) {
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => Ok(()),
        result => result,
    }
}
