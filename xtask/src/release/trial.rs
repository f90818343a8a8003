//! Tries a binary before it is packaged. Tests use another build, so they would miss a fault of
//! static linking or link-time optimization.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::step;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const CONFIG: &str = "[[listeners]]\nbind = \"127.0.0.1:0\"\n[admin]\nbind = \"127.0.0.1:0\"\n";

/// Starts a node in a temporary folder, stores a message and reads it back.
pub(super) fn run(program: &Path) -> Result<()> {
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join("flotilla.toml"), CONFIG)?;
    let log = folder.path().join("log");
    let output = File::create(&log)?;
    let mut node = Command::new(program)
        .args(["start", "--config", "flotilla.toml"])
        .env_clear()
        .current_dir(&folder)
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    let tried = admin_port(&log).and_then(|port| store_and_read(program, port));
    node.kill()?;
    node.wait()?;
    let log = std::fs::read_to_string(log)?;
    tried.with_context(|| format!("the binary failed its trial run, with this log:\n{log}"))
}

/// Waits until the node has printed its admin address and is ready.
fn admin_port(log: &Path) -> Result<u16> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let printed = std::fs::read_to_string(log)?;
        let line = printed.lines().find(|line| line.starts_with("listening admin "));
        let port = line.and_then(|line| line.rsplit(':').next()?.parse().ok());
        let is_ready = |port: &u16| test_tools::http::get(format!("127.0.0.1:{port}"), "/readyz").is_ok();
        if let Some(port) = port.filter(is_ready) {
            return Ok(port);
        }
        ensure!(
            Instant::now() < deadline,
            "the node is not ready after {READY_TIMEOUT:?}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn store_and_read(program: &Path, port: u16) -> Result<()> {
    // A host name, because name resolution is the fragile part of a static glibc.
    let admin = format!("localhost:{port}");
    let ctl = |line: &str| {
        let mut command = Command::new(program);
        step::output_of(
            command
                .env_clear()
                .env("FLOTILLA_ADMIN", &admin)
                .args(line.split(' ')),
        )
    };
    ctl("ctl publish trial trial-payload --retain --qos 1")?;
    let shown = ctl("ctl retained show trial")?;
    ensure!(
        shown.contains("trial-payload"),
        "the retained message is missing: {shown}"
    );
    Ok(())
}
