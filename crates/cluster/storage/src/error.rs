//! Errors of the data directory. A failed sync of the Raft log is not among them, because it ends
//! the process.

use std::io;
use std::path::{Path, PathBuf};

/// Advice for damage that the node cannot repair. The damaged files should be kept until the node
/// has its data again.
const RESTORE: &str = "If the node cannot repair this from a majority of other nodes, stop it, move its data directory away \
                       and start it again. Restore the only node of a cluster from a backup";
/// The error number EIO.
const INPUT_OUTPUT: i32 = 5;

/// A failed operation on the data directory.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The disk is full.
    #[error(
        "no space is left for {path}. Nothing is lost: free space on that disk, and start the node again"
    )]
    NoSpace {
        /// The file that could not be written.
        path: PathBuf,
    },
    /// A file or directory could not be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// Another process has the data directory open.
    #[error("{path} is used by another process; two nodes cannot share a data directory")]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The source of a recovery is not a node's data directory.
    #[error("{path} has no data of a node")]
    NoData {
        /// The directory.
        path: PathBuf,
    },
    /// The destination of an export does not accept it.
    #[error("writing the export: {0}. The data directory is unchanged: export it to another place")]
    Export(io::Error),
    /// A recovery would overwrite a node's data.
    #[error("{path} has the data of a node: recover into an empty data directory")]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory has a part of a recovery's result.
    #[error(
        "the recovery into {path} was interrupted: repeat `flotilla recover --from` with the surviving disks"
    )]
    Recovering {
        /// The data directory.
        path: PathBuf,
    },
    /// The identity file cannot be read.
    #[error("{path} is damaged: {detail}. If there is a copy of this file, restore only the file. {RESTORE}")]
    Identity {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        detail: String,
    },
    /// The data directory has the layout of another version.
    #[error(
        "the data in {path} has layout {found} and this version reads layout {ours}: start the version that wrote it, \
         or a later one"
    )]
    Layout {
        /// The data directory.
        path: PathBuf,
        /// The layout of the data.
        found: u64,
        /// The layout that this version reads and writes.
        ours: u64,
    },
    /// An error of the Raft log's engine.
    #[error("the Raft log: {0}")]
    Log(#[from] raft_engine::Error),
    /// An error of the state store.
    #[error("the state store: {0}")]
    State(#[from] sled::Error),
    /// Data that was durable is missing or damaged. It can be restored from replicas on other
    /// nodes.
    #[error("{what} in {path} is damaged: {detail}. {RESTORE}")]
    DataDamaged {
        /// The damaged part of the data.
        what: &'static str,
        /// The directory of the damaged part.
        path: PathBuf,
        /// A description of the damage.
        detail: String,
    },
    /// The Raft log was closed, or failed and accepts nothing more.
    #[error("{0}")]
    LogEnded(&'static str),
    /// The group's log was removed, and its state is still to be removed.
    #[error("group {group} was removed from this node, but its state still exists: finish the removal first")]
    HalfRemoved {
        /// The group.
        group: u64,
    },
    /// The node already belongs to another cluster.
    #[error(
        "this node belongs to cluster {ours}, not to {theirs}: a node needs an empty data directory to join another cluster"
    )]
    OtherCluster {
        /// The id of the node's cluster.
        ours: String,
        /// The id of the requested cluster.
        theirs: String,
    },
    /// A stored record cannot be decoded.
    #[error("{what} is damaged: {detail}. {RESTORE}")]
    Damaged {
        /// The kind of record.
        what: &'static str,
        /// A description of the damage.
        detail: String,
    },
}

impl StorageError {
    /// Whether stored data of the log, the state store or a segment is missing or unreadable.
    pub fn is_damage(&self) -> bool {
        use raft_engine::Error as Log;
        match self {
            Self::DataDamaged { .. }
            | Self::Damaged { .. }
            | Self::Log(Log::Corruption(_) | Log::Codec(_) | Log::Protobuf(_))
            | Self::State(sled::Error::Corruption { .. }) => true,
            Self::Log(Log::Io(error)) | Self::State(sled::Error::Io(error)) => is_unreadable(error),
            _ => false,
        }
    }

    /// Describes damaged data without its directory, and without the advice for a running node.
    pub fn damage(&self) -> Option<String> {
        match self {
            Self::DataDamaged { what, detail, .. } | Self::Damaged { what, detail } => {
                Some(format!("{what} is damaged: {detail}"))
            }
            Self::Identity { detail, .. } => Some(format!("the file IDENTITY is damaged: {detail}")),
            _ => self.is_damage().then(|| self.to_string()),
        }
    }

    /// The error for a stored record that cannot be decoded.
    pub fn damaged(what: &'static str, detail: impl ToString) -> Self {
        let detail = detail.to_string();
        Self::Damaged { what, detail }
    }

    /// The error for damaged files of the Raft log.
    pub(crate) fn damaged_log(directory: &Path, detail: String) -> Self {
        Self::DataDamaged {
            what: "the Raft log",
            path: directory.to_path_buf(),
            detail,
        }
    }

    /// Converts an operating system error about a file.
    pub fn of_file(path: &Path, source: io::Error) -> Self {
        let path = path.to_path_buf();
        if is_full(&source) {
            Self::NoSpace { path }
        } else {
            Self::File { path, source }
        }
    }
}

/// Whether a read failed because the data is not on the disk.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof || error.raw_os_error() == Some(INPUT_OUTPUT)
}

/// Whether a write failed because the disk is full or the user's disk quota is exhausted.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        io::Error::other(error)
    }
}
