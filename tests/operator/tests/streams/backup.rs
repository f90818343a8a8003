//! A backup of sessions includes streams, backlogs and dead letters.

use std::net::SocketAddr;

use harness::{Broker, Cluster, ClusterOptions, Message};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};
use serde_json::{Value, json};

use super::{
    GROUP, connect, ctl, ctl_json, poison, publish, receive, start, start_alone, subscriber, wait_until,
};
use crate::support::Api;

fn restore(admin: SocketAddr, backup: &str) -> anyhow::Result<Value> {
    let results = harness::ctl(admin, "sessions restore --output json", backup)?;
    Ok(serde_json::from_str::<Value>(&results)?["streams"].take())
}

fn lines(backup: &str) -> Vec<Value> {
    backup
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// The messages of streams in a backup, without the offsets, which a restore changes.
fn messages(backup: &str) -> Vec<Value> {
    let lines = lines(backup).into_iter();
    let messages = lines.filter_map(|mut line| line.get_mut("stream_message").map(Value::take));
    let without_offset = |mut message: Value| {
        message["offset"].take();
        message
    };
    messages.map(without_offset).collect()
}

/// Publishes the numbers below `count` to the topics `orders/0` to `orders/9`.
fn publish_numbers(broker: &Broker, count: usize) {
    let message = |number| json!({"topic": format!("orders/{}", number % 10), "payload": format!("{number}"), "qos": 1});
    for batch in Vec::from_iter((0..count).map(message)).chunks(1000) {
        let body = json!({"messages": batch});
        Api::at(broker.admin_addr())
            .post("/api/v1/publish", &body)
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_dead_letters_are_restored_and_requeued_in_order() {
    const COUNT: usize = 11_000;
    let old = start();
    ctl(&old, "shares declare GROUP --partitions 1");
    publish_numbers(&old, COUNT);
    let mut worker = subscriber(old.mqtt_addr(), "worker", GROUP).await;
    for _ in 0..COUNT {
        let packet_id = worker.expect_publish().await.unwrap().packet_id.unwrap();
        let refusal = Acknowledgement::new(packet_id, ReasonCode::PayloadFormatInvalid);
        worker.send(&Packet::PubAck(refusal)).await.unwrap();
    }
    wait_until(old.admin_addr(), GROUP, json!({"dead_letters": COUNT})).await;
    let table = ctl(&old, "shares dead-letters list GROUP --limit 0");
    assert_eq!(table.lines().count(), 1 + COUNT);
    let listed = ctl_json(&old, "shares dead-letters list GROUP --limit 10500");
    assert_eq!(listed["items"].as_array().unwrap().len(), 10_500);
    assert_eq!(listed["more"], true);

    let new = start();
    restore(new.admin_addr(), &ctl(&old, "sessions backup")).unwrap();
    assert_eq!(
        ctl_json(&old, "shares dead-letters discard GROUP --all")["count"],
        COUNT
    );
    assert_eq!(
        ctl_json(&new, "shares dead-letters requeue GROUP --all")["count"],
        COUNT
    );
    let mut worker = connect(new.mqtt_addr(), "worker").await;
    let expected: Vec<_> = (0..COUNT).map(|number| number.to_string()).collect();
    assert_eq!(receive(&mut worker, COUNT).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn declared_group_is_restored_with_history_backlog_and_dead_letters() {
    let old = start_alone();
    ctl(
        &old,
        "shares declare GROUP --keep-for 1h --deliveries-max 3 --partitions 2 --key topic",
    );
    let mut worker = subscriber(old.mqtt_addr(), "worker", GROUP).await;
    publish(old.mqtt_addr(), &["finished"]).await;
    receive(&mut worker, 1).await;
    wait_until(old.admin_addr(), GROUP, json!({"finished_total": 1})).await;
    worker.disconnect().await.unwrap();
    let binary = Message::new("orders/new", [0xff, 0]).content_type("x");
    poison(&old, "shop", binary).await;
    publish(old.mqtt_addr(), &["1", "2"]).await;
    let backup = ctl(&old, "sessions backup");

    let new = start_alone();
    let restored = restore(new.admin_addr(), &backup).unwrap();
    assert_eq!(restored["restored"], json!({"streams": 1, "messages": 5}));
    let again = restore(new.admin_addr(), &backup).unwrap();
    assert_eq!(
        json!([again["restored"]["messages"], again["known"]]),
        json!([0, 5])
    );
    let expected = json!({
        "is_declared": true, "keep_for_seconds": 3600, "deliveries_max": 3, "partitions": 2, "key": "topic",
        "raise_qos_0": true, "backlog": 2, "dead_letters": 1,
    });
    wait_until(new.admin_addr(), GROUP, expected).await;
    assert_eq!(messages(&ctl(&new, "sessions backup")), messages(&backup));

    let mut worker = connect(new.mqtt_addr(), "worker").await;
    assert_eq!(receive(&mut worker, 2).await, ["1", "2"]);
    wait_until(new.admin_addr(), GROUP, json!({"backlog": 0})).await;
    ctl(&new, "shares rewind GROUP --to 30m");
    assert_eq!(receive(&mut worker, 1).await, ["finished"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_restore_does_not_count_a_deleted_stream_as_restored() {
    let old = start_alone();
    ctl(&old, "streams declare audit orders/#");
    publish(old.mqtt_addr(), &["1", "2"]).await;
    let backup = ctl(&old, "backup");
    let new = start_alone();
    let restore = || harness::ctl(new.admin_addr(), "restore --output json", &backup).unwrap();
    restore();
    ctl(&new, "streams delete audit");
    let again = serde_json::from_str::<Value>(&restore()).unwrap()["sessions"]["streams"].take();
    assert_eq!(again["restored"], json!({"streams": 0, "messages": 0}));
    assert_eq!(again["deleted"], json!({"streams": 1, "messages": 2}));
}

#[tokio::test(flavor = "multi_thread")]
async fn backlog_of_an_undeclared_group_is_restored_into_a_cluster() {
    let old = start();
    subscriber(old.mqtt_addr(), "worker", GROUP)
        .await
        .disconnect()
        .await
        .unwrap();
    publish_numbers(&old, 2500);
    let backup = ctl(&old, "sessions backup");

    let cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::default()).unwrap());
    let cluster = cluster.await.unwrap();
    harness::ctl(cluster.admin_addr(0), "sessions restore", &backup).unwrap();
    wait_until(
        cluster.admin_addr(1),
        GROUP,
        json!({"is_declared": false, "backlog": 2500}),
    )
    .await;
    let mut worker = connect(cluster.mqtt_addr(2), "worker").await;
    let expected: Vec<_> = (0..2500).map(|number| number.to_string()).collect();
    assert_eq!(receive(&mut worker, 2500).await, expected);
}

/// Declares the stream `audit`, and lets `reader` read the first of its two messages.
async fn read_one_of_two(old: &Broker) {
    ctl(old, "streams declare audit orders/#");
    let mut reader = subscriber(old.mqtt_addr(), "reader", "$stream/audit").await;
    publish(old.mqtt_addr(), &["1"]).await;
    assert_eq!(receive(&mut reader, 1).await, ["1"]);
    reader.disconnect().await.unwrap();
    publish(old.mqtt_addr(), &["2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_of_a_restored_stream_resumes() {
    let old = start();
    read_one_of_two(&old).await;
    let new = start();
    restore(new.admin_addr(), &ctl(&old, "sessions backup")).unwrap();
    let mut reader = connect(new.mqtt_addr(), "reader").await;
    assert_eq!(receive(&mut reader, 1).await, ["2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_of_a_restored_stream_starts_again_if_its_partitions_differ() {
    let old = start_alone();
    read_one_of_two(&old).await;
    // With one partition, the messages of the other three have moved.
    publish_numbers(&old, 100);
    let merged = start_alone();
    ctl(&merged, "streams declare audit orders/# --partitions 1");
    restore(merged.admin_addr(), &ctl(&old, "sessions backup")).unwrap();
    let mut reader = connect(merged.mqtt_addr(), "reader").await;
    assert!(receive(&mut reader, 102).await.contains(&"2".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_declaration_keeps_its_settings_and_gets_all_messages() {
    let old = start_alone();
    ctl(&old, "streams declare audit orders/# --partitions 8 --key topic");
    publish_numbers(&old, 100);
    let backup = ctl(&old, "sessions backup");
    let new = start_alone();
    ctl(
        &new,
        "streams declare audit orders/# --partitions 3 --key topic --keep-for 2d",
    );
    for _ in 0..2 {
        restore(new.admin_addr(), &backup).unwrap();
        let expected = json!({"partitions": 3, "keep_for_seconds": 172_800, "messages": 100});
        wait_until(new.admin_addr(), "audit", expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_messages_follow_restored_ones_in_another_number_of_partitions() {
    let old = start_alone();
    ctl(&old, "shares declare GROUP --partitions 4 --key topic");
    publish_numbers(&old, 100);
    let backup = ctl(&old, "sessions backup");
    for partitions in [3, 8] {
        let new = start_alone();
        ctl(
            &new,
            &format!("shares declare GROUP --partitions {partitions} --key topic"),
        );
        restore(new.admin_addr(), &backup).unwrap();
        publish_numbers(&new, 10);

        let stored = messages(&ctl(&new, "sessions backup"));
        for topic in 0..10 {
            let own = Vec::from_iter(
                stored
                    .iter()
                    .filter(|message| message["topic"] == format!("orders/{topic}")),
            );
            assert!(
                own.iter()
                    .all(|message| message["partition"] == own[0]["partition"]),
                "{own:?}"
            );
            let expected = (topic..100)
                .step_by(10)
                .chain([topic])
                .map(|number| json!(number.to_string()));
            assert!(
                own.iter().map(|message| message["payload"].clone()).eq(expected),
                "{own:?}"
            );
        }
    }
}

#[test]
fn group_of_a_backup_without_raise_qos_0_keeps_the_qos_of_its_messages() {
    let old = start();
    ctl(&old, "shares declare GROUP --raise-qos-0 false");
    let backup = ctl(&old, "sessions backup");
    let new = start();
    restore(new.admin_addr(), &backup).unwrap();
    assert_eq!(ctl_json(&new, "shares show GROUP")["raise_qos_0"], false);
}

#[test]
fn definitions_have_all_fields_with_and_without_the_parameters_of_0_7_0() {
    let broker = start();
    ctl(&broker, "shares declare GROUP --in-flight-max 2");
    for query in [
        "",
        "?with_raise_qos_0=true&with_in_flight_max=true&with_paused=true",
    ] {
        let answer = broker.admin_get(&format!("/api/v1/streams/backup{query}"));
        let saved = &serde_json::from_str::<Value>(&answer.unwrap()).unwrap()["items"][0];
        assert_eq!(saved["raise_qos_0"], true, "{query}");
        assert_eq!(saved["in_flight_max"], 2, "{query}");
    }
}

#[test]
fn in_flight_max_outlasts_other_declarations_and_a_restore() {
    let old = start();
    ctl(&old, "shares declare GROUP");
    ctl(&old, "shares declare GROUP --in-flight-max 2");
    ctl(&old, "shares declare GROUP --keep-for 1h");
    let new = start();
    restore(new.admin_addr(), &ctl(&old, "sessions backup")).unwrap();
    assert_eq!(ctl_json(&new, "shares show GROUP")["in_flight_max"], 2);
    ctl(&new, "shares declare GROUP --in-flight-max 0");
    assert_eq!(ctl_json(&new, "shares show GROUP")["in_flight_max"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_is_restored_into_its_own_cluster_only_after_its_deletion() {
    let broker = start();
    ctl(&broker, "streams declare audit orders/#");
    publish(broker.mqtt_addr(), &["1", "2"]).await;
    let backup = ctl(&broker, "sessions backup");
    let results = restore(broker.admin_addr(), &backup).unwrap();
    assert_eq!(results["newer"], json!({"streams": 1, "messages": 2}));
    assert_eq!(ctl_json(&broker, "streams show audit")["messages"], 2);

    ctl(&broker, "streams delete audit");
    restore(broker.admin_addr(), &backup).unwrap();
    wait_until(broker.admin_addr(), "audit", json!({"messages": 2})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_failed_in_one_stream_is_completed_by_a_repetition() {
    let old = start();
    ctl(&old, "streams declare first orders/#");
    ctl(&old, "streams declare second orders/#");
    publish_numbers(&old, 1200);
    let backup = ctl(&old, "sessions backup");

    let new = start();
    let damaged = backup.replacen(
        "\"payload\":\"600\"",
        "\"payload\":\"600\",\"properties\":\"?\"",
        1,
    );
    let error = restore(new.admin_addr(), &damaged).unwrap_err().to_string();
    assert!(
        error.contains("exit status: 3") && error.contains("-600: `properties`"),
        "{error}"
    );
    wait_until(new.admin_addr(), "first", json!({"messages": 500})).await;
    wait_until(new.admin_addr(), "second", json!({"messages": 1200})).await;

    let results = restore(new.admin_addr(), &backup).unwrap();
    assert_eq!(results["restored"], json!({"streams": 2, "messages": 700}));
    assert_eq!(messages(&ctl(&new, "sessions backup")), messages(&backup));
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_lines_of_streams_are_reported() {
    let old = start();
    subscriber(old.mqtt_addr(), "worker", GROUP)
        .await
        .disconnect()
        .await
        .unwrap();
    publish(old.mqtt_addr(), &["1", "2"]).await;
    let backup = ctl(&old, "sessions backup");
    for (removed, reason) in [
        ("{\"session\":", "has no persistent member"),
        (
            "{\"stream\":",
            "line 3: a `stream_message` has to follow its `stream`",
        ),
        ("\"payload\":\"2\"", "the backup is incomplete"),
    ] {
        let kept: Vec<&str> = backup.lines().filter(|line| !line.contains(removed)).collect();
        let new = start();
        let error = restore(new.admin_addr(), &kept.join("\n"))
            .unwrap_err()
            .to_string();
        assert!(error.contains(reason), "{removed}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_without_streams_does_not_mention_them() {
    let broker = start();
    let _device = subscriber(broker.mqtt_addr(), "device", "commands").await;
    let backup = lines(&ctl(&broker, "sessions backup"));
    assert_eq!(backup[0]["flotilla_sessions"]["version"], 4);
    assert_eq!(backup[1]["session"].get("streams"), None);
    assert_eq!(backup[2], json!({"end": {"sessions": 1, "messages": 0}}));
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_message_in_the_queue_of_an_earlier_backup_is_delivered() {
    let session = json!({
        "client_id": "worker", "session_expiry_s": 3600, "expires_in_s": 3600, "next_sequence": 1,
        "sent_before": 0, "subscriptions": [{"filter": GROUP, "qos": 1}],
    });
    let message = json!({
        "client_id": "worker", "sequence": 0, "topic": "orders/new", "payload": "queued", "published_qos": 1,
        "qos": 1, "share": GROUP,
    });
    let backup = [
        json!({"flotilla_sessions": {"version": 2, "backup": "00ff"}}),
        json!({"session": session}),
        json!({"message": message}),
        json!({"end": {"sessions": 1, "messages": 1}}),
    ];
    let broker = start();
    restore(
        broker.admin_addr(),
        &backup.map(|line| line.to_string()).join("\n"),
    )
    .unwrap();
    let mut worker = connect(broker.mqtt_addr(), "worker").await;
    assert_eq!(receive(&mut worker, 1).await, ["queued"]);
    publish(broker.mqtt_addr(), &["new"]).await;
    assert_eq!(receive(&mut worker, 1).await, ["new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requeued_message_has_the_time_of_its_requeue() {
    let broker = start_alone();
    ctl(&broker, "shares declare GROUP --deliveries-max 3");
    poison(&broker, "shop", Message::new("orders/7", "bad")).await;
    let stored_at_ms = || {
        messages(&ctl(&broker, "sessions backup"))[0]["stored_at_ms"]
            .as_u64()
            .unwrap()
    };
    let first_ms = stored_at_ms();
    ctl(&broker, "shares dead-letters requeue GROUP --all");
    assert!(stored_at_ms() > first_ms);
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_that_is_repeated_after_a_growth_adds_nothing() {
    let old = start_alone();
    ctl(&old, "shares declare GROUP --partitions 2 --key topic");
    publish_numbers(&old, 100);
    // The group has grown after the backup has read its definition.
    let backup = ctl(&old, "sessions backup").replace("\"partitions\":2", "\"partitions\":1");
    let new = start_alone();
    let restored = || restore(new.admin_addr(), &backup).unwrap()["restored"]["messages"].take();
    assert_eq!(restored(), 100);
    ctl(&new, "shares declare GROUP --partitions 3");
    assert_eq!(restored(), 0);
}
