//! Finds the folders and files that decide on access. An absolute path may be that of a container,
//! and name something else on this machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::super::findings::Findings;
use super::line::{Line, folder_of};

/// The files of an `include_dir`. Prefers a folder beside the main file, and reports the choice.
pub(super) fn included_files(line: &Line<'_>, main: &Path, findings: &mut Findings) -> Result<Vec<PathBuf>> {
    let written = Path::new(line.text());
    let folder = namesake(written, main).unwrap_or_else(|| line.path(main));
    let shown = folder.display();
    let files = configurations_in(&folder).with_context(|| shown.to_string())?;
    ensure!(
        !files.is_empty() || !is_outside(&folder, main),
        "{shown} has no `.conf` file, so checks may be missing: copy the broker's folder beside the \
         main file, or remove this line from a copy of the file"
    );
    let is_other = written.is_absolute() && written.canonicalize().ok() != folder.canonicalize().ok();
    if is_other && configurations_in(written).is_ok_and(|others| !others.is_empty()) {
        let other = written.display();
        ensure!(
            !files.is_empty(),
            "{shown} has no `.conf` file, but {other} has: copy the broker's files into the first folder"
        );
        let text = format!("{shown} was read instead of {other}: check that it has the broker's files");
        findings.warning(&line.place, line.key, text);
    }
    findings.note(
        &line.place,
        line.key,
        format!("files read from {shown}: {}", files.len()),
    );
    Ok(files)
}

/// The file of users or rules that a line names. Fails if two different files may be meant.
pub(super) fn access_file(line: &Line<'_>, main: &Path) -> Result<PathBuf, String> {
    let path = line.path(main);
    if let Some(other) = namesake(&path, main)
        && path.exists()
        && other.is_file()
        && std::fs::read(&other).ok() != std::fs::read(&path).ok()
    {
        return Err(format!(
            "{} and {} differ: name the second one if the broker uses it, or else move it away",
            path.display(),
            other.display()
        ));
    }
    Ok(path)
}

/// The longest tail of an outside path that exists in the main file's folder.
pub(super) fn namesake(path: &Path, main: &Path) -> Option<PathBuf> {
    if !is_outside(path, main) {
        return None;
    }
    let folder = folder_of(main);
    let parts: Vec<_> = path.components().collect();
    (1..parts.len())
        .map(|first| folder.join(parts[first..].iter().collect::<PathBuf>()))
        .find(|candidate| candidate.exists())
}

fn is_outside(path: &Path, main: &Path) -> bool {
    path.is_absolute() && !path.starts_with(folder_of(main))
}

/// Lists the `*.conf` files of a folder, sorted by name: `a` before `B`, and `A` before `a`.
fn configurations_in(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut files = files_in(folder, |extension| extension == "conf")?;
    files.sort_by_key(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let letters = name.bytes().map(|byte| (byte.to_ascii_uppercase(), byte));
        letters.collect::<Vec<_>>()
    });
    Ok(files)
}

/// The files of a folder whose extensions are wanted.
pub(super) fn files_in(folder: &Path, is_wanted: fn(&str) -> bool) -> std::io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if extension.is_some_and(is_wanted) {
            files.push(path);
        }
    }
    Ok(files)
}
