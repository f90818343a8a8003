//! Kafka loses records, or another cluster takes its place.

use std::time::UNIX_EPOCH;

use anyhow::{Result, ensure};
use harness::{Client, wait_for};
use rdkafka::producer::{FutureProducer, Producer};
use tokio::task::block_in_place;

use super::apache::ApacheKafka;
use super::consume::{CONSUME, produce, record};
use crate::common::*;
use crate::story::Target;

const LOST: &str = r#"flotilla_integration_messages_total{integration="out",result="lost"}"#;

async fn produce_all(producer: &FutureProducer, word: &str, count: usize) -> Result<()> {
    for number in 0..count {
        produce(producer, record(0, "door", &format!("{word} {number}"))).await?;
    }
    Ok(())
}

/// Expects exactly these commands next.
async fn expect(door: &mut Client, word: &str, numbers: std::ops::Range<usize>) -> Result<()> {
    for number in numbers {
        assert_eq!(next_message(door).await?.1, format!("{word} {number}"));
    }
    Ok(())
}

/// The new records end before the committed offset, and then beyond it.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn after_kafka_has_lost_its_last_records_exactly_the_new_ones_follow() -> Result<()> {
    let mut kafka = ApacheKafka::new(1).await?;
    let mut node = node_with(&format!("{}{CONSUME}", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    produce_all(&kafka.producer()?, "old", 20).await?;
    expect(&mut door, "old", 0..20).await?;
    for count in [2, 8] {
        let synced = std::fs::metadata(kafka.segment())?.len();
        produce_all(&kafka.producer()?, "last", 4).await?;
        // This producer's clock is ahead.
        let ahead_ms = UNIX_EPOCH.elapsed()?.as_millis() as i64 + 600_000;
        produce(
            &kafka.producer()?,
            record(0, "door", "last 4").timestamp(ahead_ms),
        )
        .await?;
        expect(&mut door, "last", 0..5).await?;
        door.disconnect().await?;
        block_in_place(|| node.stop())?;
        kafka.kill(0);
        std::fs::File::options()
            .write(true)
            .open(kafka.segment())?
            .set_len(synced)?;
        kafka.start().await?;
        produce_all(&kafka.producer()?, "new", count).await?;
        block_in_place(|| node.restart())?;
        door = resume(&node, "door").await?;
        expect(&mut door, "new", 0..count).await?;
        wait_error(
            node.admin_addr(),
            "Kafka has lost the last records of t, partition 0",
        )
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn records_that_retention_takes_unread_are_counted() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let mut node = node_with(&format!("{}{CONSUME}", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    produce_all(&kafka.producer()?, "before", 1).await?;
    expect(&mut door, "before", 0..1).await?;
    // The second time, no record is left.
    for (start, lost) in [(81, 80), (201, 100)] {
        door.disconnect().await?;
        block_in_place(|| node.stop())?;
        produce_all(&kafka.producer()?, "open", 100).await?;
        kafka.delete_before(start).await?;
        block_in_place(|| node.restart())?;
        door = resume(&node, "door").await?;
        expect(&mut door, "open", lost..100).await?;
        wait_error(node.admin_addr(), &format!("Kafka has deleted {lost} records")).await?;
        ensure!(node.metric(LOST)? == lost as f64);
        let has_alarm = async || {
            node.admin_get("/api/v1/overview")
                .is_ok_and(|text| text.contains("records_lost"))
        };
        wait_for(has_alarm, LIMIT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn markers_and_aborted_records_are_neither_lag_nor_loss() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let node = node_with(&format!("{}{CONSUME}", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    let producer = kafka.transactional_producer()?;
    block_in_place(|| producer.init_transactions(LIMIT))?;
    for word in ["first", "aborted", "second"] {
        producer.begin_transaction()?;
        produce_all(&producer, word, 3).await?;
        if word == "aborted" {
            block_in_place(|| producer.abort_transaction(LIMIT))?;
        } else {
            block_in_place(|| producer.commit_transaction(LIMIT))?;
            expect(&mut door, word, 0..3).await?;
        }
    }
    // The times of records need not rise.
    let old_ms = UNIX_EPOCH.elapsed()?.as_millis() as i64 - 60_000;
    producer.begin_transaction()?;
    produce(&producer, record(0, "door", "late 0").timestamp(old_ms)).await?;
    block_in_place(|| producer.commit_transaction(LIMIT))?;
    expect(&mut door, "late", 0..1).await?;
    let view = wait_view(node.admin_addr(), |view| {
        view["received"] == 7 && view["lag_records"] == 0
    })
    .await?;
    ensure!(
        view["last_error"].is_null() && node.metric(LOST)? == 0.0,
        "{view}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn another_cluster_is_read_from_the_offsets_of_the_group() -> Result<()> {
    let mut kafka = ApacheKafka::new(1).await?;
    let cluster = cluster(
        1,
        &format!(
            "[integrations.out]\n{}{CONSUME}group = 'doors'",
            kafka.plain_keys()
        ),
    )?;
    let mut door = connect(cluster.mqtt_addr(0), "door").await?;
    door.subscribe("commands/door", 0).await?;
    produce_all(&kafka.producer()?, "open", 20).await?;
    expect(&mut door, "open", 0..20).await?;
    // The mirror is complete before the node sees it. It lacks the first five records.
    cluster.pause(0)?;
    kafka.replace().await?;
    produce_all(&kafka.producer()?, "mirrored", 15).await?;
    produce_all(&kafka.producer()?, "new", 10).await?;
    kafka.commit("doors", 15).await?;
    cluster.resume(0)?;
    expect(&mut door, "new", 0..10).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_replacement_goes_on_in_its_group_or_back_to_the_saved_offsets() -> Result<()> {
    let mut kafka = ApacheKafka::new(1).await?;
    let keys = format!("[integrations.out]\n{}{CONSUME}", kafka.plain_keys());
    let mut old = node(&keys)?;
    let mut door = commanded_device(&old, "door").await?;
    produce_all(&kafka.producer()?, "early", 5).await?;
    expect(&mut door, "early", 0..5).await?;
    door.disconnect().await?;
    let mut backup = String::new();
    let has_offset = async || {
        backup = ctl(old.admin_addr(), "backup").unwrap_or_default();
        backup.contains(r#""offset":5"#)
    };
    wait_for(has_offset, LIMIT).await?;
    produce_all(&kafka.producer()?, "late", 5).await?;
    expect(&mut resume(&old, "door").await?, "late", 0..5).await?;
    block_in_place(|| old.stop())?;
    produce_all(&kafka.producer()?, "outage", 5).await?;

    let mut new = node(&format!("[cluster]\nawait_restore = true\n{keys}"))?;
    block_in_place(|| harness::ctl(new.admin_addr(), "restore", &backup))?;
    let mut door = resume(&new, "door").await?;
    expect(&mut door, "outage", 0..5).await?;
    block_in_place(|| harness::ctl(new.admin_addr(), "restore --only offsets", &backup))?;
    expect(&mut door, "late", 0..5).await?;
    expect(&mut door, "outage", 0..5).await?;
    block_in_place(|| new.stop())?;

    let third = node(&format!("[cluster]\nawait_restore = true\n{keys}"))?;
    block_in_place(|| harness::ctl(third.admin_addr(), "restore --copy --rewind-kafka", &backup))?;
    expect(&mut resume(&third, "door").await?, "late", 0..5).await?;
    // A backup does not depend on Kafka.
    kafka.kill(0);
    let backup = ctl(third.admin_addr(), "backup")?;
    let refusal =
        block_in_place(|| harness::ctl(third.admin_addr(), "restore --only offsets", &backup)).unwrap_err();
    ensure!(
        refusal.to_string().contains("the offsets of out are missing"),
        "{refusal}"
    );
    Ok(())
}
