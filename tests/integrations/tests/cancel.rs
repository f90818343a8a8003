//! An operator cancels queued commands.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, wait_for};
use serde_json::Value;
use tokio::task::block_in_place;

use crate::common::*;

const TRACKED: &str = "[mqtt]\nreceipts = ['commands/#']\n";

async fn device(address: SocketAddr, name: &str) -> Result<Client> {
    Client::connect(address, ConnectOptions::v5(name).persistent()).await
}

/// Publishes a command for all devices, and returns its id.
fn command(admin: SocketAddr, payload: &str) -> Result<String> {
    let answer = ctl(
        admin,
        &format!("publish commands/all {payload} --qos 1 --output json"),
    )?;
    let answer: Value = serde_json::from_str(&answer)?;
    let id = answer["id"]
        .as_str()
        .with_context(|| format!("no id in {answer}"))?;
    Ok(id.to_owned())
}

async fn wait_away(admin: SocketAddr, name: &str) -> Result<()> {
    let is_away = async || {
        let shown = ctl(admin, &format!("clients show {name} --output json")).unwrap_or_default();
        serde_json::from_str::<Value>(&shown).is_ok_and(|shown| shown["session"]["connected"] == false)
    };
    wait_for(is_away, LIMIT).await
}

fn fails_with(admin: SocketAddr, line: &str, code: u8) -> Result<()> {
    let error = ctl(admin, line).err().context("it has succeeded")?.to_string();
    ensure!(error.contains(&format!("exit status: {code}")), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_command_stays_cancelled_after_the_node_that_answered_dies() -> Result<()> {
    let mut cluster = cluster(3, TRACKED)?;
    let admin = cluster.admin_addr(0);
    let mut app = device(cluster.mqtt_addr(1), "app").await?;
    app.subscribe("$SYS/receipts/dropped/#", 1).await?;
    app.disconnect().await?;
    let names: Vec<_> = (0..12).map(|number| format!("door-{number}")).collect();
    for name in &names {
        let mut door = device(cluster.mqtt_addr(2), name).await?;
        door.subscribe("commands/all", 1).await?;
        door.disconnect().await?;
        wait_away(admin, name).await?;
    }
    let first = command(admin, "open")?;
    let second = command(admin, "close")?;
    command(admin, "last")?;
    ensure!(ctl(admin, "clients show door-3")?.contains(&first));
    assert_eq!(
        ctl(admin, &format!("cancel {first}"))?,
        "12 cancelled, 0 may have been sent\n"
    );
    ensure!(ctl(admin, &format!("cancel {second} --client door-3"))?.starts_with("1 cancelled"));
    fails_with(admin, &format!("cancel {first}"), 4)?;

    block_in_place(|| cluster.kill9(0));
    for name in &names {
        let mut door = None;
        let is_back = async || {
            door = device(cluster.mqtt_addr(1), name).await.ok();
            door.is_some()
        };
        wait_for(is_back, LIMIT).await?;
        let (_, payload, _) = next_message(&mut door.context("no connection")?).await?;
        assert_eq!(payload, if name == "door-3" { "last" } else { "close" });
    }
    let mut app = device(cluster.mqtt_addr(1), "app").await?;
    for _ in 0..13 {
        let receipt: Value = serde_json::from_str(&next_message(&mut app).await?.1)?;
        let is_second = receipt["id"] == second && receipt["receiver"] == "door-3";
        ensure!(
            receipt["reason"] == "cancelled" && (receipt["id"] == first || is_second),
            "{receipt}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_may_have_been_sent_stays_queued_also_after_a_crash() -> Result<()> {
    let mut node = node(TRACKED)?;
    let mut door = resume(&node, "door").await?;
    door.subscribe("commands/all", 1).await?;
    let sent = command(node.admin_addr(), "open")?;
    door.expect_publish().await?;
    fails_with(node.admin_addr(), &format!("cancel {sent}"), 3)?;

    block_in_place(|| node.restart())?;
    let admin = node.admin_addr();
    wait_away(admin, "door").await?;
    let unsent = command(admin, "close")?;
    command(admin, "last")?;
    fails_with(admin, &format!("cancel {sent}"), 3)?;
    ctl(admin, &format!("cancel {unsent}"))?;

    block_in_place(|| node.restart())?;
    let mut door = resume(&node, "door").await?;
    for expected in ["open", "last"] {
        assert_eq!(next_message(&mut door).await?.1, expected);
    }
    Ok(())
}
