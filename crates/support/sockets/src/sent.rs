//! The progress of a socket's line.

use std::io;
use std::task::{Context, Poll, ready};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// Ready when less than half of the socket's `TCP_NOTSENT_LOWAT` is unsent. A write does not show that:
/// the kernel fills its last buffer with up to 64 KiB, whatever the limit.
///
/// # Errors
/// The socket cannot be polled.
pub fn poll_sent(socket: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    let ask_kernel = || {
        let mut sockets = [PollFd::new(socket, PollFlags::OUT)];
        match rustix::io::retry_on_intr(|| poll(&mut sockets, Some(&Timespec::default())))? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    };
    loop {
        match socket.try_io(Interest::WRITABLE, ask_kernel) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready!(socket.poll_write_ready(cx))?,
            result => return Poll::Ready(result),
        }
    }
}
