//! The archive for Linux with glibc: binary, manual, completions and the files for systemd.

use std::path::PathBuf;

use anyhow::Result;

use super::binary::Binary;
use super::contents::Contents;
use super::files::{self, Packer};

/// Writes the archive. Returns its path.
pub(super) fn make(binary: &Binary, contents: &Contents, licenses: &str, packer: &Packer) -> Result<PathBuf> {
    let name = contents.name(binary);
    let root = binary.folder.join(&name);
    files::copy_program(&binary.path, &root.join("flotilla"))?;
    for path in ["LICENSE", "README.md", "CHANGELOG.md", "SECURITY.md", "docs"] {
        files::copy(&contents.source.join(path), &root.join(path))?;
    }
    files::copy(&contents.source.join("deploy/systemd"), &root.join("systemd"))?;
    for (path, text) in [
        ("THIRD-PARTY-NOTICES", licenses),
        ("man/flotilla.1", &contents.man_page),
        ("completions/flotilla.bash", &contents.bash),
        ("completions/flotilla.zsh", &contents.zsh),
        ("completions/flotilla.fish", &contents.fish),
    ] {
        files::write(&root.join(path), text)?;
    }
    let tar = root.with_added_extension("tar");
    packer.tar(&tar, &binary.folder, &[&name], 0)?;
    files::gzip(&tar, packer.compression)
}
