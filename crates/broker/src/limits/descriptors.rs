//! File descriptors that clients must leave to the node: for its log and checkpoints, its peers and
//! the admin listener.

use std::os::fd::{AsRawFd, RawFd};

use rustix::process::{Resource, getrlimit};

/// Descriptors that are kept free. With a low limit, a quarter of it is.
pub const RESERVED: u64 = 512;

/// Whether an accepted socket may stay open. The limit is read each time: it can change while the
/// node runs.
pub(crate) fn leaves_reserve(socket: &impl AsRawFd) -> bool {
    let limit = getrlimit(Resource::Nofile).current;
    limit.is_none_or(|limit| is_below_reserve(socket.as_raw_fd(), limit))
}

/// The system hands out the lowest free number, so a high one means that all below it are in use.
fn is_below_reserve(descriptor: RawFd, limit: u64) -> bool {
    u64::from(descriptor.unsigned_abs()) < limit - RESERVED.min(limit / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_descriptors_are_reserved() {
        for (limit, first_reserved) in [(1024, 768), (65_536, 65_024)] {
            assert!(is_below_reserve(first_reserved - 1, limit));
            assert!(!is_below_reserve(first_reserved, limit));
        }
    }
}
