//! File descriptors that clients must leave to the node: for its log and checkpoints, its peers and
//! the admin listener.

use std::os::fd::{AsRawFd, RawFd};

use rustix::process::{Resource, getrlimit};

/// The number of descriptors that are kept free, but at most a quarter of the limit.
pub const RESERVED: u64 = 512;
/// Sockets that are accepted before the limit is read again. It can change while the node runs.
const SOCKETS_PER_READ: u32 = 16;

/// The limit of open files, as a listener has read it last.
#[derive(Default)]
pub struct DescriptorLimit {
    limit: u64,
    sockets_until_read: u32,
}

impl DescriptorLimit {
    /// Whether an accepted socket may stay open. A refusal is always based on the current limit.
    pub fn leaves_reserve(&mut self, socket: &impl AsRawFd) -> bool {
        let descriptor = socket.as_raw_fd();
        if self.sockets_until_read == 0 || !is_below_reserve(descriptor, self.limit) {
            self.limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            self.sockets_until_read = SOCKETS_PER_READ;
        }
        self.sockets_until_read -= 1;
        is_below_reserve(descriptor, self.limit)
    }
}

/// The system hands out the lowest free number, so a high one means that all below it are in use.
fn is_below_reserve(descriptor: RawFd, limit: u64) -> bool {
    u64::from(descriptor.unsigned_abs()) < limit - RESERVED.min(limit / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_limit_is_noticed() {
        let outdated = |limit| DescriptorLimit {
            limit,
            sockets_until_read: 1,
        };
        assert!(outdated(1).leaves_reserve(&std::io::stderr()));
        let mut lowered = outdated(u64::MAX);
        assert!(lowered.leaves_reserve(&RawFd::MAX));
        assert!(!lowered.leaves_reserve(&RawFd::MAX));
    }

    #[test]
    fn the_highest_descriptors_are_reserved() {
        for (limit, first_reserved) in [(1024, 768), (65_536, 65_024)] {
            assert!(is_below_reserve(first_reserved - 1, limit));
            assert!(!is_below_reserve(first_reserved, limit));
        }
    }
}
