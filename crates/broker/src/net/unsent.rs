//! The bytes that a client's socket has taken, but not sent yet. The kernel allows megabytes. Replies
//! would wait behind them, and one large message to a fleet would use up its memory for sockets.

use std::os::fd::{AsFd, AsRawFd, RawFd};

use socket2::SockRef;
use tracing::debug;

/// The lowest limit, which sockets inherit from their listener.
pub(crate) const LIMIT_MIN: u32 = 4 << 10;
/// The highest limit on a node with many sockets. It costs a saturated connection with large messages
/// about 15 % more CPU time, so the first sockets may exceed it.
const CROWDED_LIMIT_MAX: u32 = 32 << 10;
/// The system hands out the lowest free descriptor, so fewer sockets than this exceed that limit.
const FIRST_CROWDED: RawFd = 256;

/// The limit for a socket that is written in portions of this size. It changes less often than they do.
pub(crate) fn limit_for(socket: &impl AsFd, portion: u32) -> u32 {
    let limit = LIMIT_MIN.max(1 << portion.ilog2());
    if socket.as_fd().as_raw_fd() < FIRST_CROWDED {
        limit
    } else {
        limit.min(CROWDED_LIMIT_MAX)
    }
}

pub(crate) fn set_limit(socket: &impl AsFd, bytes: u32) {
    if let Err(error) = SockRef::from(socket).set_tcp_notsent_lowat(bytes) {
        debug!(%error, "limiting the unsent bytes of a socket failed");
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
        set_limit(&stream, limit_for(&one_of_many, u32::MAX));

        stream.writable().await.unwrap();
        let taken = stream.try_write(&vec![0; 1 << 20]).unwrap();
        assert!(taken < 256 << 10, "the socket took {taken} bytes");
    }
}
