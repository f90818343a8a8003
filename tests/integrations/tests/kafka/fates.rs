//! Records that cannot be published: they wait, or become dead letters.

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Client, wait_for};
use serde_json::Value;
use tokio::task::block_in_place;

use super::apache::ApacheKafka;
use super::consume::{CONSUME, produce, record};
use crate::common::*;

/// A node whose queues take five messages, and whose commands have receipts.
fn with_small_queues(kafka: &ApacheKafka, keys: &str) -> Result<Broker> {
    node(&format!(
        "[mqtt]\nreceipts = ['commands/#']\n[queues]\nmessages_max = 5\nwhen_full = 'drop-new'\n\
         [integrations.out]\n{}{CONSUME}{keys}",
        kafka.plain_keys()
    ))
}

async fn watch_outcomes(node: &Broker) -> Result<Client> {
    let mut office = connect(node.mqtt_addr(), "office").await?;
    for event in ["delivered", "dropped"] {
        office
            .subscribe(&format!("$SYS/receipts/{event}/commands/door"), 0)
            .await?;
    }
    Ok(office)
}

/// Expects that each of so many commands was delivered once, and that none was dropped before.
async fn expect_delivered(office: &mut Client, count: usize) -> Result<()> {
    let mut ids = std::collections::BTreeSet::new();
    while ids.len() < count {
        let receipt: Value = serde_json::from_str(&next_message(office).await?.1)?;
        ensure!(
            receipt["event"] == "delivered" && ids.insert(receipt["id"].to_string()),
            "{receipt}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn records_for_an_absent_device_are_set_aside_and_can_be_requeued() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let node = with_small_queues(&kafka, "")?;
    let mut office = watch_outcomes(&node).await?;
    commanded_device(&node, "door").await?.disconnect().await?;
    let mut present = commanded_device(&node, "present").await?;
    for value in numbers(9) {
        produce(&producer, record(0, "door", &value)).await?;
    }
    produce(&producer, record(0, "present", "0")).await?;
    expect_numbers(&mut present, 1).await?;
    wait_view(node.admin_addr(), |view| view["stream"]["dead_letters"] == 4).await?;

    let mut door = resume(&node, "door").await?;
    expect_numbers(&mut door, 5).await?;
    ctl(node.admin_addr(), "integrations dead-letters requeue out --all")?;
    for value in &numbers(9)[5..] {
        assert_eq!(next_message(&mut door).await?.1, *value);
    }
    expect_delivered(&mut office, 9).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_requeued_command_replaces_no_newer_retained_value() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let node = with_small_queues(&kafka, "retain = true")?;
    commanded_device(&node, "door").await?.disconnect().await?;
    for value in numbers(6) {
        produce(&producer, record(0, "door", &value)).await?;
    }
    wait_view(node.admin_addr(), |view| view["stream"]["dead_letters"] == 1).await?;
    let mut door = resume(&node, "door").await?;
    expect_numbers(&mut door, 5).await?;
    produce(&producer, record(0, "door", "newest")).await?;
    assert_eq!(next_message(&mut door).await?.1, "newest");

    ctl(node.admin_addr(), "integrations dead-letters requeue out --all")?;
    assert_eq!(next_message(&mut door).await?.1, "5");
    let mut reader = commanded_device(&node, "reader").await?;
    reader.subscribe("commands/door", 1).await?;
    assert_eq!(next_message(&mut reader).await?.1, "newest");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_slow_device_pauses_only_its_partition_and_the_lag_shows_it() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let node = with_small_queues(&kafka, "")?;
    let mut office = watch_outcomes(&node).await?;
    let options = harness::ConnectOptions::v5("door")
        .persistent()
        .receive_maximum(1);
    let mut door = Client::connect(node.mqtt_addr(), options).await?;
    door.subscribe("commands/door", 1).await?;
    let mut present = commanded_device(&node, "present").await?;
    for value in numbers(30) {
        produce(&producer, record(0, "door", &value)).await?;
    }
    wait_error(node.admin_addr(), "cannot publish a record yet").await?;
    produce(&producer, record(1, "present", "0")).await?;
    expect_numbers(&mut present, 1).await?;
    // The queue has five commands beside the one in flight.
    wait_view(node.admin_addr(), |view| view["lag_records"] == 24).await?;
    ensure!(node.metric(r#"flotilla_integration_lag_records{integration="out"}"#)? == 24.0);

    expect_numbers(&mut door, 30).await?;
    expect_delivered(&mut office, 30).await?;
    let has_caught_up = |view: &Value| view["lag_records"] == 0 && view["state"] == "running";
    let view = wait_view(node.admin_addr(), has_caught_up).await?;
    ensure!(view["stream"]["dead_letters"] == 0, "{view}");
    Ok(())
}

/// The default of `queues.when_full` would drop the oldest dead letters of another integration.
#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn full_dead_letters_stay_and_stop_no_partition_for_unfit_records() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let keys = format!("{}consume = ['t']\nbytes_max = '16KiB'\n", kafka.plain_keys());
    let data = tempfile::tempdir()?;
    let start = |field: &str| {
        let options = BrokerOptions {
            config: Some(format!(
                "[integrations.out]\n{keys}topic = 'commands/${{{field}}}'"
            )),
            data_dir: Some(data.path().join("node")),
            ..BrokerOptions::alone()
        };
        block_in_place(|| Broker::start(options))
    };
    let mut node = start("payload.to")?;
    let mut door = commanded_device(&node, "door").await?;
    let mut count = 0;
    let is_full = async || {
        let value = format!("{count:<8000}");
        count += usize::from(produce(&producer, record(0, "door", &value)).await.is_ok());
        view(node.admin_addr()).is_ok_and(|view| view["last_error"].to_string().contains("it is not kept"))
    };
    wait_for(is_full, LIMIT).await?;
    produce(&producer, record(0, "door", r#"{"to": "door"}"#)).await?;
    next_message(&mut door).await?;
    let kept = wait_drained(node.admin_addr()).await?.len();
    ensure!((2..count).contains(&kept), "{kept} of {count}");

    // The corrected template takes the key, which the dead letters still have.
    door.disconnect().await?;
    block_in_place(|| node.stop())?;
    let node = start("key")?;
    ctl(node.admin_addr(), "integrations dead-letters requeue out --all")?;
    let mut door = resume(&node, "door").await?;
    for number in numbers(kept) {
        assert_eq!(next_message(&mut door).await?.1.trim_end(), number);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn without_room_for_dead_letters_the_partition_waits_for_the_device() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let producer = kafka.producer()?;
    let node = with_small_queues(&kafka, "bytes_max = '16KiB'")?;
    commanded_device(&node, "door").await?.disconnect().await?;
    let mut count = 0;
    let waits = async || {
        count += usize::from(
            produce(&producer, record(0, "door", &"x".repeat(8000)))
                .await
                .is_ok(),
        );
        view(node.admin_addr()).is_ok_and(|view| {
            view["last_error"]
                .to_string()
                .contains("yet: the dead letters are full")
        })
    };
    wait_for(waits, LIMIT).await?;
    let kept = wait_drained(node.admin_addr()).await?.len();
    let mut door = resume(&node, "door").await?;
    for _ in kept..count {
        next_message(&mut door).await?;
    }
    wait_state(node.admin_addr(), "running").await?;
    assert_eq!(wait_drained(node.admin_addr()).await?.len(), kept);
    Ok(())
}
