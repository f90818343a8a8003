//! The node's identity on its disk: its cluster, and its incarnation, which counts its starts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_proto::Incarnation;
use parking_lot::Mutex;
use storage::{DataDir, Identity, StorageError};

use crate::base::StartError;

/// The node's cluster and incarnation, and the data directory that records them.
pub(crate) struct NodeIdentity {
    incarnation: AtomicU64,
    /// Empty until the node belongs to a cluster.
    cluster_id: Mutex<String>,
    pub(crate) data_dir: Arc<DataDir>,
}

impl NodeIdentity {
    pub(crate) fn new(identity: Identity, data_dir: Arc<DataDir>) -> Self {
        Self {
            incarnation: AtomicU64::new(identity.incarnation),
            cluster_id: Mutex::new(identity.cluster_id.unwrap_or_default()),
            data_dir,
        }
    }

    /// Counts the starts of the node, and its returns after it was declared down.
    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::Acquire))
    }

    /// Begins the next incarnation, once it is on the disk.
    pub(crate) fn begin_incarnation(&self) -> Result<Incarnation, StorageError> {
        let identity = self.data_dir.bump_incarnation()?;
        self.incarnation.store(identity.incarnation, Ordering::Release);
        Ok(Incarnation(identity.incarnation))
    }

    /// The id of the node's cluster; empty until it belongs to one.
    pub(crate) fn cluster_id(&self) -> String {
        self.cluster_id.lock().clone()
    }

    pub(crate) fn has_cluster(&self) -> bool {
        !self.cluster_id.lock().is_empty()
    }

    /// Records the cluster that the node belongs to.
    pub(crate) fn adopt_cluster(&self, cluster_id: &str) -> Result<(), StartError> {
        self.data_dir.adopt(cluster_id)?;
        *self.cluster_id.lock() = cluster_id.to_owned();
        Ok(())
    }

    /// Records a cluster that the node founds alone. It replaces one that the node has no log of.
    pub(crate) fn found_cluster(&self, cluster_id: &str) -> Result<(), StartError> {
        self.data_dir.change_cluster(cluster_id)?;
        *self.cluster_id.lock() = cluster_id.to_owned();
        Ok(())
    }

    /// Writes a small file in the data directory. Blocks.
    pub(crate) fn write_text(&self, file: &str, text: &str) -> Result<(), StorageError> {
        self.data_dir.write_text(file, text)
    }
}

/// The first series of an incarnation. A node numbers its proposals within a *series*, so that
/// shards recognize repetitions. Each incarnation has room for 2^20 series.
pub(crate) fn first_series(incarnation: Incarnation) -> u64 {
    incarnation.0 << 20
}
