//! Service notifications for systemd: ready, stopping, and the watchdog (sd_notify(3)).
//!
//! The crate `sd-notify` is not used: it cannot connect to abstract sockets, and blocks while the
//! service manager does not read.

use std::ffi::OsStr;
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

/// Socket of the service manager. `None` if the process was not started by one.
#[derive(Clone, Debug)]
pub(crate) struct Notifier(Option<Arc<UnixDatagram>>);

impl Notifier {
    /// Connects to the socket named by `NOTIFY_SOCKET`. If that fails, the node logs a warning and
    /// starts all the same.
    pub(crate) fn from_environment() -> Self {
        let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
            return Self(None);
        };
        match connect(&name) {
            Ok(socket) => Self(Some(Arc::new(socket))),
            Err(error) => {
                warn!(?name, %error, "cannot connect to the service manager (NOTIFY_SOCKET)");
                Self(None)
            }
        }
    }

    /// Reports that the listeners are bound. The node may not serve clients yet: see `/readyz`.
    pub(crate) fn ready(&self) {
        self.send("READY=1\nSTATUS=listening; see /readyz for readiness");
    }

    pub(crate) fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=draining");
    }

    /// Sends keep-alives twice per watchdog interval, until the process ends. Returns at once if
    /// there is no watchdog. If the runtime hangs, they stop, and systemd restarts the node.
    pub(crate) async fn run_watchdog(self) {
        let Some(limit) = watchdog_limit(|name| std::env::var(name).ok(), std::process::id()) else {
            return;
        };
        let mut ticks = tokio::time::interval(limit / 2);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.send("WATCHDOG=1");
        }
    }

    fn send(&self, state: &str) {
        if let Some(socket) = &self.0
            && let Err(error) = socket.send(state.as_bytes())
        {
            warn!(%error, state, "cannot notify the service manager");
        }
    }
}

/// Connects to a socket by its path, or by its abstract name if it starts with `@`.
fn connect(name: &OsStr) -> io::Result<UnixDatagram> {
    let address = match name.as_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        path => SocketAddr::from_pathname(OsStr::from_bytes(path))?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    // The node must not block if the service manager does not read.
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// The watchdog timeout, if the watchdog is meant for this process.
fn watchdog_limit(variable: impl Fn(&str) -> Option<String>, process: u32) -> Option<Duration> {
    let is_for_this_process = variable("WATCHDOG_PID").is_none_or(|pid| pid == process.to_string());
    let limit: u64 = variable("WATCHDOG_USEC")?.parse().ok()?;
    (is_for_this_process && limit > 1).then(|| Duration::from_micros(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn socket_names_are_paths_or_abstract() {
        let files = tempfile::tempdir().unwrap();
        let path = files.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        Notifier(Some(Arc::new(connect(path.as_os_str()).unwrap()))).stopping();
        let mut buffer = [0; 100];
        let length = manager.recv(&mut buffer).unwrap();
        assert!(buffer[..length].starts_with(b"STOPPING=1\n"));

        let own = format!("flotilla-test-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&own).unwrap()).unwrap();
        Notifier(Some(Arc::new(connect(OsStr::new(&format!("@{own}"))).unwrap()))).ready();
        let length = manager.recv(&mut buffer).unwrap();
        assert!(buffer[..length].starts_with(b"READY=1\n"));
        assert!(connect(OsStr::new("/nothing/there")).is_err());
    }

    #[test]
    fn watchdog_of_another_process_is_ignored() {
        let given = |pid: &'static str, limit: &'static str| {
            let variable = move |name: &str| match name {
                "WATCHDOG_PID" => Some(pid.to_owned()).filter(|pid| !pid.is_empty()),
                _ => Some(limit.to_owned()),
            };
            watchdog_limit(variable, 7)
        };
        let seconds = Some(Duration::from_secs(30));
        assert_eq!(
            [given("7", "30000000"), given("", "30000000")],
            [seconds, seconds]
        );
        assert_eq!(
            [given("8", "30000000"), given("7", "0"), given("7", "x")],
            [None; 3]
        );
    }
}
