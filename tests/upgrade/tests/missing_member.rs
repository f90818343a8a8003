//! A cluster with data of a version before 0.6.0 serves once all its members have run a later
//! version.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, ctl, wait_for};
use tokio::task::block_in_place;

use crate::support::{Away, Examples, Webhook, check, unpack};

const LIMIT: Duration = Duration::from_secs(60);
const CONFIG: &str = "[limits]\nsession_expiry_max = '49710d6h28m14s'\n[[streams]]\nname = '$queue/other'\n";
const REMEDY: &str = "flotilla ctl cluster forget node-3";

async fn two_of_three() -> Result<Cluster> {
    start_two(2, "layout-2-protocol-3", ClusterOptions::default()).await
}

/// Starts two of three nodes from an archive, and waits until both name the third.
async fn start_two(layout: u32, archive: &str, mut options: ClusterOptions) -> Result<Cluster> {
    options.movable = true;
    options.config += CONFIG;
    let mut cluster = Cluster::prepare(options)?;
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("data/{archive}/three.tar.gz"));
    unpack(&cluster, &archive)?.opened_after(&cluster, Duration::from_secs(60))?;
    cluster.launch(0)?;
    cluster.launch(1)?;
    for node in [0, 1] {
        let waited = wait_for(async || cluster.log(node).contains(REMEDY), LIMIT).await;
        waited.with_context(|| cluster.log(node))?;
        let probe = block_in_place(|| cluster.admin_get(node, "/readyz?verbose"));
        let is_explained = matches!(&probe, Err(error) if format!("{error:#}").contains(REMEDY));
        ensure!(is_explained, "{probe:?}");
        let identity = std::fs::read_to_string(cluster.data_dir(node).join("IDENTITY"))?;
        ensure!(
            identity.contains(&format!("layout = {layout}")),
            "the old version cannot open this: {identity}"
        );
    }
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_serve_when_the_last_member_has_started() -> Result<()> {
    let mut cluster = two_of_three().await?;
    cluster.launch(2)?;
    block_in_place(|| cluster.wait_ready(&[0, 1, 2], LIMIT))?;
    let declared = wait_for(async || cluster.log(0).contains("declared=1 refused=0"), LIMIT).await;
    declared.with_context(|| cluster.log(0))?;
    check(&cluster, Away::AMinute).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_serve_when_the_last_member_is_forgotten() -> Result<()> {
    let mut cluster = two_of_three().await?;
    block_in_place(|| {
        ctl(cluster.admin_addr(0), "cluster forget node-3", "")?;
        cluster.wait_ready(&[0, 1], LIMIT)?;
        cluster.wipe(2)?;
        cluster.restart(2)
    })?;
    check(&cluster, Away::AMinute).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_node_serves_after_a_recovery() -> Result<()> {
    let mut cluster = two_of_three().await?;
    block_in_place(|| {
        cluster.stop(1)?;
        cluster.stop(0)?;
        let mut recover = harness::flotilla(cluster.admin_addr(0))?;
        recover
            .args(["recover", "--others-are-gone", "--data-dir"])
            .arg(cluster.data_dir(0));
        let output = recover.output()?;
        ensure!(output.status.success(), "{output:?}");
        cluster.restart(0)?;
        for node in [1, 2] {
            cluster.wipe(node)?;
            cluster.restart(node)?;
        }
        Ok(())
    })?;
    check(&cluster, Away::AMinute).await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_protocol_4_stays_unchanged_until_the_last_member_has_started() -> Result<()> {
    stays_unchanged(4, 3, "layout-3").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_protocol_5_stays_unchanged_until_the_last_member_has_started() -> Result<()> {
    stays_unchanged(5, 3, "layout-3-protocol-5").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_protocol_6_stays_unchanged_until_the_last_member_has_started() -> Result<()> {
    stays_unchanged(6, 4, "layout-4").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_protocol_7_stays_unchanged_until_the_last_member_has_started() -> Result<()> {
    stays_unchanged(7, 4, "layout-4-protocol-7").await
}

async fn stays_unchanged(protocol: u32, layout: u32, archive: &str) -> Result<()> {
    let examples = Examples { protocol };
    let webhook = Webhook::start().await?;
    let mut cluster = start_two(layout, archive, examples.options(&webhook)).await?;
    let declare = "shares declare $share/early/jobs";
    let refused = block_in_place(|| ctl(cluster.admin_addr(0), declare, ""));
    let is_explained = matches!(&refused, Err(error) if format!("{error:#}").contains("not ready"));
    ensure!(is_explained, "{refused:?}");
    cluster.launch(2)?;
    block_in_place(|| cluster.wait_ready(&[0, 1, 2], LIMIT))?;
    examples.check(&cluster, &webhook, Away::AMinute).await?;
    block_in_place(|| ctl(cluster.admin_addr(0), declare, "")).map(drop)
}
