//! This version reads the complete data directories of older versions.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions};
use tokio::task::block_in_place;
use upgrade_tests::{
    Away, OLD_PROGRAM, Webhook, check, check_additions, options_for_additions, pack, unpack, write,
    write_additions, write_late_additions,
};

/// The folders with data that version 0.1.0 wrote.
const FIRST_LAYOUTS: [&str; 2] = ["layout-2", "layout-2-protocol-3"];
/// The folders of later versions. They also have the additions.
const LATER_LAYOUTS: [&str; 1] = ["layout-3"];
/// Environment variable with the name of the layout to write.
const LAYOUT: &str = "FLOTILLA_WRITE_LAYOUT";

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How the nodes that wrote an archive were stopped.
#[derive(Clone, Copy)]
struct Archive {
    name: &'static str,
    nodes: usize,
    /// These nodes were killed, the others stopped normally.
    killed: &'static [usize],
}

const KILLED: Archive = Archive {
    name: "killed",
    nodes: 1,
    killed: &[0],
};
const STOPPED: Archive = Archive {
    name: "stopped",
    nodes: 1,
    killed: &[],
};
const THREE: Archive = Archive {
    name: "three",
    nodes: 3,
    killed: &[1],
};

impl Archive {
    fn path(self, layout: &str) -> PathBuf {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("data");
        data.join(layout).join(format!("{}.tar.gz", self.name))
    }

    fn cluster(self, webhook: &Webhook) -> Result<Cluster> {
        let mut options = options_for_additions(webhook);
        options.config += "[limits]\nsession_expiry_max = \"49710d6h28m14s\"\n";
        Cluster::prepare(ClusterOptions {
            nodes: self.nodes,
            movable: true,
            ..options
        })
    }

    async fn open(self, away: Away) -> Result<()> {
        for layout in FIRST_LAYOUTS.into_iter().chain(LATER_LAYOUTS) {
            let webhook = Webhook::start().await?;
            let mut cluster = self.cluster(&webhook)?;
            let written = unpack(&cluster, &self.path(layout))?;
            if let Some(duration) = away.duration() {
                written.opened_after(&cluster, duration)?;
            }
            block_in_place(|| cluster.launch_all(START_TIMEOUT))?;
            if LATER_LAYOUTS.contains(&layout) {
                check_additions(&cluster, &webhook).await.context(layout)?;
            }
            check(&cluster, away).await.context(layout)?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_a_killed_older_node_is_complete() -> Result<()> {
    KILLED.open(Away::AMinute).await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_a_stopped_older_node_is_complete() -> Result<()> {
    STOPPED.open(Away::AMinute).await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_an_older_cluster_is_complete() -> Result<()> {
    THREE.open(Away::AMinute).await
}

#[tokio::test(flavor = "multi_thread")]
async fn expiries_and_wills_due_during_downtime_take_effect() -> Result<()> {
    THREE.open(Away::TwoHours).await
}

/// The time since the archive was written is unknown, as after an upgrade from the first release. It
/// did not record the cluster's time.
#[tokio::test(flavor = "multi_thread")]
async fn archived_data_can_be_read_without_a_recorded_time() -> Result<()> {
    STOPPED.open(Away::Unknown).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes archives for the tests above: cargo xtask upgrade --from COMMIT --write layout-N"]
async fn writes_the_archives() -> Result<()> {
    let program = PathBuf::from(std::env::var_os(OLD_PROGRAM).context(OLD_PROGRAM)?);
    let layout = std::env::var(LAYOUT).context(LAYOUT)?;
    for archive in [KILLED, STOPPED, THREE] {
        let webhook = Webhook::start().await?;
        let mut cluster = archive.cluster(&webhook)?;
        cluster
            .all()
            .into_iter()
            .for_each(|node| cluster.set_program(node, &program));
        block_in_place(|| cluster.launch_all(START_TIMEOUT))?;
        write_additions(&mut cluster).await?;
        let connected = write(&mut cluster).await?;
        write_late_additions(&cluster).await?;
        for &node in archive.killed {
            cluster.kill9(node);
        }
        for node in cluster.all() {
            if !archive.killed.contains(&node) {
                let status = block_in_place(|| cluster.stop(node))?;
                ensure!(status.success(), "{status}");
            }
        }
        drop(connected);
        let path = archive.path(&layout);
        std::fs::create_dir_all(path.parent().context("a folder")?)?;
        pack(&cluster, &path)?;
    }
    Ok(())
}
