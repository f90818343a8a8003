//! A mosquitto broker that devices move away from.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use harness::{Daemon, LIMIT, free_address};

use crate::support::programs::output_within;

/// A mosquitto on loopback, with persistence and unlimited queues.
pub(crate) struct OldBroker {
    address: SocketAddr,
    daemon: Daemon,
}

impl OldBroker {
    /// Password of the only user.
    pub(crate) const PASSWORD: &str = "secret";

    /// Starts mosquitto in `folder`, with `user` in the file `passwd`. `settings` are further lines
    /// of its configuration.
    pub(crate) async fn start(folder: &Path, user: &str, settings: &str) -> Result<Self> {
        let mut passwd = Command::new("mosquitto_passwd");
        passwd.args(["-b", "-c", "passwd", user, Self::PASSWORD]);
        let added = output_within(passwd.current_dir(folder), LIMIT)?;
        ensure!(added.status.success(), "{added:?}");
        let address = free_address()?;
        // Mosquitto needs `user root`, or it drops its privileges and cannot write to the folder.
        let config = format!(
            "user root\nlistener {} {}\npassword_file passwd\npersistence true\nmax_queued_messages 0\n\
             set_tcp_nodelay true\n{settings}\n",
            address.port(),
            address.ip(),
        );
        std::fs::write(folder.join("mosquitto.conf"), config)?;
        let mut command = Command::new("mosquitto");
        command.args(["-c", "mosquitto.conf"]).current_dir(folder);
        let daemon = Daemon::start(&mut command, &folder.join("log"))?;
        daemon.logged(" running", 1).await?;
        Ok(Self { address, daemon })
    }

    /// Address of the listener.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops mosquitto, which writes `mosquitto.db` to its folder first.
    pub(crate) async fn stop(self) -> Result<()> {
        self.daemon.stop().await
    }
}
