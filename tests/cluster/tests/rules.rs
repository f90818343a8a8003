//! Access rules in a file that all nodes read: a change applies on every node, also to connected
//! clients.

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, passwd, wait_for};
use mqtt_codec::ReasonCode;
use tempfile::TempDir;
use test_cluster::*;
use tokio::task::block_in_place;

const PASSWORD: &[u8] = b"secret";

async fn anna(cluster: &Cluster, node: usize, name: &str) -> Result<Client> {
    let options = ConnectOptions::v5(format!("{name}-{node}")).credentials("anna", PASSWORD);
    Client::connect(cluster.mqtt_addr(node), options).await
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_rules_apply_to_connected_clients_on_every_node() -> Result<()> {
    let files = TempDir::new()?;
    let (users, rules) = (files.path().join("users"), files.path().join("rules"));
    passwd(&users, "anna", "secret", &[])?;
    std::fs::write(&rules, "allow all a/#\nallow all b/#\n")?;
    let cluster = block_in_place(|| {
        Cluster::start(ClusterOptions {
            config: format!(
                "[auth]\npassword_file = '{}'\n[access]\nrules = '{}'\n",
                users.display(),
                rules.display()
            ),
            ..ClusterOptions::default()
        })
    })?;
    let (mut readers, mut writers) = (Vec::new(), Vec::new());
    for node in cluster.all() {
        let mut reader = anna(&cluster, node, "reader").await?;
        subscribe(&mut reader, "b/#", 1).await?;
        readers.push(reader);
    }
    for node in cluster.all() {
        let mut writer = anna(&cluster, node, "writer").await?;
        publish(&mut writer, "b/1", "hello", 1).await?;
        writers.push(writer);
    }
    for reader in &mut readers {
        for _ in cluster.all() {
            expect_text(reader, "hello").await?;
        }
    }

    std::fs::write(&rules, "allow all a/#\n")?;
    for (node, (reader, writer)) in readers.iter_mut().zip(&mut writers).enumerate() {
        // A client with a subscription that is no longer allowed is disconnected. A client without
        // one stays connected, and its requests are refused.
        let told = reader.expect_disconnect(ReasonCode::NotAuthorized).await;
        told.with_context(|| format!("the reader on node {node}"))?;
        let refused = async || {
            let publish = writer.publish(Message::new("b/1", "again").qos(1)).await;
            publish.is_ok_and(|reason| reason == ReasonCode::NotAuthorized)
        };
        wait_for(refused, RECOVERY)
            .await
            .with_context(|| format!("the writer on node {node}"))?;
        publish(writer, "a/1", "still", 1).await?;
        ensure!(anna(&cluster, node, "new").await?.subscribe("b/#", 1).await? == ReasonCode::NotAuthorized);
    }
    Ok(())
}
