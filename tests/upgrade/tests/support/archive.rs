//! An archive with the data directories of all nodes in a cluster, and the time when they were
//! written.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use harness::Cluster;

/// File with that time, in milliseconds since the Unix epoch.
const WRITTEN: &str = "written-at-ms";
/// File in which a node records the cluster's time.
const CLOCK: &str = "CLOCK";

/// Data directories that were unpacked for a cluster that is not running yet.
pub(crate) struct Written {
    at_ms: u64,
}

/// Packs the data of stopped nodes.
pub(crate) fn pack(cluster: &Cluster, archive: &Path) -> Result<()> {
    std::fs::write(cluster.files().join(WRITTEN), now_ms()?.to_string())?;
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--owner=0", "--group=0", "-I", "gzip -9"]);
    tar.arg("-cf")
        .arg(archive)
        .arg("-C")
        .arg(cluster.files())
        .arg(WRITTEN);
    for node in cluster.all() {
        tar.arg(cluster.data_dir(node).strip_prefix(cluster.files())?);
    }
    run(&mut tar)
}

/// Unpacks the data into the directories of a cluster's nodes.
pub(crate) fn unpack(cluster: &Cluster, archive: &Path) -> Result<Written> {
    let mut tar = Command::new("tar");
    run(tar.arg("-xzf").arg(archive).arg("-C").arg(cluster.files()))?;
    let text = std::fs::read_to_string(cluster.files().join(WRITTEN))?;
    let at_ms = text.parse().context("the archive has no time")?;
    Ok(Written { at_ms })
}

impl Written {
    /// Changes the recorded times, so that the nodes start as if they had been stopped for `away`.
    pub(crate) fn opened_after(&self, cluster: &Cluster, away: Duration) -> Result<()> {
        let time_ms = self.at_ms + away.as_millis() as u64;
        let record = format!("time_ms = {time_ms}\nwall_ms = {}\n", now_ms()?);
        for node in cluster.all() {
            std::fs::write(cluster.data_dir(node).join(CLOCK), &record)?;
        }
        Ok(())
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the record of a node's clock holds the wall clock"
)]
fn now_ms() -> Result<u64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64)
}

fn run(tar: &mut Command) -> Result<()> {
    let output = tar.output().context("tar")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "tar: {error}");
    Ok(())
}
