//! Dead letters of messages that a worker has declined. They are stored since version 0.3.0.

use anyhow::{Context, Result, ensure};
use harness::{Cluster, Message, wait_for};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};

use crate::support::additions::{connect_to_last, ctl, dead_letters};
use crate::support::contents::{WITHIN, publish};
use crate::support::examples::BATCHES;

const GROUP: &str = "$share/strict/orders/+";

fn topic(batch: &str) -> String {
    format!("orders/{batch}")
}

pub(crate) async fn write(cluster: &Cluster, batch: &str) -> Result<()> {
    decline(cluster, GROUP, &topic(batch), batch).await
}

/// Publishes a message for a group, and makes it a dead letter.
pub(crate) async fn decline(cluster: &Cluster, group: &str, topic: &str, payload: &str) -> Result<()> {
    ctl(cluster, &format!("shares declare {group}"))?;
    let mut shop = connect_to_last(cluster, "shop").await?;
    publish(&mut shop, Message::new(topic, payload).qos(1)).await?;
    let mut worker = connect_to_last(cluster, "strict").await?;
    worker.subscribe(group, 1).await?;
    let packet_id = worker.expect_publish().await?.packet_id.context("no packet id")?;
    let refusal = Acknowledgement::new(packet_id, ReasonCode::PayloadFormatInvalid);
    worker.send(&Packet::PubAck(refusal)).await?;
    let is_dead = async || {
        let letters = dead_letters(cluster, group).unwrap_or_default();
        letters.iter().any(|letter| letter["topic"] == topic)
    };
    wait_for(is_dead, WITHIN).await?;
    worker.disconnect().await
}

/// Lists the dead letters, and requeues each by its id.
pub(crate) async fn check(cluster: &Cluster) -> Result<()> {
    let letters = dead_letters(cluster, GROUP)?;
    ensure!(letters.len() == BATCHES.len(), "{letters:?}");
    let mut worker = connect_to_last(cluster, "lenient").await?;
    worker.subscribe(GROUP, 1).await?;
    for (letter, batch) in letters.iter().zip(BATCHES) {
        let has_answer = letter["answer"]
            .as_str()
            .is_some_and(|answer| answer.contains("0x99"));
        ensure!(
            letter["topic"] == topic(batch) && letter["publisher"] == "shop",
            "{letter}"
        );
        ensure!(letter["member"] == "strict" && has_answer, "{letter}");
        let id = letter["id"].as_str().context("no id")?;
        ctl(cluster, &format!("shares dead-letters requeue {GROUP} {id}"))?;
        let requeued = worker.receive().await?;
        ensure!(requeued.publication.payload() == batch, "{requeued:?}");
    }
    let left = dead_letters(cluster, GROUP)?;
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}
