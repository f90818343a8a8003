//! A rolling restart, as in an upgrade, costs clients one reconnect per node and nothing else.

use anyhow::{Result, ensure};
use test_cluster::*;
use tokio::task::block_in_place;

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_under_load_breaks_no_promise() -> Result<()> {
    let mut cluster = three()?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    for node in cluster.all() {
        load.progress(300, RECOVERY).await?;
        load.move_clients(&cluster, node, (node + 1) % 3);
        let status = block_in_place(|| cluster.stop(node))?;
        ensure!(status.success(), "node {node}: {status}");
        load.progress(300, RECOVERY).await?;
        block_in_place(|| cluster.restart(node))?;
        load.move_clients(&cluster, node, node);
    }
    load.progress(300, RECOVERY).await?;
    load.at_most_once_per_node()?;
    load.judge(&cluster).await
}
