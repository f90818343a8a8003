//! A cluster as it is deployed, with TLS for its clients and between its nodes, loses a node.

use anyhow::Result;
use harness::{Cluster, ClusterOptions};
use test_cluster::{Load, RECOVERY};
use tokio::task::block_in_place;

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_tls_loses_a_node_and_no_acknowledged_message() -> Result<()> {
    let options = ClusterOptions {
        tls: true,
        ..ClusterOptions::default()
    };
    let mut cluster = block_in_place(|| Cluster::start(options))?;
    let load = Load::start(&cluster, &cluster.all()).await?;
    load.progress(300, RECOVERY).await?;

    // The node never returns, so everything must come from the copies on the others.
    block_in_place(|| cluster.kill9(2));
    load.move_clients(&cluster, 2, 0);
    load.progress(300, RECOVERY).await?;
    load.judge(&cluster).await
}
