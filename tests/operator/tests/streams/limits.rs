//! The limits of streams and groups: age, size, and the disk budget.

use mqtt_codec::ReasonCode;
use serde_json::json;

use super::*;

const LARGE_BYTES: usize = 150 << 10;

fn start_with(config: &str) -> Broker {
    let options = BrokerOptions {
        config: Some(config.to_owned()),
        ..BrokerOptions::alone()
    };
    Broker::start(options).unwrap()
}

/// Publishes a message that is a block of its own. Returns whether it was accepted.
async fn publish_large(device: &mut Client, topic: &str) -> bool {
    let message = Message::new(topic, vec![0; LARGE_BYTES]).qos(1);
    device.publish(message).await.unwrap() == ReasonCode::Success
}

async fn wait_logged(broker: &Broker, words: &[&str]) {
    let is_logged = async || {
        broker
            .log()
            .lines()
            .any(|line| words.iter().all(|word| line.contains(word)))
    };
    assert!(
        wait_for(is_logged, LIMIT).await.is_ok(),
        "{words:?}: {}",
        broker.log()
    );
}

#[tokio::test]
async fn drops_are_counted_and_logged_with_the_stream_and_the_limit() {
    let broker = start_with("[queues]\ndisk_bytes_max = '1MiB'");
    ctl(&broker, "streams declare capped capped --bytes-max 200KiB");
    ctl(&broker, "shares declare GROUP");
    let mut device = connect(broker.mqtt_addr(), "device").await;
    for _ in 0..3 {
        assert!(publish_large(&mut device, "capped").await);
    }
    wait_until(
        broker.admin_addr(),
        "capped",
        json!({"messages": 1, "dropped_total": 2}),
    )
    .await;
    wait_logged(&broker, &["dropped", "capped", "\"bytes_max"]).await;
    for _ in 0..8 {
        assert!(publish_large(&mut device, "orders/1").await);
    }
    wait_until(
        broker.admin_addr(),
        GROUP,
        json!({"backlog": 5, "dropped_total": 3}),
    )
    .await;
    wait_logged(&broker, &["dropped", GROUP, "queues.disk_bytes_max"]).await;
    let counted = r#"flotilla_stream_drops_total{limit="queues.disk_bytes_max",messages="backlog"} 3"#;
    let is_counted = async || broker.admin_get("/metrics").unwrap().contains(counted);
    wait_for(is_counted, LIMIT).await.unwrap();

    let _worker = subscriber(broker.mqtt_addr(), "worker", GROUP).await;
    let names_group = async || ctl(&broker, "refusals --client worker").contains(GROUP);
    wait_for(names_group, LIMIT).await.unwrap();
    assert!(!ctl(&broker, "refusals --client device").contains(GROUP));
}

#[tokio::test]
async fn at_the_ceiling_only_groups_that_fall_behind_refuse_and_nothing_is_deleted() {
    let broker = start_with(
        "[queues]\ndisk_bytes_max = '4MiB'\nwhen_full = 'drop-new'\n[limits]\npacket_size_max = '8MiB'",
    );
    let (mqtt, admin) = (broker.mqtt_addr(), broker.admin_addr());
    ctl(&broker, "streams declare audit audit");
    ctl(&broker, "shares declare GROUP --keep-for 1d");
    ctl(&broker, "shares declare $share/typo/first --partitions 1");
    ctl(&broker, "shares declare $share/typo/second --partitions 1");
    let mut worker = subscriber(mqtt, "worker", GROUP).await;
    let mut device = connect(mqtt, "device").await;
    for topic in ["audit", "orders/1", "second"] {
        assert!(publish_large(&mut device, topic).await);
    }
    receive(&mut worker, 1).await;
    // Sizes are checked after the fact, so one message takes the node beyond its ceiling.
    let flood = Message::new("first", vec![0; 6 << 20]).qos(1);
    assert_eq!(device.publish(flood).await.unwrap(), ReasonCode::Success);
    let refuses = async || {
        let code = device.publish(Message::new("second", "small").qos(1)).await;
        code.unwrap() == ReasonCode::QuotaExceeded
    };
    wait_for(refuses, LIMIT).await.unwrap();

    publish(mqtt, &["order"]).await;
    assert_eq!(receive(&mut worker, 1).await, ["order"]);
    wait_until(admin, GROUP, json!({"messages": 2, "dropped_total": 0})).await;
    wait_until(admin, "audit", json!({"messages": 1})).await;
    wait_until(admin, "$share/typo/first", json!({"backlog": 1})).await;
}

#[tokio::test]
async fn finished_messages_age_behind_an_open_one() {
    let broker = start_alone();
    ctl(&broker, "shares declare GROUP --keep-for 1s");
    let mut worker = subscriber(broker.mqtt_addr(), "worker", GROUP).await;
    publish(broker.mqtt_addr(), &["long", "short", "short"]).await;
    worker.expect_publish().await.unwrap();
    receive(&mut worker, 2).await;
    wait_until(broker.admin_addr(), GROUP, json!({"messages": 1, "backlog": 1})).await;
}

#[tokio::test]
async fn the_files_shrink_to_the_budget_when_half_of_their_messages_are_deleted() {
    let broker =
        start_with("[queues]\ndisk_bytes_max = '4MiB'\n[storage]\nshards = 1\ncheckpoint_interval = '1s'");
    ctl(&broker, "streams declare kept kept");
    ctl(&broker, "streams declare deleted deleted");
    let mut device = connect(broker.mqtt_addr(), "device").await;
    for topic in ["kept", "deleted"].repeat(13) {
        assert!(publish_large(&mut device, topic).await);
    }
    let files_bytes = || -> usize {
        let files = std::fs::read_dir(broker.data_dir().join("segments")).unwrap();
        files
            .filter_map(|file| Some(file.ok()?.metadata().ok()?.len() as usize))
            .sum()
    };
    wait_for(async || files_bytes() > 26 * LARGE_BYTES, LIMIT)
        .await
        .unwrap();
    ctl(&broker, "streams delete deleted");
    // One more than before, so that the files have this size only after the compaction.
    for _ in 0..14 {
        assert!(publish_large(&mut device, "kept").await);
    }
    let is_compact = async || (27 * LARGE_BYTES..28 * LARGE_BYTES).contains(&files_bytes());
    wait_for(is_compact, LIMIT).await.unwrap();
    wait_until(broker.admin_addr(), "kept", json!({"messages": 27})).await;
}

#[tokio::test]
async fn a_full_group_loses_finished_messages_first_and_then_the_oldest_of_any_partition() {
    for (config, limit) in [
        ("", "--bytes-max 1MiB"),
        ("[queues]\ndisk_bytes_max = '1MiB'", ""),
    ] {
        let broker = start_with(config);
        let (mqtt, admin) = (broker.mqtt_addr(), broker.admin_addr());
        ctl(
            &broker,
            &format!("shares declare GROUP --keep-for 1d --key topic --partitions 16 {limit}"),
        );
        let mut device = connect(mqtt, "device").await;
        let mut worker = subscriber(mqtt, "worker", GROUP).await;
        for number in 0..6 {
            assert!(publish_large(&mut device, &format!("orders/finished/{number}")).await);
        }
        receive(&mut worker, 6).await;
        wait_until(admin, GROUP, json!({"messages": 6, "backlog": 0})).await;
        worker.disconnect().await.unwrap();

        // Six messages fit. The waiting ones take more than an equal share of the limit.
        assert!(publish_large(&mut device, "orders/oldest").await);
        wait_until(admin, GROUP, json!({"messages": 6, "backlog": 1})).await;
        for _ in 0..5 {
            assert!(publish_large(&mut device, "orders/busy").await);
        }
        wait_until(
            admin,
            GROUP,
            json!({"messages": 6, "backlog": 6, "dropped_total": 0}),
        )
        .await;

        assert!(publish_large(&mut device, "orders/busy").await);
        wait_until(admin, GROUP, json!({"messages": 6, "dropped_total": 1})).await;
        let mut worker = subscriber(mqtt, "second", GROUP).await;
        for _ in 0..6 {
            let message = worker.receive().await.unwrap().publication;
            assert_eq!(message.topic().as_str(), "orders/busy");
        }
    }
}
