//! The wait for a restore, the record of backups, and the saved offsets of consumers.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The explanation of a cluster that waits for a restore.
pub const AWAITS_RESTORE: &str = "the cluster waits for a restore, and admits no client: run `flotilla ctl \
                                  restore`, or `flotilla ctl cluster open`";
/// The length of a cluster's id, and so of [`Original::name_id`].
pub const CLUSTER_ID_DIGITS: usize = 32;
/// The default of [`Opening::will_wait_s`].
pub const WILL_WAIT_S: u32 = 600;

/// The header with [`SavedLines`] in JSON.
pub const SAVED_LINES_HEADER: &str = "flotilla-saved-lines";

/// The lines of a backup that a request restores. The cluster restores each of them only once.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct SavedLines {
    /// Id of the backup, 16 hexadecimal digits.
    pub backup: String,
    /// The number of each item's line. Rules, offsets, a stream's messages, and each thousand
    /// entries of an import have only one.
    pub numbers: Vec<u64>,
    /// Lines that are restored, at the latest with this request. They keep the record short.
    pub done: Range<u64>,
    /// The backup is of another cluster.
    pub is_foreign: bool,
    /// The tenant whose backup it is. Its deletion lets the lines be restored again.
    pub tenant: Option<String>,
}

/// The cluster whose backup is being restored.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Original {
    /// `name_id` in its status, or `cluster_id` if it had none.
    pub name_id: String,
    /// Id of the backup, 16 hexadecimal digits. A waiting cluster takes only one.
    pub backup: String,
    /// The age of the backup. A replacement counts it as its last one.
    pub taken: TakenBackup,
}

/// The way in which a waiting cluster opens.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Opening {
    /// It replaces the original: it takes its names in Kafka and at bridged brokers, and publishes
    /// the restored wills. Otherwise it is a copy.
    #[serde(default)]
    pub replace: bool,
    /// Seconds for which these wills wait for their clients. Default: 600.
    #[schema(nullable = false)]
    pub will_wait_s: Option<u32>,
}

/// The age of a complete backup.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TakenBackup {
    /// Seconds since its start.
    pub age_s: u32,
    /// The age from which an alarm reports it. 0: never. Default: as before, and 26 hours at first.
    #[schema(nullable = false)]
    pub alert_after_s: Option<u64>,
}

/// The position of an integration that consumes from Kafka.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SavedOffset {
    /// Name of the integration.
    pub integration: String,
    /// Topic in Kafka.
    pub topic: String,
    /// Partition of that topic.
    pub partition: u32,
    /// The first record that was not finished.
    pub offset: u64,
    /// Metadata of the commit.
    #[serde(default)]
    pub metadata: String,
}

/// The offsets of all consumers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct SavedOffsets {
    /// Offsets, sorted by integration.
    pub items: Vec<SavedOffset>,
    /// One note for each topic in which a consumer has recorded no position yet.
    pub notes: Vec<String>,
}
