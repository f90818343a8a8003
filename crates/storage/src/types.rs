//! Types that the log, the state store and the simulated disk share.

use std::ops::ControlFlow;

/// The number of a Raft group in a node's log and state store.
pub type GroupId = u64;

/// The bit that distinguishes a group's tree of message bodies from its tree of records.
const BODIES: u64 = 1 << 63;

/// The tree with the bodies of a group's messages.
pub(crate) fn bodies_tree(group: GroupId) -> u64 {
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
}
