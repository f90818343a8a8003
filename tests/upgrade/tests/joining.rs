//! Nodes of two versions found a cluster together, and fill each other's empty disks.

use anyhow::Result;
use harness::{Cluster, ClusterOptions};
use test_cluster::{RECOVERY, client, expect_text, persistent, publish, subscribe};
use tokio::task::block_in_place;

use crate::support::old_program;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn nodes_of_both_versions_found_a_cluster_and_join_one_by_one() -> Result<()> {
    let old = old_program()?;
    let new = harness::program()?;
    // The first node has the smallest address, so it founds the cluster.
    for programs in [[&old, &new, &new], [&new, &old, &old]] {
        let mut cluster = Cluster::prepare(ClusterOptions::default())?;
        for node in cluster.all() {
            cluster.set_program(node, programs[node]);
        }
        block_in_place(|| cluster.launch_all(RECOVERY))?;
        let mut reader = persistent(&cluster, 0, "reader").await?;
        subscribe(&mut reader, "news", 1).await?;
        reader.disconnect().await?;
        publish(&mut client(&cluster, 1, "writer").await?, "news", "kept", 1).await?;
        for node in cluster.all() {
            block_in_place(|| {
                cluster.stop(node)?;
                cluster.wipe(node)?;
                cluster.restart(node)
            })?;
        }
        expect_text(&mut persistent(&cluster, 2, "reader").await?, "kept").await?;
    }
    Ok(())
}
