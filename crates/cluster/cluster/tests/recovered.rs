//! Empty seeds join a recovered node that is no seed, and found no second cluster.

use cluster::SurvivingDisk;
use futures_util::future::join_all;
use tempfile::TempDir;

use crate::common::{Fleet, ready, wait_for};

/// The recovered disk of node 4, and the new id of its cluster.
async fn recovered_disk() -> (TempDir, String) {
    let node = Fleet::new(0).start(4).await;
    ready(&node.cluster).await;
    node.cluster.shutdown().await;
    drop(node.cluster);
    let mut disk = None;
    wait_for("the data directory is released", || {
        disk = SurvivingDisk::open(node.dir.path()).ok();
        disk.is_some()
    })
    .await;
    (node.dir, disk.unwrap().recover(&[]).unwrap())
}

async fn assert_empty_nodes_join(seeds: usize, numbers: &[usize]) {
    let (dir, cluster_id) = recovered_disk().await;
    let fleet = Fleet::new(seeds);
    let recovered = fleet.start_in(4, dir).await;
    ready(&recovered.cluster).await;
    let nodes = join_all(numbers.iter().map(|number| fleet.start(*number))).await;
    for node in &nodes {
        ready(&node.cluster).await;
        assert_eq!(node.cluster.cluster_id(), cluster_id);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_seeds_join_a_recovered_node_that_is_no_seed() {
    assert_empty_nodes_join(3, &[1, 2, 3, 5]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_seed_joins_a_recovered_node() {
    assert_empty_nodes_join(1, &[1]).await;
}
