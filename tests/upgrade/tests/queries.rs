//! Queries of operators in a cluster with nodes of two versions.

use anyhow::{Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions};
use test_cluster::{RECOVERY, connect_consumers, ctl, expect_consumers};

use crate::support::old_program;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn a_new_node_shows_subscriptions_and_refusals_of_an_old_one() -> Result<()> {
    let old = old_program()?;
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    cluster.set_program(0, &old);
    cluster.launch_all(RECOVERY)?;
    let _clients = connect_consumers([0, 1, 2].map(|node| cluster.mqtt_addr(node))).await?;
    expect_consumers(|path| cluster.admin_get(1, path), 3).await?;

    for name in ["wanted", "newer", "newest"] {
        let too_long = ConnectOptions::v5(name.repeat(100));
        ensure!(Client::connect(cluster.mqtt_addr(0), too_long).await.is_err());
    }
    let found = cluster.admin_get(1, "/api/v1/refusals?filter=wanted&limit=1")?;
    ensure!(found.contains("wantedwanted"), "{found}");

    // The new `ctl` works with the old node, which lists the subscriptions of new ones.
    let shown = ctl(&cluster, 0, &["clients", "show", "c"])?;
    ensure!(
        String::from_utf8_lossy(&shown.stdout).contains("$share/g/jobs"),
        "{shown:?}"
    );
    // The old node does not know names in hex.
    for command in [
        &["users", "add", "hall/anna", "--no-password"][..],
        &["users", "remove", "hall/anna"],
    ] {
        let output = ctl(&cluster, 0, command)?;
        ensure!(output.status.success(), "{output:?}");
    }
    Ok(())
}
