//! Limits the bytes that a client's socket has accepted, but not sent yet.
//!
//! By default the kernel accepts megabytes. A PINGRESP would wait behind them, and one large
//! message to a fleet would use up the kernel's memory for sockets.

use std::os::fd::{AsFd, AsRawFd, RawFd};

/// The lowest limit, which sockets inherit from their listener.
pub(crate) const LIMIT_MIN: u32 = 4 << 10;
/// The highest limit on a node with many sockets. It costs a saturated connection with large
/// messages about 15 % more CPU time, so the first sockets may exceed it.
const CROWDED_LIMIT_MAX: u32 = 32 << 10;
/// The first descriptor to which `CROWDED_LIMIT_MAX` applies. The system hands out the lowest free
/// descriptor, so a high one means that many are open.
const FIRST_CROWDED: RawFd = 256;

/// Returns the limit for a socket that is written `portion` bytes at a time. The limit is rounded
/// down to a power of two, so that it rarely has to be set again.
pub(crate) fn limit_for(socket: &impl AsFd, portion: u32) -> u32 {
    let limit = LIMIT_MIN.max(1 << portion.ilog2());
    if socket.as_fd().as_raw_fd() < FIRST_CROWDED {
        limit
    } else {
        limit.min(CROWDED_LIMIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::fcntl_dupfd_cloexec;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn one_of_many_sockets_takes_little_for_a_client_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(64 << 10).unwrap();
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();

        let one_of_many = fcntl_dupfd_cloexec(&stream, FIRST_CROWDED).unwrap();
        sockets::limit_unsent(&stream, limit_for(&one_of_many, u32::MAX));

        stream.writable().await.unwrap();
        let taken = stream.try_write(&vec![0; 1 << 20]).unwrap();
        assert!(taken < 256 << 10, "the socket took {taken} bytes");
    }
}
