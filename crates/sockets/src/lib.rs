//! TCP on real networks, where name servers are slow, addresses are dead, and lines are thin.

mod dial;
mod names;
mod sent;

pub use dial::{connect, connect_from, http_address};
pub use names::resolve;
pub use sent::poll_sent;

/// Limits the bytes that the kernel accepts for a socket without sending them, so that urgent data
/// does not wait behind megabytes. A failure is only logged, since the socket still works.
pub fn limit_unsent(socket: &impl std::os::fd::AsFd, bytes: u32) {
    if let Err(error) = socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes) {
        tracing::debug!(%error, "limiting the unsent bytes of a socket failed");
    }
}
