//! Subscriptions of clean sessions stop no node. They are refused in time, and a worker still gets
//! in. Afterwards the nodes start again, and the room comes back.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, Cluster, ClusterOptions, resident_peak, subscription_options, wait_for};
use mqtt_codec::ReasonCode;
use test_cluster::*;
use tokio::task::block_in_place;

use crate::small_disk::SmallDisk;

const DISKS_MIB: [u64; 3] = [80, 64, 96];
/// Twice the distance between the marks "full" and "exhausted".
const EXHAUSTING_BYTES: usize = 4 << 20;
const BUDGET_MIB: u64 = 256;
const FILTER_BYTES: usize = 1000;
const FILTERS_PER_CLIENT: usize = 70;
/// The subscriptions that must fit, and more than can.
const ACCEPTED_MIN: usize = 2000;
const ACCEPTED_MAX: usize = 50_000;
const WITHIN: Duration = Duration::from_secs(60);
const GROUP: &str = "$share/workers/orders";

/// Makes a filter from the numbers of a client and of its subscription.
type MakeFilter = fn(usize, usize) -> String;

/// The common level is too long for a pattern, so the routes are in the meta group.
fn own_filter(client: usize, number: usize) -> String {
    format!("{client}/{number}/{}", "x".repeat(FILTER_BYTES))
}

/// All clients are members of the same groups.
fn long_group(_: usize, number: usize) -> String {
    format!("$share/{number:x<FILTER_BYTES$}/jobs")
}

/// Adds clients until a subscription is refused.
async fn fill(cluster: &Cluster, make: MakeFilter) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    while clients.len() * FILTERS_PER_CLIENT < ACCEPTED_MAX {
        let number = clients.len();
        let mut client = client(cluster, number % 3, &format!("client-{number}")).await?;
        let filters = Vec::from_iter((0..FILTERS_PER_CLIENT).map(|filter| make(number, filter)));
        let filters = Vec::from_iter(filters.iter().map(|one| (one.as_str(), subscription_options(1))));
        let codes = client.subscribe_many(&filters, None).await?.reason_codes;
        clients.push(client);
        if codes.contains(&ReasonCode::QuotaExceeded) {
            let accepted = number * FILTERS_PER_CLIENT;
            ensure!(accepted >= ACCEPTED_MIN, "refused after only {accepted} filters");
            return Ok(clients);
        }
        ensure!(codes.iter().all(|code| !code.is_error()), "{codes:?}");
    }
    bail!("no subscription was refused")
}

/// No process has ended, and all nodes are ready. A busy machine may pause one for a moment.
async fn expect_serving(cluster: &mut Cluster) -> Result<()> {
    for node in cluster.all() {
        ensure!(
            cluster.is_running(node),
            "node {node} has stopped: {}",
            cluster.log(node)
        );
        wait_ready(cluster, node, true, WITHIN).await?;
    }
    Ok(())
}

/// Fills the cluster while a job waits.
async fn fill_behind_a_job(cluster: &Cluster, make: MakeFilter) -> Result<Vec<Client>> {
    block_in_place(|| harness::ctl(cluster.admin_addr(0), &format!("shares declare {GROUP}"), ""))?;
    publish(&mut client(cluster, 0, "office").await?, "orders", "job", 1).await?;
    fill(cluster, make).await
}

/// A new worker gets in, and fetches the job.
async fn fetch_the_job(cluster: &mut Cluster) -> Result<()> {
    let mut worker = client(cluster, 1, "worker").await?;
    subscribe(&mut worker, GROUP, 1).await?;
    expect_text(&mut worker, "job").await?;
    expect_serving(cluster).await
}

/// Takes the smallest disk from full to exhausted, and returns the file that does so.
async fn exhaust(cluster: &Cluster) -> Result<PathBuf> {
    let file = cluster.data_dir(1).join("other");
    std::fs::write(&file, vec![1; EXHAUSTING_BYTES])?;
    let is_reported = async || {
        let series = "flotilla_room_used_bytes{resource=\"disk\",kind=\"other_files\"}";
        let bytes = cluster.metric(1, series);
        bytes.is_ok_and(|bytes| bytes >= EXHAUSTING_BYTES as f64)
    };
    wait_for(is_reported, WITHIN).await?;
    Ok(file)
}

/// Waits until the nodes have removed the routes, and accept long filters again.
async fn expect_room(cluster: &mut Cluster) -> Result<()> {
    let has_room = |node| {
        let stored = cluster.metric(
            node,
            "flotilla_room_used_bytes{resource=\"disk\",kind=\"sessions\"}",
        );
        stored.is_ok_and(|bytes| bytes < 1e6)
            && cluster.metric(node, "flotilla_room_refusing").ok() == Some(0.0)
    };
    let is_free = wait_for(async || cluster.all().into_iter().all(has_room), WITHIN).await;
    is_free.with_context(|| cluster.admin_get(1, "/api/v1/overview").unwrap_or_default())?;
    expect_serving(cluster).await
}

async fn fill_small_disks(make: MakeFilter, is_killed: bool) -> Result<()> {
    // The disks are declared first, so they are unmounted after the cluster has ended.
    let mut disks = Vec::new();
    let mut cluster = Cluster::prepare(ClusterOptions::of(3, ""))?;
    for (node, size_mib) in DISKS_MIB.into_iter().enumerate() {
        disks.push(SmallDisk::mount(&cluster.data_dir(node), size_mib)?);
    }
    block_in_place(|| cluster.launch_all(WITHIN))?;
    let clients = fill_behind_a_job(&cluster, make).await?;
    let file = exhaust(&cluster).await?;
    fetch_the_job(&mut cluster).await?;
    std::fs::remove_file(file)?;
    let shown = cluster.metric(1, "flotilla_room_used_bytes{resource=\"disk\",kind=\"sessions\"}")?;
    ensure!(
        shown > (ACCEPTED_MIN * FILTER_BYTES) as f64,
        "{shown} bytes are reported"
    );
    if is_killed {
        for node in cluster.all() {
            cluster.kill9(node);
        }
        block_in_place(|| cluster.launch_all(WITHIN))?;
    }
    drop(clients);
    expect_room(&mut cluster).await?;
    subscribe(&mut client(&cluster, 0, "late").await?, &make(0, 0), 1).await
}

async fn fill_memory(make: MakeFilter) -> Result<()> {
    let mut cluster = three_of(3, &format!("[overload]\nmemory_max = '{BUDGET_MIB}MiB'"))?;
    let clients = fill_behind_a_job(&cluster, make).await?;
    fetch_the_job(&mut cluster).await?;
    drop(clients);
    let is_removed = async || {
        let series = "flotilla_room_used_bytes{resource=\"memory\",kind=\"sessions\"}";
        cluster.metric(0, series).is_ok_and(|bytes| bytes < 1e6)
    };
    wait_for(is_removed, WITHIN).await?;
    for node in cluster.all() {
        let peak_mib = resident_peak(cluster.pid(node))? >> 20;
        ensure!(peak_mib <= BUDGET_MIB, "node {node} took {peak_mib} MiB");
    }
    expect_serving(&mut cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn long_filters_fill_no_disk_and_end_with_a_restart() -> Result<()> {
    fill_small_disks(own_filter, true).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn members_of_long_groups_fill_no_disk_and_end_with_their_clients() -> Result<()> {
    fill_small_disks(long_group, false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn long_filters_stay_within_the_memory_budget() -> Result<()> {
    fill_memory(own_filter).await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_of_long_groups_stay_within_the_memory_budget() -> Result<()> {
    fill_memory(long_group).await
}
