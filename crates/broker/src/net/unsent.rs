//! The bytes that a client's socket takes before it can send them. The kernel allows megabytes, so
//! one large message to a fleet would use up its memory for sockets, and stall them all.
//!
//! A limit costs a saturated connection with large messages about 15 % more CPU time. The first
//! sockets therefore have none.

use std::os::fd::{AsFd, AsRawFd, RawFd};

use socket2::SockRef;
use tracing::debug;

const UNSENT_BYTES_MAX: u32 = 32 << 10;
/// The system hands out the lowest free descriptor, so fewer sockets than this are unlimited.
const FIRST_LIMITED: RawFd = 256;

/// Limits the unsent bytes of an accepted socket, if the node has many.
pub(crate) fn limit_unsent(socket: &impl AsFd) {
    if socket.as_fd().as_raw_fd() >= FIRST_LIMITED
        && let Err(error) = SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
    {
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

        limit_unsent(&fcntl_dupfd_cloexec(&stream, FIRST_LIMITED).unwrap());

        stream.writable().await.unwrap();
        let taken = stream.try_write(&vec![0; 1 << 20]).unwrap();
        assert!(taken < 256 << 10, "the socket took {taken} bytes");
    }
}
