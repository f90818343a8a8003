//! Operators see shared and non-persistent subscriptions, whichever node they ask.

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Cluster, ClusterOptions};
use test_cluster::{connect_consumers, ctl, expect_consumers};

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_shows_all_subscriptions() -> Result<()> {
    let broker = Broker::start(BrokerOptions::default())?;
    let _clients = connect_consumers([broker.mqtt_addr(); 3]).await?;
    expect_consumers(|path| broker.admin_get(path), 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_shows_the_subscriptions_and_dashboards_of_all() -> Result<()> {
    let cluster = Cluster::start(ClusterOptions::default())?;
    let _clients = connect_consumers([0, 1, 2].map(|node| cluster.mqtt_addr(node))).await?;
    for node in cluster.all() {
        expect_consumers(|path| cluster.admin_get(node, path), 3).await?;
        let overview = String::from_utf8(ctl(&cluster, node, &["overview"])?.stdout)?;
        let next = format!("http://{}/", cluster.admin_addr((node + 1) % 3));
        ensure!(
            overview.contains(", 6 subscriptions") && overview.contains(&next),
            "{overview}"
        );
    }
    Ok(())
}
