//! Restores streams and groups from a backup, and finds the groups that get no backlog.
//!
//! A group is a shared subscription, and its backlog is the stream that stores its messages. Unless
//! an operator has declared the group, the backlog exists only while the group has members.

use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{OpenGroup, RestoreRecord, Stream, StreamRecord};
use cluster::{GroupLimit, STREAMS_MAX, StreamError};
use tokio::time::{sleep, timeout};

use super::Operator;
use crate::ops::groups;

/// Size from which a log entry gets no further messages.
const ENTRY_BYTES: usize = 512 << 10;
/// Time for restored members to become known to this node, and the interval of the check.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(10);
const MEMBERS_INTERVAL: Duration = Duration::from_millis(20);

impl Operator {
    /// The groups with persistent members that get no backlog because of a limit, ordered by name.
    pub fn groups_without_backlog(&self) -> Vec<(String, GroupLimit)> {
        let lacking = groups::without_backlog(&self.node).into_iter();
        lacking
            .filter_map(|(group, limit)| Some((group.to_string(), limit?)))
            .collect()
    }

    /// Appends messages to the partitions of a stream, in order. Returns the number of those that
    /// were not restored before.
    ///
    /// # Errors
    /// The stream was deleted, or a partition has no leader with a quorum. Some messages may be
    /// stored.
    pub async fn restore_records(
        &self,
        stream: &Stream,
        partitions: Vec<Vec<(RestoreRecord, StreamRecord)>>,
    ) -> Result<u64, StreamError> {
        let streams = self.node.cluster.streams();
        let mut restored = 0;
        for (partition, records) in partitions.into_iter().enumerate() {
            let mut entry = Vec::new();
            let mut bytes = 0;
            let mut left = records.len();
            for (record, message) in records {
                bytes += message.publication.len();
                entry.push((record, message));
                left -= 1;
                if bytes >= ENTRY_BYTES || left == 0 {
                    restored += streams
                        .restore(stream, partition, std::mem::take(&mut entry))
                        .await?;
                    bytes = 0;
                }
            }
        }
        Ok(restored)
    }

    /// Returns the backlog of an undeclared group whose members were restored, and creates it if
    /// necessary. Waits for the members, since a group without any is deleted.
    ///
    /// # Errors
    /// The group has no persistent member, or the cluster cannot create its backlog.
    pub async fn reopen_group(&self, name: &str, open: OpenGroup) -> Result<Arc<Stream>, StreamError> {
        let router = &self.node.dispatcher.router;
        let streams = self.node.cluster.streams();
        let has_members = async {
            while router.group(name).is_none_or(|group| group.persistent() == 0) {
                sleep(MEMBERS_INTERVAL).await;
            }
        };
        timeout(MEMBERS_TIMEOUT, has_members).await.map_err(|_| {
            StreamError::Conflict(format!(
                "{name:?} has no persistent member: declare the group, and repeat the restore"
            ))
        })?;
        if let Some(stream) = streams.find(name) {
            return Ok(stream);
        }
        let opened = streams.open_group(name, open).await?;
        opened.ok_or_else(|| {
            StreamError::Conflict(format!(
                "the cluster has {STREAMS_MAX} streams and groups, which is the limit: delete one"
            ))
        })
    }
}
