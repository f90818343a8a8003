//! A new node copies a large backlog under load: in parts, with little memory, and across a broken
//! connection.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, Cut, Message, number_from_env, resident, resident_peak, wait_for};
use test_cluster::*;
use tokio::task::block_in_place;

const PAYLOAD_BYTES: usize = 256 << 10;
const CONFIG: &str = "[storage]\nshards = 1\ncheckpoint_log_bytes = \"16MiB\"\n\
    [queues]\nbytes_max = \"100GiB\"\nnode_bytes_max = \"32MiB\"\n";

fn payload(number: usize) -> Vec<u8> {
    number.to_be_bytes().repeat(PAYLOAD_BYTES / 8)
}

/// The bytes of snapshots that the first two nodes have sent.
fn sent(cluster: &Cluster) -> usize {
    let of_node = |node| metric(cluster, node, "flotilla_replication_snapshot_sent_bytes_total").ok();
    (0..2).filter_map(of_node).sum::<f64>() as usize
}

async fn fill(cluster: &Cluster, messages: usize) -> Result<()> {
    let mut absent = persistent(cluster, 0, "absent").await?;
    subscribe(&mut absent, "backlog", 1).await?;
    absent.disconnect().await?;
    let mut sender = client(cluster, 0, "sender").await?;
    for number in 0..messages {
        ensure!(accepts(
            sender
                .publish(Message::new("backlog", payload(number)).qos(1))
                .await?
        ));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_copies_a_backlog_in_parts_and_resumes_after_a_break() -> Result<()> {
    let mib = number_from_env("FLOTILLA_BACKLOG_MIB")?.unwrap_or(256) as usize;
    let (bytes, within) = (mib << 20, 2 * RECOVERY + Duration::from_millis(100) * mib as u32);
    let options = ClusterOptions {
        links: true,
        config: CONFIG.to_owned(),
        ..ClusterOptions::default()
    };
    let mut cluster = block_in_place(|| Cluster::start(options))?;
    block_in_place(|| cluster.stop(2).and_then(|_| cluster.wipe(2)))?;
    fill(&cluster, bytes / PAYLOAD_BYTES).await?;
    let load = Load::start(&cluster, &[0, 1]).await?;
    load.progress(300, RECOVERY).await?;
    let before_mib = [
        resident(cluster.pid(0))? >> 20,
        resident(cluster.pid(1))? >> 20,
        0,
    ];

    block_in_place(|| cluster.launch(2))?;
    wait_for(async || sent(&cluster) > bytes / 3, within)
        .await
        .context("no snapshot is sent")?;
    cluster.isolate(2, Cut::Refuse);
    load.progress(100, RECOVERY).await?;
    cluster.heal_all();
    wait_ready(&cluster, 2, true, within).await?;
    wait_complete(&cluster, 0, 3, within).await?;

    ensure!(
        sent(&cluster) < bytes / 4 * 5,
        "{} bytes were sent",
        sent(&cluster)
    );
    for (node, before) in before_mib.into_iter().enumerate() {
        let peak = resident_peak(cluster.pid(node))? >> 20;
        println!("{}: {before} MiB, then at most {peak} MiB", cluster.name(node));
        ensure!(
            peak < before + 256,
            "{}: from {before} to {peak} MiB",
            cluster.name(node)
        );
    }
    let mut returned = persistent(&cluster, 2, "absent").await?;
    for number in 0..bytes / PAYLOAD_BYTES {
        ensure!(
            returned.receive().await?.publication.payload() == payload(number),
            "message {number}"
        );
    }
    load.judge(&cluster).await
}
