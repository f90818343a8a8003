//! Users, rules and bans in the replicated state: in force on every node when the command returns,
//! and kept when nodes and disks are lost.

use anyhow::{Result, ensure};
use harness::{Client, Cluster, ConnectOptions, Message, ctl};
use mqtt_codec::ReasonCode;
use test_cluster::*;
use tokio::task::block_in_place;

async fn login(cluster: &Cluster, node: usize, user: &str) -> Result<(ReasonCode, Client)> {
    let mut client = Client::open(cluster.mqtt_addr(node)).await?;
    client
        .send_connect(ConnectOptions::v5(format!("{user}-{node}")).credentials(user, b"secret"))
        .await?;
    Ok((client.expect_connack().await?.reason_code, client))
}

fn change(cluster: &Cluster, node: usize, line: &str) -> Result<String> {
    block_in_place(|| ctl(cluster.admin_addr(node), line, "secret"))
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_hold_on_all_nodes_at_once_and_survive_their_loss() -> Result<()> {
    let mut cluster = three()?;
    change(&cluster, 0, "rules add 'allow all a'")?;
    change(&cluster, 1, "users add anna")?;
    let mut clients = Vec::new();
    for node in cluster.all() {
        let (code, mut client) = login(&cluster, node, "anna").await?;
        ensure!(code == ReasonCode::Success, "node {node}: {code:?}");
        ensure!(client.publish(Message::new("b", "x").qos(1)).await? == ReasonCode::NotAuthorized);
        clients.push(client);
    }
    change(&cluster, 2, "bans add --user anna")?;
    for client in &mut clients {
        client.expect_disconnect(ReasonCode::NotAuthorized).await?;
    }

    block_in_place(|| cluster.kill9(0));
    change(&cluster, 1, "users add dora")?;
    // A stop writes a checkpoint, so the empty node needs a snapshot.
    block_in_place(|| {
        cluster.stop(1)?;
        cluster.stop(2)?;
        cluster.wipe(0)?;
        cluster.launch_all(RECOVERY)
    })?;
    for node in cluster.all() {
        ensure!(
            login(&cluster, node, "anna").await?.0 == ReasonCode::Banned,
            "node {node}"
        );
        ensure!(login(&cluster, node, "emil").await?.0 == ReasonCode::BadUserNameOrPassword);
        ensure!(change(&cluster, node, "users")?.contains("dora"));
        ensure!(change(&cluster, node, "rules")?.contains("allow all a"));
    }
    Ok(())
}
