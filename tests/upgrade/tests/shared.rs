//! Messages that wait for absent members of a shared subscription survive a rolling upgrade.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cluster_tests::{RECOVERY, client, persistent, publish, subscribe};
use harness::{Cluster, ClusterOptions};
use tokio::task::block_in_place;
use upgrade_tests::OLD_PROGRAM;

const GROUP: &str = "$share/workers/jobs";
const WORKERS: [&str; 2] = ["worker 1", "worker 2"];
/// Jobs before the upgrade of each node, and after that of the last one.
const BATCH: usize = 100;
/// The first job that is published when all nodes have the new version.
const FIRST_NEW: usize = 3 * BATCH;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn shared_messages_wait_while_nodes_are_upgraded_one_by_one() -> Result<()> {
    let old = PathBuf::from(std::env::var_os(OLD_PROGRAM).context(OLD_PROGRAM)?);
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

    for (name, jobs) in WORKERS.into_iter().zip(receive_jobs(&cluster).await?) {
        ensure!(
            jobs.is_sorted_by_key(|job| *job >= FIRST_NEW),
            "{name} has got a new job before an old one: {jobs:?}"
        );
    }
    Ok(())
}

/// Every fourth job has QoS 2.
async fn send_jobs(cluster: &Cluster, node: usize, jobs: Range<usize>) -> Result<()> {
    let mut device = client(cluster, node, "device").await?;
    for job in jobs {
        publish(&mut device, "jobs", &job.to_string(), 1 + u8::from(job % 4 == 0)).await?;
    }
    device.disconnect().await
}

/// The jobs of each worker in the order of arrival. Every job must arrive once.
async fn receive_jobs(cluster: &Cluster) -> Result<Vec<Vec<usize>>> {
    let mut workers = Vec::new();
    for (node, name) in WORKERS.into_iter().enumerate() {
        let worker = persistent(cluster, node + 1, name).await?;
        ensure!(
            worker.connack().session_present,
            "the session of {name} is missing"
        );
        workers.push((worker, Vec::new()));
    }
    let mut missing: BTreeSet<usize> = (0..FIRST_NEW + BATCH).collect();
    let all = async {
        while !missing.is_empty() {
            for (worker, jobs) in &mut workers {
                for message in worker.receive_all().await? {
                    let job = std::str::from_utf8(&message.publication.payload())?.parse()?;
                    ensure!(missing.remove(&job), "job {job} has arrived twice");
                    jobs.push(job);
                }
            }
        }
        Ok(())
    };
    let ended = tokio::time::timeout(RECOVERY, all).await;
    ended.with_context(|| format!("these jobs are lost: {missing:?}"))??;
    Ok(workers.into_iter().map(|(_, jobs)| jobs).collect())
}
