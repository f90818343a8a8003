//! The gauges behind the alarms about missing, locked-out and stalled clients.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;
use tokio::task::block_in_place;

const LIMIT: Duration = Duration::from_secs(30);
const USER: &str = "acme.meter";
const PASSWORD: &str = "a long password";
const DEVICES: usize = 6;
const LOCKED_OUT: &str = "flotilla_clients_locked_out";
const QUIET: [&str; 4] = [
    LOCKED_OUT,
    "flotilla_clients_missing",
    "flotilla_connections_lost_total",
    "flotilla_subscribers_stalled",
];

fn device(client_id: &str, password: &str) -> ConnectOptions {
    ConnectOptions::v5(client_id)
        .persistent()
        .credentials(USER, password.as_bytes())
}

async fn fail_logins(cluster: &Cluster, prefix: &str) -> Result<()> {
    for number in 0..DEVICES {
        let options = device(&format!("{prefix}-{number}"), "outdated");
        let code = Client::probe(cluster.mqtt_addr(0), options).await?;
        ensure!(code == ReasonCode::BadUserNameOrPassword, "{code:?}");
    }
    Ok(())
}

async fn reaches(cluster: &Cluster, gauge: &'static str, least: f64) -> Result<()> {
    let has_reached = async || cluster.metric(0, gauge).is_ok_and(|value| value >= least);
    wait_for(has_reached, LIMIT).await.context(gauge)
}

fn expect_quiet(cluster: &Cluster) -> Result<()> {
    for node in cluster.all() {
        for series in QUIET {
            ensure!(cluster.metric(node, series)? == 0.0, "{series} on node {node}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn sleep_and_restarts_raise_no_alarm_but_a_lock_out_does() -> Result<()> {
    let files = tempfile::tempdir()?;
    let users = files.path().join("users");
    harness::passwd(&users, USER, PASSWORD, &[])?;
    let config =
        format!("[auth]\npassword_file = {users:?}\nfailures_free = 100\n[tenants]\nfrom = ['user']\n");
    let mut cluster = block_in_place(|| Cluster::start(ClusterOptions::of(3, config)))?;
    for number in 0..DEVICES {
        // It powers off without a DISCONNECT.
        let options = device(&format!("meter-{number}"), PASSWORD);
        drop(Client::connect(cluster.mqtt_addr(number % 3), options).await?);
    }
    for node in cluster.all() {
        expect_quiet(&cluster)?;
        block_in_place(|| cluster.stop(node))?;
        block_in_place(|| cluster.restart(node))?;
    }
    block_in_place(|| cluster.wait_ready(&[0, 1, 2], LIMIT))?;
    fail_logins(&cluster, "unknown").await?;

    // The message of a suspended app also shows that the gauges are up to date.
    let mut app = Client::connect(cluster.mqtt_addr(0), device("app", PASSWORD)).await?;
    app.subscribe("news", 1).await?;
    app.send_publish(Message::new("news", "unread").qos(1)).await?;
    reaches(&cluster, "flotilla_inflight_messages", 1.0).await?;
    expect_quiet(&cluster)?;

    // After the restarts, the devices are known only by their sessions in the tenant.
    fail_logins(&cluster, "meter").await?;
    reaches(&cluster, LOCKED_OUT, 5.0).await
}
