//! Log entries that followers need after a snapshot. Each checkpoint lets the log be purged up to
//! the previous one. If sending a snapshot takes longer than two checkpoints, the entries after it
//! would be purged when it arrives, and the follower would need another snapshot, again and again.
//!
//! So the leader keeps the entries after a snapshot until the follower has caught up, has left the
//! group, or has let the log grow by `KEPT_BYTES_MAX`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster_proto::NodeId;
use metrics::counter;
use parking_lot::Mutex;
use storage::GroupLog;

/// Maximum size of the log kept for one follower. A slower follower is sent another snapshot.
const KEPT_BYTES_MAX: u64 = 256 << 20;

/// The log entries that this leader keeps for the group's followers.
pub(crate) struct KeptLog {
    group: u64,
    log: GroupLog,
    followers: Mutex<BTreeMap<NodeId, KeptEntries>>,
    next_transfer: AtomicU64,
    bytes_max: u64,
}

/// Log entries kept for one follower.
struct KeptEntries {
    kept_after: u64,
    /// Last entry of the log when the snapshot arrived. The follower has caught up when it has this
    /// entry. `None` while the snapshot is being sent.
    until: Option<u64>,
    /// Bytes appended to the log before the snapshot was sent.
    appended_before: u64,
    /// Number of the snapshot. A later snapshot for the same follower replaces this record.
    sending: u64,
}

/// A snapshot that is being sent. If it does not arrive, its record is dropped: the follower will
/// get a new one.
pub(crate) struct Sending {
    kept: Arc<KeptLog>,
    number: u64,
    has_arrived: bool,
}

impl KeptLog {
    pub(crate) fn new(group: u64, log: GroupLog) -> Self {
        Self {
            group,
            log,
            followers: Mutex::default(),
            next_transfer: AtomicU64::new(0),
            bytes_max: KEPT_BYTES_MAX,
        }
    }

    /// Records that a snapshot is being sent which contains the log up to `index` or further.
    pub(crate) fn send(self: &Arc<Self>, follower: NodeId, index: u64) -> Sending {
        let number = self.next_transfer.fetch_add(1, Ordering::Relaxed);
        let kept = KeptEntries {
            kept_after: index,
            until: None,
            appended_before: self.log.appended_bytes(),
            sending: number,
        };
        self.followers.lock().insert(follower, kept);
        Sending {
            kept: self.clone(),
            number,
            has_arrived: false,
        }
    }

    /// The index up to which the log may be purged: `index`, or less if followers need entries
    /// before it. `matched` returns how far a follower has the log; none if it no longer belongs to
    /// the group.
    pub(crate) fn purgeable(&self, index: u64, matched: impl Fn(NodeId) -> Option<u64>) -> u64 {
        let mut followers = self.followers.lock();
        followers.retain(|follower, kept| {
            let Some(matched) = matched(*follower) else {
                return false;
            };
            kept.kept_after = kept.kept_after.max(matched);
            if kept.until.is_some_and(|until| matched >= until) {
                return false;
            }
            let bytes = self.log.appended_bytes().saturating_sub(kept.appended_before);
            if bytes > self.bytes_max {
                self.give_up(*follower, bytes);
                return false;
            }
            true
        });
        let kept = followers.values().map(|kept| kept.kept_after).min();
        kept.map_or(index, |kept_after| kept_after.min(index))
    }

    fn give_up(&self, follower: NodeId, bytes: u64) {
        counter!("flotilla_replication_followers_given_up_total").increment(1);
        tracing::warn!(
            group = self.group,
            follower = follower.to_string(),
            bytes,
            "a replica is too slow to catch up after a snapshot: it will be sent another one"
        );
    }
}

impl Sending {
    /// Records that the follower has installed the snapshot. Entries are kept until it has caught
    /// up.
    pub(crate) fn arrived(mut self) {
        self.has_arrived = true;
        let last = self.kept.log.state().last.map_or(0, |last| last.index);
        let mut followers = self.kept.followers.lock();
        let mut kept = followers.values_mut();
        if let Some(kept) = kept.find(|kept| kept.sending == self.number) {
            kept.until = Some(last);
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        if !self.has_arrived {
            let mut followers = self.kept.followers.lock();
            followers.retain(|_, kept| kept.sending != self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use cluster_proto::raft::{Entry, LogId, entry::Payload};
    use storage::{LogOptions, RaftLog, Writing};

    use super::*;

    const FOLLOWER: NodeId = NodeId(7);
    const OTHER: NodeId = NodeId(8);

    fn kept_log(bytes_max: u64) -> (Arc<KeptLog>, GroupLog) {
        let files = tempfile::tempdir().unwrap();
        let options = LogOptions {
            writing: Writing::at_once(),
            ..LogOptions::default()
        };
        let log = RaftLog::open(files.path(), options).unwrap().group(1).unwrap();
        let kept = KeptLog {
            bytes_max,
            ..KeptLog::new(1, log.clone())
        };
        (Arc::new(kept), log)
    }

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry {
            log_id: Some(LogId { leader: None, index }),
            payload: Some(Payload::Normal(vec![0; bytes].into())),
        }
    }

    #[test]
    fn the_log_behind_a_snapshot_is_kept_until_the_follower_has_caught_up() {
        let (kept, log) = kept_log(1000);
        assert_eq!(kept.purgeable(50, |_| Some(0)), 50);

        let sending = kept.send(FOLLOWER, 50);
        assert_eq!(kept.purgeable(90, |_| Some(0)), 50);
        log.append(vec![entry(140, 1)], Box::new(|_| ()));
        sending.arrived();
        assert_eq!(kept.purgeable(120, |_| Some(50)), 50);
        assert_eq!(
            kept.purgeable(150, |_| Some(110)),
            110,
            "entries that the follower has are purged"
        );
        assert_eq!(
            kept.purgeable(200, |_| Some(140)),
            200,
            "the follower has caught up"
        );
    }

    #[test]
    fn nothing_is_kept_for_a_snapshot_that_did_not_arrive_or_a_replica_that_left() {
        let (kept, _) = kept_log(1000);
        let failed = kept.send(FOLLOWER, 50);
        let second = kept.send(FOLLOWER, 70);
        drop(failed);
        assert_eq!(
            kept.purgeable(90, |_| Some(0)),
            70,
            "the second snapshot is still being sent"
        );
        drop(second);
        assert_eq!(kept.purgeable(90, |_| Some(0)), 90);

        kept.send(OTHER, 100).arrived();
        assert_eq!(kept.purgeable(120, |_| None), 120);
    }

    #[test]
    fn a_follower_that_is_too_slow_is_given_up() {
        let (kept, log) = kept_log(1500);
        let sending = kept.send(FOLLOWER, 0);
        let append = |index| log.append(vec![entry(index, 600)], Box::new(|_| ()));
        append(0);
        append(1);
        sending.arrived();
        assert_eq!(kept.purgeable(9, |_| Some(0)), 0);
        append(2);
        assert_eq!(kept.purgeable(9, |_| Some(0)), 9);
    }
}
