//! All nodes stop at once and restart: every acknowledged message is on their disks.

use anyhow::{Result, ensure};
use test_cluster::*;
use tokio::task::block_in_place;

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_messages_survive_the_kill_of_all_nodes() -> Result<()> {
    let mut cluster = three()?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await?;
    block_in_place(|| -> Result<()> {
        for node in cluster.all() {
            cluster.kill9(node);
        }
        cluster.launch_all(RECOVERY)
    })?;
    load.progress(300, RECOVERY).await?;
    load.judge(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_messages_survive_the_stop_of_all_nodes() -> Result<()> {
    let mut cluster = three()?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await?;
    block_in_place(|| -> Result<()> {
        for node in cluster.all() {
            let status = cluster.stop(node)?;
            ensure!(status.success(), "node {node}: {status}");
        }
        cluster.launch_all(RECOVERY)
    })?;
    load.progress(300, RECOVERY).await?;
    load.judge(&cluster).await
}
