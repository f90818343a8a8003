//! More clients than the node has file descriptors for.

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tokio::task::block_in_place;

const LIMIT: u64 = 256;

#[tokio::test(flavor = "multi_thread")]
async fn clients_leave_descriptors_for_checkpoints_and_operators() -> Result<()> {
    let mut broker = block_in_place(|| Broker::start(BrokerOptions::default()))?;
    let pid = broker.pid().and_then(|pid| Pid::from_raw(pid as i32));
    let limit = Rlimit {
        current: Some(LIMIT),
        maximum: Some(LIMIT),
    };
    prlimit(Some(pid.context("the broker runs")?), Resource::Nofile, limit)?;
    let mut accepted = Vec::new();
    for number in 0..LIMIT {
        let options = ConnectOptions::v5(format!("device-{number}"));
        match Client::connect(broker.mqtt_addr(), options).await {
            Ok(client) => accepted.push(client),
            Err(_) => break,
        }
    }
    ensure!((100..192).contains(&accepted.len()), "{} clients", accepted.len());

    let refusals = block_in_place(|| broker.admin_get("/api/v1/refusals"))?;
    ensure!(refusals.contains("no file descriptors left"), "{refusals}");
    let reason = accepted[0]
        .publish(Message::new("state", "on").qos(1).retain())
        .await?;
    ensure!((reason as u8) < 0x80, "{reason:?}");
    let status = block_in_place(|| broker.stop())?;
    ensure!(status.success(), "{status}: {}", broker.log());
    Ok(())
}
