//! A paused node is declared down, acknowledges nothing when it resumes too late, and rejoins.

use anyhow::{Result, ensure};
use harness::Message;
use mqtt_codec::{Packet, ReasonCode};
use test_cluster::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_node_is_declared_down_and_rejoins() -> Result<()> {
    let cluster = three()?;
    let load = Load::start(&cluster, &[0, 1, 2]).await?;
    load.progress(300, RECOVERY).await?;
    let mut stranded = client(&cluster, 0, "stranded").await?;
    cluster.pause(0)?;
    load.move_clients(&cluster, 0, 1);
    load.progress(300, RECOVERY).await?;
    wait_member(&cluster, 1, 0, RECOVERY, |member| member.state == "down").await?;
    // The message waits in the socket of the paused node, which must first notice that its lease
    // has ended.
    stranded
        .send_publish(Message::new("too/late", "x").qos(1))
        .await?;
    cluster.resume(0)?;
    let answer = stranded.receive_packet().await;
    ensure!(
        !matches!(&answer, Ok(Packet::PubAck(ack)) if accepts(ack.reason_code)),
        "acknowledged by a node that had been declared down: {answer:?}"
    );
    wait_ready(&cluster, 0, true, RECOVERY).await?;
    load.move_clients(&cluster, 0, 0);
    load.progress(300, RECOVERY).await?;
    load.judge(&cluster).await
}

/// The node is back at once after a takeover, so that it soon hears that it is out.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_lease_reads_nothing_from_clients_that_have_moved() -> Result<()> {
    let cluster = three()?;
    let mut watcher = client(&cluster, 2, "watcher").await?;
    subscribe(&mut watcher, "state", 1).await?;
    let mut devices = Vec::new();
    for number in 0..60 {
        devices.push(client(&cluster, 0, &format!("device-{number}")).await?);
    }
    cluster.pause(0)?;
    for device in &mut devices {
        device.send_publish(Message::new("state", "old")).await?;
    }
    wait_member(&cluster, 1, 0, RECOVERY, |member| member.state == "down").await?;
    let _moved = client(&cluster, 1, "device-0").await?;
    cluster.resume(0)?;
    for device in &mut devices[1..] {
        if let Ok(Packet::Disconnect(last)) = device.receive_packet().await {
            ensure!(
                last.reason_code != ReasonCode::SessionTakenOver,
                "nobody has taken over"
            );
        }
    }
    wait_ready(&cluster, 0, true, RECOVERY).await?;
    let mut publisher = client(&cluster, 0, "publisher").await?;
    publish(&mut publisher, "state", "new", 1).await?;
    expect_text(&mut watcher, "new").await
}
