//! `flotilla ctl cluster status` begins with what is wrong, and what to do.

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, wait_for};
use test_cluster::*;

/// Waits for a status of the first node that begins with this text.
async fn status_with(cluster: &Cluster, beginning: &str) -> Result<String> {
    let status = || {
        let output = ctl(cluster, 0, &["cluster", "status"]);
        output.map_or_else(
            |error| error.to_string(),
            |output| String::from_utf8_lossy(&output.stdout).into(),
        )
    };
    let begins = wait_for(async || status().starts_with(beginning), RECOVERY).await;
    begins.with_context(status)?;
    Ok(status())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_dead_nodes_also_without_a_majority() -> Result<()> {
    let mut cluster = three()?;
    status_with(&cluster, "cluster ").await?;
    cluster.kill9(2);
    status_with(&cluster, "node-3 is down: start it").await?;
    cluster.kill9(1);
    let status = status_with(
        &cluster,
        "no majority: this node gets no answer from node-2, node-3",
    )
    .await?;
    ensure!(
        status.matches(" down ").count() == 2 && !status.contains("leader"),
        "{status}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_machine_is_a_warning_and_no_failure() -> Result<()> {
    let cluster = first_three(ClusterOptions {
        env: vec![("FLOTILLA_MACHINE".to_owned(), "x".to_owned())],
        ..ClusterOptions::default()
    })?;
    status_with(&cluster, "warning: losing machine x would leave the cluster").await?;
    let output = ctl(&cluster, 0, &["cluster", "status"])?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}
