//! Wills with a grace report only the devices that stay away.

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::ReasonCode;
use test_cluster::*;
use tokio::task::block_in_place;

fn config(grace: &str) -> String {
    format!("[mqtt]\nwill_grace = '{grace}'\nwill_grace_topics = ['status/#']\n")
}

fn device(name: &str) -> ConnectOptions {
    ConnectOptions::v311(name).will(Message::new(&format!("status/{name}"), name).qos(1))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_reports_only_the_devices_that_stay_away() -> Result<()> {
    let mut cluster = three_of(3, &config("5s"))?;
    let mut watcher = persistent(&cluster, 1, "watcher").await?;
    subscribe(&mut watcher, "status/#", 1).await?;
    let _first = Client::connect(cluster.mqtt_addr(0), device("back")).await?;
    let _away = Client::connect(cluster.mqtt_addr(0), device("away")).await?;

    block_in_place(|| cluster.kill9(0));
    let mut back = None;
    let returns = async || {
        back = Client::connect(cluster.mqtt_addr(2), device("back")).await.ok();
        back.is_some()
    };
    wait_for(returns, RECOVERY).await?;
    wait_member(&cluster, 1, 0, RECOVERY, |member| member.state == "down").await?;
    expect_text(&mut watcher, "away").await?;

    // A false or repeated will would have been due before this one.
    drop(Client::connect(cluster.mqtt_addr(1), device("last")).await?);
    expect_text(&mut watcher, "last").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_will_that_is_asked_for_or_on_another_topic_does_not_wait() -> Result<()> {
    let cluster = three_of(3, &config("1h"))?;
    let address = cluster.mqtt_addr(0);
    let mut watcher = client(&cluster, 1, "watcher").await?;
    subscribe(&mut watcher, "#", 1).await?;

    drop(Client::connect(address, device("deleted")).await?);
    let shown = || {
        cluster
            .admin_get(1, "/api/v1/clients/deleted")
            .unwrap_or_default()
    };
    wait_for(async || shown().contains(r#""connected":false"#), LIMIT).await?;
    ensure!(shown().contains(r#""grace_s":3600"#), "{}", shown());

    let other = ConnectOptions::v311("other").will(Message::new("other", "other"));
    drop(Client::connect(address, other).await?);
    expect_text(&mut watcher, "other").await?;

    let asking = ConnectOptions::v5("asking").will(Message::new("status/asking", "asking"));
    let asking = Client::connect(address, asking).await?;
    asking
        .disconnect_with(ReasonCode::DisconnectWithWillMessage)
        .await?;
    expect_text(&mut watcher, "asking").await?;

    let _kicked = Client::connect(address, device("kicked")).await?;
    ensure!(
        ctl(&cluster, 0, &["clients", "disconnect", "kicked"])?
            .status
            .success()
    );
    expect_text(&mut watcher, "kicked").await?;

    let deleting = ["clients", "disconnect", "deleted", "--end-session"];
    ensure!(ctl(&cluster, 1, &deleting)?.status.success());
    expect_text(&mut watcher, "deleted").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_will_does_not_replace_the_status_of_a_device_with_a_new_id() -> Result<()> {
    let cluster = three_of(3, &config("3s"))?;
    let mut watcher = client(&cluster, 1, "watcher").await?;
    subscribe(&mut watcher, "status/#", 1).await?;
    let status = |text: &str| Message::new("status/lamp", text).qos(1).retain();
    let lamp = |id: &str| ConnectOptions::v311(id).will(status("offline"));
    drop(Client::connect(cluster.mqtt_addr(0), lamp("first")).await?);
    let shown = || cluster.admin_get(1, "/api/v1/clients/first").unwrap_or_default();
    wait_for(async || shown().contains(r#""connected":false"#), LIMIT).await?;

    let mut second = Client::connect(cluster.mqtt_addr(2), lamp("second")).await?;
    second.publish(status("online")).await?;
    expect_text(&mut watcher, "online").await?;

    // The first will is due before this one.
    drop(Client::connect(cluster.mqtt_addr(1), device("last")).await?);
    expect_text(&mut watcher, "last").await?;
    let mut newcomer = client(&cluster, 0, "newcomer").await?;
    subscribe(&mut newcomer, "status/lamp", 1).await?;
    expect_text(&mut newcomer, "online").await?;

    drop(second);
    expect_text(&mut watcher, "offline").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_will_delay_is_kept() -> Result<()> {
    let cluster = three()?;
    let will = Message::new("status/meter", "offline");
    let meter = ConnectOptions::v5("meter")
        .persistent()
        .delayed_will(will, 172_800);
    let _meter = Client::connect(cluster.mqtt_addr(0), meter).await?;
    let shown = || cluster.admin_get(0, "/api/v1/clients/meter").unwrap_or_default();
    wait_for(async || shown().contains(r#""delay_s":172800"#), LIMIT).await?;
    Ok(())
}
