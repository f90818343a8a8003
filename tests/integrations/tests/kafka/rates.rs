//! Kafka's figures in `docs/reference/benchmarks.md`.

use std::time::Instant;

use anyhow::Result;
use harness::{Client, ConnectOptions, wait_for};

use super::apache::ApacheKafka;
use super::consume::CONSUME;
use crate::common::*;
use crate::measure::Node;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: cargo xtask integrations"]
async fn what_kafka_carries() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    kafka.configure("max.message.bytes", "1048588").await?;
    let keys = kafka.plain_keys();
    let (rate, cpu) = Node::exporting(&format!("{keys}topic = 't'"))?
        .measure("fan-in --seconds 3", true)
        .await?;
    println!("| direction | messages/s | CPU µs |\n|---|--:|--:|");
    println!("| to Kafka | {rate:.0} | {cpu:.1} |");

    let began = Instant::now();
    let count = kafka.read("t", "\n")?.len() as f64;
    let control = count / began.elapsed().as_secs_f64();

    // The session has to exist before the integration starts.
    let queues = "[queues]\nmessages_max = 10000000\nbytes_max = '4GiB'\n";
    let mut node = Node::start(queues)?;
    let mut device = Client::connect(
        node.cluster.mqtt_addr(0),
        ConnectOptions::v5("device").persistent(),
    )
    .await?;
    device.subscribe("commands/#", 1).await?;
    device.disconnect().await?;
    let path = node.cluster.config_path(0);
    std::fs::write(
        &path,
        std::fs::read_to_string(&path)? + &format!("\n[integrations.out]\n{keys}{CONSUME}"),
    )?;
    tokio::task::block_in_place(|| node.cluster.stop(0).and_then(|_| node.cluster.launch(0)))?;
    let series = r#"flotilla_integration_messages_total{integration="out",result="received"}"#;
    let received = || node.cluster.metric(0, series).unwrap_or(0.0);
    wait_for(async || received() > 0.0, LIMIT).await?;
    let (before, began, cpu_before) = (received(), Instant::now(), node.cpu_us()?);
    wait_for(async || received() >= count, LIMIT).await?;
    let rate = (count - before) / began.elapsed().as_secs_f64();
    let cpu = (node.cpu_us()? - cpu_before) / (count - before);
    println!("| from Kafka, into the queue of a persistent session | {rate:.0} | {cpu:.1} |");
    println!("| from Kafka to `kcat`, which stores nothing | {control:.0} | |");
    Ok(())
}
