//! TCP options that only Linux offers. They tune a connection, so other systems go without them.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

/// Limits the bytes that the kernel accepts for a socket without sending them, so that urgent data
/// does not wait behind megabytes. A failure is only logged, since the socket still works.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn limit_unsent(socket: &impl AsFd, bytes: u32) {
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes) {
        tracing::debug!(%error, "limiting the unsent bytes of a socket failed");
    }
}

/// Sends TCP's delayed acknowledgement now. A broken socket fails at its next read instead.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn acknowledge_now(socket: &impl AsFd) {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(socket).set_tcp_quickack(true);
}

/// Sets the time for which sent data may stay unacknowledged; `None` is the system's default.
///
/// # Errors
/// The kernel refuses the option.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn set_user_timeout(socket: &impl AsFd, timeout: Option<Duration>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(socket).set_tcp_user_timeout(timeout)?;
    Ok(())
}
