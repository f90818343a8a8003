//! Messages that wait for absent members of a shared subscription survive a rolling upgrade.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions};
use test_cluster::{RECOVERY, client, expect_text, persistent, publish, subscribe};
use tokio::task::block_in_place;

use crate::support::old_program;

const GROUP: &str = "$share/workers/jobs";
const WORKERS: [&str; 2] = ["worker 1", "worker 2"];
/// Jobs before the upgrade of each node, and after that of the last one.
const BATCH: usize = 100;
/// The first job that is published when all nodes have the new version.
const FIRST_NEW: usize = 3 * BATCH;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn shared_messages_wait_while_nodes_are_upgraded_one_by_one() -> Result<()> {
    let old = old_program()?;
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    for node in cluster.all() {
        cluster.set_program(node, &old);
    }
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    for (node, name) in WORKERS.into_iter().enumerate() {
        let mut worker = persistent(&cluster, node, name).await?;
        subscribe(&mut worker, GROUP, 2).await?;
        worker.disconnect().await?;
    }
    for node in cluster.all() {
        // The second and third batch go through a new node of a mixed cluster.
        send_jobs(&cluster, 0, node * BATCH..(node + 1) * BATCH).await?;
        let status = block_in_place(|| cluster.stop(node))?;
        ensure!(status.success(), "{}: {status}", cluster.name(node));
        cluster.set_program(node, &harness::program()?);
        block_in_place(|| cluster.restart(node))?;
    }
    send_jobs(&cluster, 1, FIRST_NEW..FIRST_NEW + BATCH).await?;

    // A group keeps the order only for a single member, so the workers take turns.
    let end = FIRST_NEW + BATCH;
    receive_jobs(&cluster, 1, WORKERS[0], 0..end).await?;
    send_jobs(&cluster, 1, end..end + BATCH).await?;
    receive_jobs(&cluster, 2, WORKERS[1], end..end + BATCH).await
}

/// Every fourth job has QoS 2.
async fn send_jobs(cluster: &Cluster, node: usize, jobs: Range<usize>) -> Result<()> {
    let mut device = client(cluster, node, "device").await?;
    for job in jobs {
        publish(&mut device, "jobs", &job.to_string(), 1 + u8::from(job % 4 == 0)).await?;
    }
    device.disconnect().await
}

/// Resumes a worker, which must get exactly these jobs, in their order.
async fn receive_jobs(cluster: &Cluster, node: usize, name: &str, jobs: Range<usize>) -> Result<()> {
    let mut worker = persistent(cluster, node, name).await?;
    ensure!(
        worker.connack().session_present,
        "the session of {name} is missing"
    );
    for job in jobs {
        let received = expect_text(&mut worker, &job.to_string()).await;
        received.with_context(|| format!("job {job} for {name}"))?;
    }
    let again = worker.receive_all().await?;
    ensure!(again.is_empty(), "{name} has got jobs twice: {again:?}");
    worker.disconnect().await
}
