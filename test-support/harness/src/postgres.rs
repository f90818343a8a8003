//! Debian's PostgreSQL, as the target of an integration.

use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::task::block_in_place;

use crate::{Daemon, free_address, wait_for, write_peer_certificate};

const STOP_LIMIT: Duration = Duration::from_secs(40);
/// The user `nobody`. PostgreSQL and PgBouncer do not run as root.
const NOBODY: u32 = 65_534;

/// A running server, which ends with this value. It needs a runtime with several threads.
pub struct Postgres {
    /// Address of the server. It stays the same after a restart.
    pub address: SocketAddr,
    server: Option<Daemon>,
    files: TempDir,
}

/// A command that runs in `folder`. For root, it runs as the user `nobody`, and changes the owner of
/// the files there.
pub fn unprivileged(program: &Path, folder: &Path) -> Result<Command> {
    let mut command = Command::new(program);
    command.current_dir(folder);
    if rustix::process::geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
        for entry in std::fs::read_dir(folder)?
            .map(|entry| entry.map(|entry| entry.path()))
            .chain([Ok(folder.to_owned())])
        {
            chown(entry?, Some(NOBODY), Some(NOBODY))?;
        }
    }
    Ok(command)
}

impl Postgres {
    /// A server with TLS, whose user `app` has the password `right horse` and owns the database `app`.
    pub async fn new() -> Result<Self> {
        let (files, address) = (tempfile::tempdir()?, free_address()?);
        write_peer_certificate(files.path(), &[address.ip().to_string()])?;
        std::fs::set_permissions(files.path().join("node.key"), PermissionsExt::from_mode(0o600))?;
        let mut initdb = unprivileged(&test_tools::tool("postgresql").join("initdb"), files.path())?;
        initdb.args([
            "data",
            "--no-sync",
            "-U",
            "postgres",
            "-E",
            "UTF8",
            "--locale=C",
            "--auth-local=trust",
            "--auth-host=scram-sha-256",
        ]);
        let made = block_in_place(|| initdb.output())?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let mut postgres = Self {
            address,
            server: None,
            files,
        };
        postgres.launch().await?;
        postgres.psql("postgres", "CREATE USER app PASSWORD 'right horse'")?;
        postgres.psql("postgres", "CREATE DATABASE app OWNER app")?;
        Ok(postgres)
    }

    /// The folder with its data, its socket and its certificates.
    pub fn folder(&self) -> &Path {
        self.files.path()
    }

    /// Runs a statement as the user with the name of the database.
    pub fn psql(&self, database: &str, sql: &str) -> Result<String> {
        let mut psql = Command::new(test_tools::tool("postgresql").join("psql"));
        psql.args([
            "-XAtq",
            "-U",
            database,
            "-p",
            &self.address.port().to_string(),
            "-c",
            sql,
            "-h",
        ]);
        let output = block_in_place(|| {
            psql.arg(self.files.path())
                .env("PGCLIENTENCODING", "UTF8")
                .output()
        })?;
        ensure!(
            output.status.success(),
            "{sql}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
    }

    /// Stops the server, and waits for its end.
    pub async fn shut_down(&mut self) -> Result<()> {
        self.signal(rustix::process::Signal::INT)?;
        wait_for(async || self.has_ended(), STOP_LIMIT).await
    }

    /// Starts the stopped server, and waits until it accepts connections.
    pub async fn launch(&mut self) -> Result<()> {
        let folder = self.files.path();
        let mut command = unprivileged(&test_tools::tool("postgresql").join("postgres"), folder)?;
        command.args([
            "-D",
            "data",
            "-h",
            &self.address.ip().to_string(),
            "-p",
            &self.address.port().to_string(),
            "-k",
        ]);
        command
            .arg(folder)
            .args(["-l", "--ssl-cert-file=../node.pem", "--ssl-key-file=../node.key"]);
        let server = Daemon::start(&mut command, &folder.join("postgres.log"))?;
        server.logged("ready to accept connections", 1).await?;
        self.server = Some(server);
        Ok(())
    }

    fn signal(&self, signal: rustix::process::Signal) -> Result<()> {
        let text = std::fs::read_to_string(self.files.path().join("data/postmaster.pid"))?;
        let pid = rustix::process::Pid::from_raw(text.lines().next().unwrap_or_default().parse()?);
        Ok(rustix::process::kill_process(pid.context("no process")?, signal)?)
    }

    fn has_ended(&self) -> bool {
        !self.files.path().join("data/postmaster.pid").exists()
    }
}

/// A killed server would leave its shared memory behind.
impl Drop for Postgres {
    fn drop(&mut self) {
        if self.signal(rustix::process::Signal::QUIT).is_ok() {
            let ended = wait_for(async || self.has_ended(), STOP_LIMIT);
            block_in_place(|| tokio::runtime::Handle::current().block_on(ended)).ok();
        }
    }
}
