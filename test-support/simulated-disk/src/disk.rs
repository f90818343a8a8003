//! State and faults of a simulated disk. All operations pass through it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use storage::DiskSpace;

use super::content::Content;
use super::names::{FileNumber, Names};
use super::trees::{Batch, Trees};

/// The error number ENOSPC.
const NO_SPACE: i32 = 28;
/// The error number EIO.
const INPUT_OUTPUT: i32 = 5;

#[derive(Clone)]
pub(super) struct Disk {
    pub(super) random: SmallRng,
    /// Counts crashes. Files opened before a crash do not work after it.
    pub(super) power: u64,
    pub(super) dead: bool,
    pub(super) operations: u64,
    pub(super) power_fails_at: Option<u64>,
    pub(super) fail_next_sync: bool,
    pub(super) full: bool,
    /// The size of the disk. Without one, it is too large to be filled.
    pub(super) capacity: Option<u64>,
    /// The part of the capacity that another program's file takes.
    pub(super) foreign_bytes: u64,
    pub(super) refused: u64,
    pub(super) forgetful: bool,
    pub(super) before_sync: Option<Arc<dyn Fn() + Send + Sync>>,
    pub(super) in_next_read: Option<Arc<dyn Fn() + Send + Sync>>,
    pub(super) names: Names,
    contents: BTreeMap<FileNumber, Content>,
    next_file: FileNumber,
    pub(super) stores: BTreeMap<PathBuf, Trees>,
    pub(super) locks: BTreeSet<PathBuf>,
}

impl Disk {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: SmallRng::seed_from_u64(seed),
            power: 0,
            dead: false,
            operations: 0,
            power_fails_at: None,
            fail_next_sync: false,
            full: false,
            capacity: None,
            foreign_bytes: 0,
            refused: 0,
            forgetful: false,
            before_sync: None,
            in_next_read: None,
            names: Names::default(),
            contents: BTreeMap::new(),
            next_file: 0,
            stores: BTreeMap::new(),
            locks: BTreeSet::new(),
        }
    }

    pub(super) fn crash(&mut self) {
        self.power += 1;
        self.dead = false;
        self.power_fails_at = None;
        self.locks.clear();
        self.names.crash(&mut self.random);
        for content in self.contents.values_mut() {
            content.crash(&mut self.random);
        }
        for trees in self.stores.values_mut() {
            trees.crash(&mut self.random);
        }
        let used = self.names.used();
        self.contents.retain(|file, _| used.contains(file));
    }

    pub(super) fn has_power(&self, power: u64) -> bool {
        self.power == power && !self.dead
    }

    pub(super) fn require_power(&self, power: u64) -> io::Result<()> {
        if !self.has_power(power) {
            return Err(io::Error::other("the simulated machine has no power"));
        }
        Ok(())
    }

    /// Counts an operation. Returns false if the power fails in it or has failed before.
    fn count(&mut self) -> bool {
        self.operations += 1;
        if self.power_fails_at == Some(self.operations) {
            self.dead = true;
        }
        !self.dead
    }

    /// The size of the files and stores below a directory.
    pub(super) fn allocated_bytes(&self, directory: &Path) -> u64 {
        let files = self.names.files_below(directory);
        let contents = files.filter_map(|file| self.contents.get(&file));
        let stores = self.stores.iter().filter(|(path, _)| path.starts_with(directory));
        contents.map(|content| content.length() as u64).sum::<u64>()
            + stores.map(|(_, trees)| trees.bytes()).sum::<u64>()
    }

    pub(super) fn space(&self) -> DiskSpace {
        let total_bytes = self.capacity.unwrap_or(1 << 40);
        let used_bytes = match self.capacity {
            _ if self.full => total_bytes,
            Some(_) => self.allocated_bytes(Path::new("")) + self.foreign_bytes,
            None => 0,
        };
        DiskSpace::dedicated(total_bytes.saturating_sub(used_bytes), total_bytes)
    }

    /// Whether the capacity has room for more bytes.
    pub(super) fn can_hold(&self, more: usize) -> bool {
        self.capacity.is_none() || self.space().free_bytes >= more as u64
    }

    /// Fails if the disk is full, or has no room for `more` bytes.
    fn require_space(&mut self, more: usize) -> io::Result<()> {
        if self.full || more > 0 && !self.can_hold(more) {
            self.refused += 1;
            return Err(io::Error::from_raw_os_error(NO_SPACE));
        }
        Ok(())
    }

    pub(super) fn create(&mut self, path: &Path) -> io::Result<FileNumber> {
        self.require_space(1)?;
        let file = match self.names.get(path) {
            Some(file) => {
                self.content_mut(file)?.set_length(0);
                file
            }
            None => {
                self.next_file += 1;
                self.contents.insert(self.next_file, Content::default());
                self.names.create(path, self.next_file);
                self.next_file
            }
        };
        self.count();
        Ok(file)
    }

    pub(super) fn open(&self, path: &Path) -> io::Result<FileNumber> {
        self.names.get(path).ok_or_else(not_found)
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let found = self.names.rename(from, to);
        self.count();
        found.then_some(()).ok_or_else(not_found)
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let found = self.names.remove(path);
        self.count();
        found.then_some(()).ok_or_else(not_found)
    }

    pub(super) fn move_directory(&mut self, from: &Path, to: Option<&Path>) -> io::Result<()> {
        let moved = |path: &Path| Some(to?.join(path.strip_prefix(from).ok()?));
        for path in self.names.below(from) {
            match moved(&path) {
                Some(new) => self.names.rename(&path, &new),
                None => self.names.remove(&path),
            };
            self.names.sync_directory(path.parent().unwrap_or(from));
        }
        let stores: Vec<_> = self
            .stores
            .extract_if(.., |path, _| path.starts_with(from))
            .collect();
        let stores = stores
            .into_iter()
            .filter_map(|(path, trees)| Some((moved(&path)?, trees)));
        self.stores.extend(stores);
        self.count();
        Ok(())
    }

    pub(super) fn content(&self, file: FileNumber) -> io::Result<&Content> {
        self.contents.get(&file).ok_or_else(not_found)
    }

    fn content_mut(&mut self, file: FileNumber) -> io::Result<&mut Content> {
        self.contents.get_mut(&file).ok_or_else(not_found)
    }

    pub(super) fn write(&mut self, file: FileNumber, offset: usize, bytes: &[u8]) -> io::Result<()> {
        self.require_space((offset + bytes.len()).saturating_sub(self.content(file)?.length()))?;
        self.content_mut(file)?.write(offset, bytes);
        self.count();
        Ok(())
    }

    pub(super) fn set_length(&mut self, file: FileNumber, length: usize) -> io::Result<()> {
        self.content_mut(file)?.set_length(length);
        self.count();
        Ok(())
    }

    pub(super) fn sync(&mut self, file: FileNumber) -> io::Result<()> {
        if !self.count() || self.forgetful {
            return Ok(());
        }
        if std::mem::take(&mut self.fail_next_sync) {
            self.content_mut(file)?.lose_unsynced();
            return Err(io::Error::from_raw_os_error(INPUT_OUTPUT));
        }
        self.content_mut(file)?.sync();
        self.names.sync_file(file);
        Ok(())
    }

    pub(super) fn sync_directory(&mut self, path: &Path) {
        if self.count() && !self.forgetful {
            self.names.sync_directory(path);
        }
    }

    pub(super) fn apply(&mut self, store: &Path, batch: Batch) -> io::Result<()> {
        self.require_space(1)?;
        self.stores.entry(store.to_path_buf()).or_default().apply(batch);
        self.count();
        Ok(())
    }

    pub(super) fn checkpoint(&mut self, store: &Path) -> io::Result<()> {
        let works = self.count() && !self.forgetful;
        let fails = works && std::mem::take(&mut self.fail_next_sync);
        let Some(trees) = self.stores.get_mut(store) else {
            return Ok(());
        };
        if fails {
            trees.lose_unsynced();
            return Err(io::Error::from_raw_os_error(INPUT_OUTPUT));
        }
        if works {
            trees.sync();
        }
        Ok(())
    }

    pub(super) fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let content = self.content(self.open(path)?)?;
        let mut bytes = vec![0; content.length()];
        content.read(0, &mut bytes);
        Ok(bytes)
    }

    pub(super) fn cut(&mut self, path: &Path, length: usize) -> io::Result<()> {
        let content = self.content_mut(self.open(path)?)?;
        content.set_length(length);
        content.sync();
        Ok(())
    }

    pub(super) fn damage(&mut self, path: &Path, offset: usize) -> io::Result<()> {
        let file = self.open(path)?;
        self.content_mut(file)?.flip(offset);
        Ok(())
    }
}

fn not_found() -> io::Error {
    io::Error::from(io::ErrorKind::NotFound)
}
