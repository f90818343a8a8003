//! A cluster with data of a skipped version needs only a majority of its members.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, wait_for};
use tokio::task::block_in_place;

use crate::support::{Away, check, unpack};

const LIMIT: Duration = Duration::from_secs(60);
const CONFIG: &str = "[limits]\nsession_expiry_max = '49710d6h28m14s'\n[[streams]]\nname = '$queue/other'\n";

/// Three nodes with data of the first release. None runs yet.
fn old_cluster() -> Result<Cluster> {
    let cluster = Cluster::prepare(ClusterOptions {
        movable: true,
        config: CONFIG.to_owned(),
        ..ClusterOptions::default()
    })?;
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/layout-2-protocol-3/three.tar.gz");
    unpack(&cluster, &archive)?.opened_after(&cluster, Duration::from_secs(60))?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_members_serve_and_the_third_follows() -> Result<()> {
    let mut cluster = old_cluster()?;
    cluster.launch(0)?;
    cluster.launch(1)?;
    block_in_place(|| cluster.wait_ready(&[0, 1], LIMIT))?;
    let declared = wait_for(async || cluster.log(0).contains("declared=1 refused=0"), LIMIT).await;
    declared.with_context(|| cluster.log(0))?;
    cluster.launch(2)?;
    block_in_place(|| cluster.wait_ready(&[0, 1, 2], LIMIT))?;
    check(&cluster, Away::AMinute).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_serves_after_a_recovery() -> Result<()> {
    let mut cluster = old_cluster()?;
    block_in_place(|| {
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
