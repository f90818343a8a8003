//! Types that the log and the state store share.

use std::ops::ControlFlow;

/// The number of a Raft group in a node's log and state store.
pub type GroupId = u64;

/// The bit that distinguishes a group's tree of message bodies from its tree of records.
const BODIES: u64 = 1 << 63;

/// The tree with the bodies of a group's messages.
pub fn bodies_tree(group: GroupId) -> u64 {
    group | BODIES
}

/// Receives a key and its value, and decides whether the scan continues.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>;

/// A change of one key: its new value, or `None` to remove it.
pub(crate) type Write = (Vec<u8>, Option<Vec<u8>>);

/// The size and the free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes available to the node's user.
    pub free_bytes: u64,
    /// The size of the file system in bytes.
    pub total_bytes: u64,
    /// The free bytes and those of the node's own files. All that is sized for the disk follows
    /// this.
    pub usable_bytes: u64,
    /// Whether less is free than the file system shows, because of its inodes or a quota.
    pub is_restricted: bool,
}

impl DiskSpace {
    /// The size of a file system that reports none. Only a failed write shows its end.
    pub(crate) const UNKNOWN_BYTES: u64 = 1 << 50;

    /// A file system that the node has to itself.
    pub const fn dedicated(free_bytes: u64, total_bytes: u64) -> Self {
        Self {
            free_bytes,
            total_bytes,
            usable_bytes: total_bytes,
            is_restricted: false,
        }
    }

    /// Whether the file system reports its size.
    pub const fn is_known(self) -> bool {
        self.total_bytes != Self::UNKNOWN_BYTES
    }

    /// The space that the node's own files take.
    pub const fn own_bytes(self) -> u64 {
        self.usable_bytes.saturating_sub(self.free_bytes)
    }
}
