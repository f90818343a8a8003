//! Directory entries of a simulated disk. A crash may undo a creation, rename or removal, unless
//! the directory or the file was synced after it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::SmallRng;

/// Identifies a file, like an inode number: a rename does not change it.
pub(super) type FileNumber = u64;

type Entries = BTreeMap<PathBuf, FileNumber>;

/// A change of a directory entry. `from` is absent for a creation, and `to` for a removal.
#[derive(Clone)]
struct EntryChange {
    file: FileNumber,
    from: Option<PathBuf>,
    to: Option<PathBuf>,
}

#[derive(Clone, Default)]
pub(super) struct Names {
    /// The entries that processes see.
    current: Entries,
    /// The entries that certainly survive a crash.
    synced: Entries,
    /// The changes from `synced` to `current`, in order.
    unsynced: Vec<EntryChange>,
}

impl Names {
    pub(super) fn get(&self, path: &Path) -> Option<FileNumber> {
        self.current.get(path).copied()
    }

    /// All files in a directory and its subdirectories.
    pub(super) fn below(&self, directory: &Path) -> Vec<PathBuf> {
        let below = self.current.keys().filter(|path| path.starts_with(directory));
        below.cloned().collect()
    }

    pub(super) fn files_below(&self, directory: &Path) -> impl Iterator<Item = FileNumber> {
        let below = self
            .current
            .iter()
            .filter(move |(path, _)| path.starts_with(directory));
        below.map(|(_, file)| *file)
    }

    pub(super) fn create(&mut self, path: &Path, file: FileNumber) {
        self.push(file, None, Some(path));
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> bool {
        let file = self.get(from);
        file.is_some_and(|file| self.push(file, Some(from), Some(to)))
    }

    pub(super) fn remove(&mut self, path: &Path) -> bool {
        let file = self.get(path);
        file.is_some_and(|file| self.push(file, Some(path), None))
    }

    fn push(&mut self, file: FileNumber, from: Option<&Path>, to: Option<&Path>) -> bool {
        let change = EntryChange {
            file,
            from: from.map(Path::to_path_buf),
            to: to.map(Path::to_path_buf),
        };
        apply(&mut self.current, &change);
        self.unsynced.push(change);
        true
    }

    /// Makes the entry of a synced file durable, as journalling file systems do. The log engine
    /// relies on it here, because it syncs its directory only on the real disk.
    pub(super) fn sync_file(&mut self, file: FileNumber) {
        self.sync_where(|change| change.file == file && change.to.is_some());
    }

    pub(super) fn sync_directory(&mut self, directory: &Path) {
        let inside = |path: &Option<PathBuf>| path.as_deref().and_then(Path::parent) == Some(directory);
        self.sync_where(|change| inside(&change.from) || inside(&change.to));
    }

    fn sync_where(&mut self, chosen: impl Fn(&EntryChange) -> bool) {
        for change in self.unsynced.extract_if(.., |change| chosen(change)) {
            apply(&mut self.synced, &change);
        }
    }

    /// Undoes a random part of the unsynced changes.
    pub(super) fn crash(&mut self, random: &mut SmallRng) {
        for change in self.unsynced.drain(..) {
            if random.random() {
                apply(&mut self.synced, &change);
            }
        }
        self.current = self.synced.clone();
    }

    /// The files whose contents are still needed: those with an entry, and removed ones whose
    /// removal a crash may undo.
    pub(super) fn used(&self) -> BTreeSet<FileNumber> {
        self.current
            .values()
            .chain(self.synced.values())
            .copied()
            .collect()
    }
}

fn apply(entries: &mut Entries, change: &EntryChange) {
    if let Some(from) = &change.from
        && entries.get(from) == Some(&change.file)
    {
        entries.remove(from);
    }
    if let Some(to) = &change.to {
        entries.insert(to.clone(), change.file);
    }
}
