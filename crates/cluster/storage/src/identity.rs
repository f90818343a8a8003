//! The node's identity: a random number stored with its data, independent of the host name. A node
//! with an empty disk is a new node.

mod release;
mod set_aside;
mod transfer;

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
pub use transfer::{RecoveryDir, export};

use crate::files::{Mount, failed};
use crate::{DiskMeter, Files, Lock, StorageError};

/// The layout of the data directory. Each write of the identity records it, and a start writes the
/// identity before any data. So versions without this layout refuse the directory from then on.
pub const LAYOUT: u64 = 4;
/// The earliest layout that can be opened.
const FIRST_LAYOUT: u64 = 2;
/// The directories of the Raft log, the state store and the segment files.
const PARTS: [&str; 3] = ["log", "state", "segments"];

/// A data directory, locked against other processes.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    files: Mount,
    meter: DiskMeter,
    _lock: Lock,
    /// Held while the identity is changed.
    changing: Mutex<()>,
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// A random number, drawn for an empty data directory.
    pub node_id: u64,
    /// The node's cluster. Absent until the node has joined one.
    pub cluster_id: Option<String>,
    /// The number of shard groups of the cluster.
    pub shards: u16,
    /// Starts at 1, and increases with each start and each return to the cluster after the node was
    /// declared down.
    pub incarnation: u64,
}

impl DataDir {
    /// Locks the directory, and creates it if necessary.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        Self::open_on(&Files::Real, path)
    }

    /// Locks the directory on the given disk, and creates it if necessary.
    pub fn open_on(files: &Files, path: &Path) -> Result<Self, StorageError> {
        let files = files.mount();
        files.create_directory(path)?;
        let lock = files.lock(&path.join("LOCK"))?;
        let data_dir = Self {
            path: path.to_path_buf(),
            meter: DiskMeter::on(files.clone(), path),
            files,
            _lock: lock,
            changing: Mutex::default(),
        };
        data_dir.finish_setting_aside()?;
        Ok(data_dir)
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The meter of the directory's disk.
    pub fn meter(&self) -> &DiskMeter {
        &self.meter
    }

    pub(crate) fn mount(&self) -> &Mount {
        &self.files
    }

    /// Fails if the directory has only a part of a recovery's result.
    pub fn check_no_unfinished_recovery(&self) -> Result<(), StorageError> {
        if self.files.exists(&self.path.join(transfer::RECOVERING)) {
            return Err(StorageError::Recovering {
                path: self.path.clone(),
            });
        }
        Ok(())
    }

    /// Reads the identity, or creates one with `shards` shard groups and no cluster. Counts this
    /// start. The change is durable when this returns.
    pub fn start_identity(&self, shards: u16) -> Result<Identity, StorageError> {
        self.check_no_unfinished_recovery()?;
        self.change(Some(shards), |identity| {
            identity.incarnation += 1;
            Ok(())
        })
    }

    /// Assigns the node to a cluster permanently. The change is durable when this returns. Joining
    /// the same cluster again has no effect.
    pub fn adopt(&self, cluster_id: &str) -> Result<Identity, StorageError> {
        self.change(None, |identity| match &identity.cluster_id {
            Some(ours) if ours != cluster_id => Err(StorageError::OtherCluster {
                ours: ours.clone(),
                theirs: cluster_id.to_owned(),
            }),
            _ => {
                identity.cluster_id = Some(cluster_id.to_owned());
                Ok(())
            }
        })
    }

    /// Changes the number of shards of a node that has no cluster yet, and so no shard. The change
    /// is durable when this returns.
    pub fn change_shards(&self, shards: u16) -> Result<Identity, StorageError> {
        self.change(None, |identity| match identity.cluster_id {
            Some(_) => Err(StorageError::Identity {
                path: self.path.join("IDENTITY"),
                detail: "the number of shards cannot change: the node belongs to a cluster".into(),
            }),
            None => {
                identity.shards = shards;
                Ok(())
            }
        })
    }

    /// Reads a small text file of the data directory. `None`: it does not exist.
    pub fn read_text(&self, name: &str) -> Result<Option<String>, StorageError> {
        let path = self.path.join(name);
        match self.files.read(&path) {
            Ok(text) => Ok(Some(String::from_utf8_lossy(&text).into_owned())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&path)(error)),
        }
    }

    /// Replaces a small text file. The change is durable when this returns.
    pub fn write_text(&self, name: &str, text: &str) -> Result<(), StorageError> {
        self.files.replace(&self.path.join(name), text.as_bytes())
    }

    /// The identity. `None`: the node was never started.
    pub fn identity(&self) -> Result<Option<Identity>, StorageError> {
        let Some(text) = self.read_text("IDENTITY")? else {
            return Ok(None);
        };
        let damaged = |detail| StorageError::Identity {
            path: self.path.join("IDENTITY"),
            detail,
        };
        let found = layout_of(&text).map_err(damaged)?;
        if !(FIRST_LAYOUT..=LAYOUT).contains(&found) {
            return Err(StorageError::Layout {
                path: self.path.clone(),
                found,
                ours: LAYOUT,
            });
        }
        Identity::parse(&text).map(Some).map_err(damaged)
    }

    /// Assigns the node to a new cluster of its own. The change is durable when this returns.
    pub fn change_cluster(&self, cluster_id: &str) -> Result<Identity, StorageError> {
        self.change(None, |identity| {
            identity.cluster_id = Some(cluster_id.to_owned());
            Ok(())
        })
    }

    /// Increases the incarnation of the running node. The change is durable when this returns.
    pub fn bump_incarnation(&self) -> Result<Identity, StorageError> {
        self.change(None, |identity| {
            identity.incarnation += 1;
            Ok(())
        })
    }

    fn change(
        &self,
        shards_if_new: Option<u16>,
        change: impl FnOnce(&mut Identity) -> Result<(), StorageError>,
    ) -> Result<Identity, StorageError> {
        let _changing = self.changing.lock();
        let path = self.path.join("IDENTITY");
        let before = self.identity()?;
        let mut identity = match (before.clone(), shards_if_new) {
            (Some(identity), _) => identity,
            (None, Some(shards)) => Identity::draw(shards, &self.files),
            (None, None) => return Err(failed(&path)(io::Error::from(io::ErrorKind::NotFound))),
        };
        change(&mut identity)?;
        if before.as_ref() != Some(&identity) {
            self.files.replace(&path, identity.to_text().as_bytes())?;
        }
        Ok(identity)
    }
}

impl Identity {
    fn draw(shards: u16, files: &Mount) -> Self {
        // Zero means "no node" in the protocol.
        let node_id = (files.random() as u64).max(1);
        Self {
            node_id,
            cluster_id: None,
            shards,
            incarnation: 0,
        }
    }

    fn to_text(&self) -> String {
        let Self {
            node_id,
            cluster_id,
            shards,
            incarnation,
        } = self;
        let cluster = cluster_id
            .as_ref()
            .map(|cluster_id| format!("cluster = {cluster_id}\n"))
            .unwrap_or_default();
        format!(
            "layout = {LAYOUT}\nnode = {node_id:016x}\n{cluster}shards = {shards}\nincarnation = {incarnation}\n"
        )
    }

    fn parse(text: &str) -> Result<Self, String> {
        let find = |name: &str| find(text, name);
        let field = |name: &str| find(name).ok_or_else(|| format!("`{name}` is missing"));
        let number = |name: &str| {
            field(name)?
                .parse::<u64>()
                .map_err(|error| format!("`{name}`: {error}"))
        };
        let node_id = u64::from_str_radix(field("node")?, 16).map_err(|error| format!("`node`: {error}"))?;
        let shards = u16::try_from(number("shards")?).map_err(|error| format!("`shards`: {error}"))?;
        Ok(Self {
            node_id,
            cluster_id: find("cluster").map(str::to_owned),
            shards,
            incarnation: number("incarnation")?,
        })
    }
}

fn find<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .filter_map(|line| line.split_once('='))
        .find(|(key, _)| key.trim() == name)
        .map(|(_, value)| value.trim())
}

/// Data of the first layout has no layout number.
fn layout_of(text: &str) -> Result<u64, String> {
    match find(text, "layout") {
        Some(layout) => layout.parse().map_err(|error| format!("`layout`: {error}")),
        None if find(text, "node").is_some() => Ok(1),
        None => Err("`layout` and `node` are missing".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_keeps_the_identity_and_counts_the_incarnation() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path()).unwrap().start_identity(16).unwrap();
        let second = DataDir::open(dir.path()).unwrap().start_identity(16).unwrap();

        assert_eq!(first.incarnation, 1);
        assert_eq!(
            second,
            Identity {
                incarnation: 2,
                ..first
            }
        );
    }

    #[test]
    fn a_text_that_was_written_is_there_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert_eq!(data_dir.read_text("CLOCK").unwrap(), None);
        data_dir.write_text("CLOCK", "1").unwrap();
        data_dir.write_text("CLOCK", "2").unwrap();
        drop(data_dir);
        let data_dir = DataDir::open(dir.path()).unwrap();
        assert_eq!(data_dir.read_text("CLOCK").unwrap().as_deref(), Some("2"));
    }

    #[test]
    fn an_identity_of_layout_2_is_read_and_written_back_with_the_latest_layout() {
        let text = "layout = 2\nnode = 00000000000000ab\ncluster = one\nshards = 16\nincarnation = 7\n";
        let identity = Identity {
            node_id: 0xab,
            cluster_id: Some("one".to_owned()),
            shards: 16,
            incarnation: 7,
        };
        assert_eq!(Identity::parse(text), Ok(identity.clone()));
        assert_eq!(identity.to_text(), text.replace("layout = 2", "layout = 4"));
    }

    #[test]
    fn two_empty_directories_are_two_nodes_of_no_cluster() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [one, other] = dirs
            .each_ref()
            .map(|dir| DataDir::open(dir.path()).unwrap().start_identity(16).unwrap());

        assert_ne!(one.node_id, other.node_id);
        assert_eq!([one.cluster_id, other.cluster_id], [None, None]);
    }

    #[test]
    fn a_node_belongs_to_the_cluster_that_adopted_it_and_to_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        let drawn = data_dir.start_identity(16).unwrap();

        let adopted = data_dir.adopt("one").unwrap();
        let again = data_dir.adopt("one").unwrap();
        let refused = data_dir.adopt("other").unwrap_err();
        drop(data_dir);
        let restarted = DataDir::open(dir.path()).unwrap().start_identity(16).unwrap();

        assert_eq!(adopted.cluster_id.as_deref(), Some("one"));
        assert_eq!((adopted.node_id, adopted.incarnation), (drawn.node_id, 1));
        assert_eq!(again, adopted);
        assert!(matches!(refused, StorageError::OtherCluster { .. }));
        assert_eq!(
            restarted,
            Identity {
                incarnation: 2,
                ..adopted
            }
        );
    }

    #[test]
    fn a_new_incarnation_while_running_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(dir.path()).unwrap();
        data_dir.start_identity(16).unwrap();

        assert_eq!(data_dir.bump_incarnation().unwrap().incarnation, 2);
        drop(data_dir);

        let restarted = DataDir::open(dir.path()).unwrap().start_identity(16).unwrap();
        assert_eq!(restarted.incarnation, 3);
    }

    #[test]
    fn data_of_an_older_or_a_newer_layout_is_refused_and_left_as_it_is() {
        for (layout, found) in [("", 1), ("layout = 5\n", 5)] {
            let dir = tempfile::tempdir().unwrap();
            let text = format!("{layout}node = 00000000000000ab\nshards = 16\nincarnation = 7\n");
            let path = dir.path().join("IDENTITY");
            std::fs::write(&path, &text).unwrap();

            let refused = DataDir::open(dir.path()).unwrap().start_identity(16).unwrap_err();

            assert!(
                refused
                    .to_string()
                    .contains(&format!("has layout {found} and this version reads layout 4"))
            );
            assert_eq!(std::fs::read_to_string(path).unwrap(), text);
        }
    }

    #[test]
    fn a_second_process_is_refused_the_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let _first = DataDir::open(dir.path()).unwrap();

        let refused = DataDir::open(dir.path()).unwrap_err();

        assert!(matches!(refused, StorageError::InUse { .. }));
        assert!(refused.to_string().contains("used by another process"));
    }

    #[test]
    fn a_damaged_identity_is_not_replaced_by_a_new_one() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("IDENTITY"), "layout = 2\nnode = zz\n").unwrap();

        let refused = DataDir::open(dir.path()).unwrap().start_identity(16).unwrap_err();

        assert!(matches!(refused, StorageError::Identity { .. }));
    }
}
