//! Writes and packs files reproducibly: the result does not depend on user, umask or clock.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::step;

/// Modes in packages, in the notation of `chmod`: 755 for folders and programs, otherwise 644.
pub(super) const MODES: &str = "u=rwX,go=rX,a-s";

/// Writes a file, and creates its folder.
pub(super) fn write(path: &Path, bytes: impl AsRef<[u8]>) -> Result<()> {
    std::fs::create_dir_all(path.parent().unwrap_or(path))
        .and_then(|()| std::fs::write(path, bytes))
        .with_context(|| format!("writing {}", path.display()))
}

/// Copies a file or a folder, without its modes.
pub(super) fn copy(from: &Path, to: &Path) -> Result<()> {
    for file in list(from)? {
        let bytes = std::fs::read(&file).with_context(|| format!("reading {}", file.display()))?;
        let mut path = to.to_owned();
        path.extend(file.strip_prefix(from)?);
        write(&path, bytes)?;
    }
    Ok(())
}

/// Copies a file, and makes the copy executable.
pub(super) fn copy_program(from: &Path, to: &Path) -> Result<()> {
    copy(from, to)?;
    Ok(std::fs::set_permissions(to, Permissions::from_mode(0o755))?)
}

/// All files at or below a path, sorted.
pub(super) fn list(path: &Path) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path)? {
        found.extend(list(&entry?.path())?);
    }
    found.sort();
    Ok(found)
}

/// SHA-256 of a file in hexadecimal digits.
pub(super) fn sha256(path: &Path) -> Result<String> {
    let printed = step::output_of(Command::new("sha256sum").stdin(std::fs::File::open(path)?))?;
    Ok(printed.chars().take_while(char::is_ascii_hexdigit).collect())
}

/// Date and compression of all packed files.
pub(super) struct Packer {
    /// Seconds since 1970.
    pub(super) time: u64,
    /// Level of gzip.
    pub(super) compression: u64,
}

impl Packer {
    /// Takes the date from `SOURCE_DATE_EPOCH`, or else from the last commit.
    pub(super) fn new(compression: u64) -> Result<Self> {
        let time = std::env::var("SOURCE_DATE_EPOCH")
            .or_else(|_| step::output("git", &["log", "-1", "--format=%ct"]))
            .context("outside a Git checkout, set SOURCE_DATE_EPOCH to the date of the release")?;
        let time = time
            .parse()
            .context("SOURCE_DATE_EPOCH: expected seconds since 1970")?;
        Ok(Self { time, compression })
    }

    /// The date in a format of `date`.
    pub(super) fn date(&self, format: &str) -> Result<String> {
        step::output("date", &["--utc", &format!("--date=@{}", self.time), format])
    }

    /// The date as JSON documents have it.
    pub(super) fn rfc3339(&self) -> Result<String> {
        self.date("+%FT%TZ")
    }

    /// Adds members of a folder to a tar file, which is created if necessary.
    pub(super) fn tar(&self, file: &Path, folder: &Path, members: &[&str], owner: u32) -> Result<()> {
        let mut tar = Command::new("tar");
        tar.args(["--format=gnu", "--sort=name", "--numeric-owner", "--mode", MODES])
            .args([format!("--owner={owner}"), format!("--group={owner}")])
            .arg(format!("--mtime=@{}", self.time));
        step::output_of(tar.arg("-rf").arg(file).arg("-C").arg(folder).args(members))?;
        Ok(())
    }
}

/// Replaces a file with its compressed form. Returns the new path.
pub(super) fn gzip(file: &Path, level: u64) -> Result<PathBuf> {
    step::output_of(Command::new("gzip").arg(format!("-n{level}")).arg(file))?;
    Ok(file.with_added_extension("gz"))
}
