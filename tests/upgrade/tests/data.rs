//! This version reads the complete data directories of older versions.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions};
use tokio::task::block_in_place;

use crate::support::{Away, Examples, Webhook, old_program, pack, protocol_of, unpack};

/// The folders with archives, and the protocol of the version that wrote each.
const LAYOUTS: [(&str, u32); 9] = [
    ("layout-2", 1),
    ("layout-2-protocol-2", 2),
    ("layout-2-protocol-3", 3),
    ("layout-3", 4),
    ("layout-3-protocol-5", 5),
    ("layout-4", 6),
    ("layout-4-protocol-7", 7),
    ("layout-4-protocol-8", 8),
    ("layout-4-protocol-9", 9),
];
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

    fn cluster(self, examples: Examples, webhook: &Webhook) -> Result<Cluster> {
        let mut options = examples.options(webhook);
        options.config += "[limits]\nsession_expiry_max = \"49710d6h28m14s\"\n";
        Cluster::prepare(ClusterOptions {
            nodes: self.nodes,
            movable: true,
            ..options
        })
    }

    async fn open(self, away: Away) -> Result<()> {
        self.open_since(1, away).await
    }

    async fn open_since(self, protocol_min: u32, away: Away) -> Result<()> {
        for (layout, protocol) in LAYOUTS {
            if protocol < protocol_min {
                continue;
            }
            let examples = Examples { protocol };
            let webhook = Webhook::start().await?;
            let mut cluster = self.cluster(examples, &webhook)?;
            let written = unpack(&cluster, &self.path(layout))?;
            if let Some(duration) = away.duration() {
                written.opened_after(&cluster, duration)?;
            }
            block_in_place(|| cluster.launch_all(START_TIMEOUT))?;
            examples.check(&cluster, &webhook, away).await.context(layout)?;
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

#[tokio::test(flavor = "multi_thread")]
async fn timers_due_during_downtime_fire_on_a_single_node() -> Result<()> {
    KILLED.open_since(5, Away::TwoHours).await?;
    STOPPED.open_since(5, Away::TwoHours).await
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
    let program = old_program()?;
    let layout = std::env::var(LAYOUT).context(LAYOUT)?;
    let examples = Examples {
        protocol: protocol_of(&program)?,
    };
    for archive in [KILLED, STOPPED, THREE] {
        let webhook = Webhook::start().await?;
        let mut cluster = archive.cluster(examples, &webhook)?;
        cluster
            .all()
            .into_iter()
            .for_each(|node| cluster.set_program(node, &program));
        block_in_place(|| cluster.launch_all(START_TIMEOUT))?;
        let connected = examples.write(&mut cluster).await?;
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
