//! Kafka loses records or offsets, or another cluster takes its place.

use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use anyhow::{Result, ensure};
use harness::{Broker, Client, wait_for};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer};
use serde_json::{Value, json};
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

/// Produces commands whose times do not show that they are new.
async fn produce_backdated(kafka: &ApacheKafka, word: &str, count: usize) -> Result<()> {
    let producer = kafka.producer()?;
    let old_ms = UNIX_EPOCH.elapsed()?.as_millis() as i64 - 3_600_000;
    for number in 0..count {
        produce(
            &producer,
            record(0, "door", &format!("{word} {number}")).timestamp(old_ms),
        )
        .await?;
    }
    Ok(())
}

/// Produces transactions with these numbers of commands.
async fn transact(kafka: &ApacheKafka, word: &str, sizes: &[usize]) -> Result<()> {
    let producer = kafka.transactional_producer()?;
    block_in_place(|| producer.init_transactions(LIMIT))?;
    let mut numbers = 0..;
    for size in sizes {
        producer.begin_transaction()?;
        for number in numbers.by_ref().take(*size) {
            produce(&producer, record(0, "door", &format!("{word} {number}"))).await?;
        }
        block_in_place(|| producer.commit_transaction(LIMIT))?;
    }
    Ok(())
}

/// Waits until the cluster has recorded this offset, and returns a backup with it.
async fn backup_at(admin: SocketAddr, offset: u64) -> Result<String> {
    let mut backup = String::new();
    let has_offset = async || {
        backup = ctl(admin, "backup").unwrap_or_default();
        let mut lines = backup.lines().filter_map(|line| line.parse::<Value>().ok());
        lines.any(|line| line["topic"] == "t" && line["offset"] == offset)
    };
    wait_for(has_offset, LIMIT).await?;
    Ok(backup)
}

/// A node in the group `doors`, and a device that has got 20 commands.
async fn after_20_commands(kafka: &ApacheKafka) -> Result<(Broker, Client)> {
    let node = node_with(&format!("{}{CONSUME}group = 'doors'", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    produce_all(&kafka.producer()?, "open", 20).await?;
    expect(&mut door, "open", 0..20).await?;
    Ok((node, door))
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn the_own_position_serves_unless_the_group_has_a_valid_offset() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let (node, mut door) = after_20_commands(&kafka).await?;
    let admin = node.admin_addr();
    ctl(admin, "integrations pause out")?;
    kafka.forget("doors").await?;
    produce_backdated(&kafka, "expired", 3).await?;
    ctl(admin, "integrations resume out")?;
    expect(&mut door, "expired", 0..3).await?;
    ensure!(node.log().contains("the group lacks offsets in Kafka"));

    ctl(admin, "integrations pause out")?;
    kafka.commit("doors", 1000).await?;
    produce_backdated(&kafka, "impossible", 3).await?;
    ctl(admin, "integrations resume out")?;
    expect(&mut door, "impossible", 0..3).await?;
    wait_error(admin, "the group's offset is beyond the end of t").await?;

    ctl(admin, "integrations pause out")?;
    kafka.commit("doors", 24).await?;
    ctl(admin, "integrations resume out")?;
    expect(&mut door, "impossible", 1..3).await?;

    // An operator's reset becomes the own position, though no record follows it.
    ctl(admin, "integrations pause out")?;
    kafka.commit("doors", 29).await?;
    produce_backdated(&kafka, "skipped", 3).await?;
    ctl(admin, "integrations resume out")?;
    backup_at(admin, 29).await?;
    ctl(admin, "integrations pause out")?;
    kafka.forget("doors").await?;
    produce_backdated(&kafka, "last", 1).await?;
    ctl(admin, "integrations resume out")?;
    expect(&mut door, "last", 0..1).await
}

/// The new topic ends before the own position, and then beyond it.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn the_own_position_does_not_hold_for_a_topic_that_was_created_during_a_pause() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let (node, mut door) = after_20_commands(&kafka).await?;
    for count in [5, 10] {
        ctl(node.admin_addr(), "integrations pause out")?;
        kafka.forget("doors").await?;
        kafka.recreate_topic("t").await?;
        produce_backdated(&kafka, "new", count).await?;
        ctl(node.admin_addr(), "integrations resume out")?;
        expect(&mut door, "new", 0..count).await?;
    }

    // The position of an operator's reset has no record to compare.
    let admin = node.admin_addr();
    ctl(admin, "integrations pause out")?;
    kafka.commit("doors", 12).await?;
    produce_backdated(&kafka, "skipped", 2).await?;
    ctl(admin, "integrations resume out")?;
    let has_topic_id = async || ctl(admin, "backup").is_ok_and(|backup| backup.contains("flotilla 12 in "));
    wait_for(has_topic_id, LIMIT).await?;
    ctl(admin, "integrations pause out")?;
    kafka.forget("doors").await?;
    kafka.recreate_topic("t").await?;
    produce_backdated(&kafka, "last", 14).await?;
    ctl(admin, "integrations resume out")?;
    expect(&mut door, "last", 0..14).await
}

/// The places of the last record and its marker are taken by two records, by a marker and a record, and
/// by a record and a marker. At last, a marker takes the place of a record that had none.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_lost_tail_is_noticed_among_the_markers_of_transactions() -> Result<()> {
    let mut kafka = ApacheKafka::new(1).await?;
    let mut node = node_with(&format!("{}{CONSUME}", kafka.plain_keys()))?;
    let mut door = commanded_device(&node, "door").await?;
    transact(&kafka, "old", &[1]).await?;
    expect(&mut door, "old", 0..1).await?;
    let mut end = 2;
    for (has_markers, sizes) in [(true, [4, 1]), (true, [2, 2]), (true, [1, 1]), (false, [1, 1])] {
        backup_at(node.admin_addr(), end).await?;
        let synced = std::fs::metadata(kafka.segment())?.len();
        if has_markers {
            transact(&kafka, "last", &[1, 1]).await?;
        } else {
            produce_all(&kafka.producer()?, "last", 2).await?;
        }
        expect(&mut door, "last", 0..2).await?;
        backup_at(node.admin_addr(), end + if has_markers { 4 } else { 2 }).await?;
        door.disconnect().await?;
        block_in_place(|| node.stop())?;
        kafka.kill(0);
        let segment = std::fs::File::options().write(true).open(kafka.segment())?;
        segment.set_len(synced)?;
        kafka.start().await?;
        transact(&kafka, "new", &sizes).await?;
        block_in_place(|| node.restart())?;
        door = resume(&node, "door").await?;
        let count = sizes.iter().sum();
        expect(&mut door, "new", 0..count).await?;
        end += count as u64 + 2;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_rewind_waits_for_its_topic_while_the_others_go_on() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let node = node_with(&format!(
        "{}consume = ['t', 'u']\ntopic = 'commands/${{key}}'",
        kafka.plain_keys()
    ))?;
    let admin = node.admin_addr();
    let mut door = commanded_device(&node, "door").await?;
    produce_all(&kafka.producer()?, "open", 5).await?;
    expect(&mut door, "open", 0..5).await?;
    let backup = backup_at(admin, 5).await?;
    ensure!(backup.contains("the offsets of out are missing for topic u"));
    let saved = |topic| json!({"integration": "out", "topic": topic, "partition": 0, "offset": 3});
    let body = json!({"items": [saved("t"), saved("u")]});
    test_tools::http::open(admin, "POST /api/v1/integrations/offsets", &[], &body.to_string())?;
    expect(&mut door, "open", 3..5).await?;

    ctl(admin, "integrations pause out")?;
    wait_state(admin, "paused").await?;
    kafka.create_topic("u").await?;
    let producer = kafka.producer()?;
    for number in 0..5 {
        let text = format!("other {number}");
        produce(
            &producer,
            FutureRecord::to("u").partition(0).key("door").payload(&text),
        )
        .await?;
    }
    ctl(admin, "integrations resume out")?;
    expect(&mut door, "other", 3..5).await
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
async fn another_cluster_without_offsets_is_read_from_the_first_newer_record() -> Result<()> {
    let mut kafka = ApacheKafka::new(1).await?;
    let cluster = cluster(1, &format!("[integrations.out]\n{}{CONSUME}", kafka.plain_keys()))?;
    let mut door = connect(cluster.mqtt_addr(0), "door").await?;
    door.subscribe("commands/door", 0).await?;
    produce_all(&kafka.producer()?, "open", 20).await?;
    expect(&mut door, "open", 0..20).await?;
    backup_at(cluster.admin_addr(0), 20).await?;
    cluster.pause(0)?;
    kafka.replace().await?;
    produce_backdated(&kafka, "mirrored", 15).await?;
    produce_all(&kafka.producer()?, "new", 10).await?;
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
    let backup = backup_at(old.admin_addr(), 5).await?;
    produce_all(&kafka.producer()?, "late", 5).await?;
    expect(&mut resume(&old, "door").await?, "late", 0..5).await?;
    block_in_place(|| old.stop())?;
    produce_all(&kafka.producer()?, "outage", 5).await?;

    let mut new = node(&format!("[cluster]\nawait_restore = true\n{keys}"))?;
    block_in_place(|| harness::ctl(new.admin_addr(), "restore", &backup))?;
    let mut door = resume(&new, "door").await?;
    expect(&mut door, "outage", 0..5).await?;
    for rewind in ["restore --rewind-kafka", "restore --only offsets"] {
        block_in_place(|| harness::ctl(new.admin_addr(), rewind, &backup))?;
        expect(&mut door, "late", 0..5).await?;
        expect(&mut door, "outage", 0..5).await?;
    }
    // A repeated full restore does not rewind again.
    block_in_place(|| harness::ctl(new.admin_addr(), "restore --rewind-kafka", &backup))?;
    produce_all(&kafka.producer()?, "last", 1).await?;
    expect(&mut door, "last", 0..1).await?;
    block_in_place(|| new.stop())?;

    let third = node(&format!("[cluster]\nawait_restore = true\n{keys}"))?;
    block_in_place(|| harness::ctl(third.admin_addr(), "restore --copy", &backup))?;
    ctl(third.admin_addr(), "integrations resume out")?;
    let mut door = resume(&third, "door").await?;
    expect(&mut door, "late", 0..5).await?;
    expect(&mut door, "outage", 0..5).await?;
    expect(&mut door, "last", 0..1).await?;
    // A backup does not depend on Kafka.
    kafka.kill(0);
    backup_at(third.admin_addr(), 16).await.map(drop)
}
