//! Streams and groups are declared, shown and deleted.

use harness::{
    Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, LIMIT, Message, wait_for,
};
use serde_json::json;

use super::{
    GROUP, assert_fails, ctl, ctl_json, publish, receive, start, start_alone, subscriber, wait_until,
};
use crate::support::Api;

/// The lines of a table, with single blanks between the cells.
fn rows(table: &str) -> Vec<String> {
    let row = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    table.lines().map(row).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn declared_stream_collects_until_it_is_deleted() {
    let broker = start_alone();
    ctl(
        &broker,
        "streams declare audit orders/# returns/+ --keep-for 7d --bytes-max 1GiB --partitions 2 --key topic",
    );
    ctl(&broker, "streams declare other x");
    ctl(&broker, "shares declare GROUP");
    broker
        .wait_audited("stream declared", &["audit", "604800"])
        .await
        .unwrap();
    publish(broker.mqtt_addr(), &["1", "2"]).await;
    let expected = json!({
        "kind": "stream", "is_declared": true, "filters": ["orders/#", "returns/+"], "partitions": 2,
        "key": "topic", "keep_for_seconds": 604_800, "bytes_max": 1 << 30, "messages": 2, "appended_total": 2,
    });
    wait_until(broker.admin_addr(), "audit", expected).await;

    let listed = rows(&ctl(&broker, "streams"));
    assert!(
        listed.len() == 3 && listed[1].starts_with("audit 2 "),
        "{listed:?}"
    );
    assert!(listed[1].ends_with(" 7d orders/# returns/+"), "{listed:?}");
    assert_eq!(rows(&ctl(&broker, "streams list --filter oth")).len(), 2);
    let shown = rows(&ctl(&broker, "streams show audit"));
    for line in ["filter returns/+", "bytes max 1GiB", "partitions 2, by topic"] {
        assert!(shown.iter().any(|row| row == line), "{line}: {shown:?}");
    }

    ctl(&broker, "streams delete audit");
    broker.wait_audited("stream deleted", &["audit"]).await.unwrap();
    assert_fails(&broker, "streams show audit", 4, "there is no stream \"audit\"");
    assert_fails(&broker, "streams delete audit", 4, "there is no stream \"audit\"");
}

#[test]
fn change_of_one_setting_keeps_the_others() {
    let broker = start();
    ctl(&broker, "streams declare audit orders/# --keep-for 1h");
    ctl(&broker, "streams declare audit --bytes-max 1MB");
    let stream = ctl_json(&broker, "streams show audit");
    assert_eq!(
        json!([stream["filters"], stream["keep_for_seconds"], stream["bytes_max"]]),
        json!([["orders/#"], 3600, 1_000_000])
    );
    ctl(
        &broker,
        "shares declare $queue/jobs --keep-for 1h --deliveries-max 5",
    );
    ctl(&broker, "shares declare $queue/jobs --keep-for 0s");
    let group = ctl_json(&broker, "shares show $queue/jobs");
    assert_eq!(
        json!([group["name"], group["keep_for_seconds"], group["deliveries_max"]]),
        json!(["$share/$queue/jobs", 0, 5])
    );
}

#[test]
fn declared_group_raises_qos_0_until_it_is_switched() {
    let broker = start();
    for (flag, expected) in [
        ("", true),
        ("--raise-qos-0 false", false),
        ("--keep-for 1h", false),
        ("--raise-qos-0 true", true),
    ] {
        ctl(&broker, &format!("shares declare GROUP {flag}"));
        assert_eq!(
            ctl_json(&broker, "shares show GROUP")["raise_qos_0"],
            expected,
            "{flag}"
        );
    }
    let shown = rows(&ctl(&broker, "shares show GROUP"));
    assert!(shown.iter().any(|row| row == "raise QoS 0 yes"), "{shown:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_groups_are_partitioned_by_topic_with_the_strategy_hash_topic() {
    let config = "mqtt.shared_strategy = 'hash-topic'\n[[streams]]\nname = '$share/configured/a'";
    let broker = Broker::start(BrokerOptions {
        config: Some(config.to_owned()),
        ..BrokerOptions::alone()
    })
    .unwrap();
    ctl(&broker, "shares declare GROUP");
    ctl(&broker, "streams declare audit orders/#");
    ctl(&broker, "shares declare $share/chosen/a --key client");
    ctl(&broker, "shares declare $share/chosen/a --keep-for 1h");
    for (name, key) in [
        ("$share/configured/a", "topic"),
        (GROUP, "topic"),
        ("audit", "client"),
        ("$share/chosen/a", "client"),
    ] {
        wait_until(broker.admin_addr(), name, json!({"key": key})).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn group_shows_its_backlog_and_the_unfinished_messages_of_each_member() {
    let broker = start();
    let (mqtt, admin) = (broker.mqtt_addr(), broker.admin_addr());
    subscriber(mqtt, "away", GROUP).await.disconnect().await.unwrap();
    publish(mqtt, &["1", "2", "3"]).await;
    let waiting = wait_until(
        admin,
        GROUP,
        json!({"kind": "group", "is_declared": false, "backlog": 3}),
    )
    .await;
    assert!(waiting["oldest_age_seconds"].is_u64(), "{waiting}");
    let listed = rows(&ctl(&broker, "shares"));
    assert!(listed[1].starts_with(&format!("{GROUP} 3 ")), "{listed:?}");

    let mut busy = subscriber(mqtt, "busy\u{1b}[2J", GROUP).await;
    assert_eq!(receive(&mut busy, 1).await, ["1"]);
    wait_until(admin, GROUP, json!({"backlog": 2, "finished_total": 1})).await;
    let busy_row = "busy\\u001b[2J connected 2 0 0.";
    let has_aged = async || {
        let shown = rows(&ctl(&broker, "shares show GROUP"));
        let row = shown.iter().find(|row| row.starts_with(busy_row));
        row.is_some_and(|row| row.ends_with('s') && !row.ends_with(" 0s"))
    };
    harness::wait_for(has_aged, harness::LIMIT).await.unwrap();
    let member = wait_until(admin, GROUP, json!({})).await["members"][0].take();
    let counts = json!([member["client_id"], member["unfinished"], member["declined"]]);
    assert_eq!(counts, json!(["busy\u{1b}[2J", 2, 0]));
    let shown = rows(&ctl(&broker, "shares show GROUP"));
    assert!(shown.iter().any(|row| row == "backlog 2"), "{shown:?}");
    let [.., worst, absent] = &shown[..] else {
        panic!("{shown:?}")
    };
    assert!(
        worst.starts_with(busy_row) && absent == "away offline - - - -",
        "{shown:?}"
    );

    ctl(&broker, "shares declare GROUP");
    wait_until(admin, GROUP, json!({"is_declared": true, "backlog": 2})).await;
    ctl(&broker, "shares delete GROUP");
    wait_until(
        admin,
        GROUP,
        json!({"is_declared": false, "backlog": 0, "oldest_age_seconds": null}),
    )
    .await;
}

#[test]
fn invalid_declarations_are_refused_with_the_wrong_value() {
    let broker = start_alone();
    ctl(&broker, "streams declare audit orders/#");
    for (line, code, reason) in [
        ("streams declare s a/#/b", 1, "\"a/#/b\" is invalid"),
        ("streams declare s", 1, "0 filters"),
        ("streams declare a+b x", 1, "\"a+b\""),
        ("streams declare $stream/s x", 2, "without `$stream/`"),
        ("streams declare s x --keep-for 7", 2, "`7` is not a duration"),
        ("streams declare s x --keep-for -1h", 2, "`-1h` is not a duration"),
        ("streams declare s x --keep-for 500ms", 2, "whole seconds"),
        (
            "streams declare s x --bytes-max 1.5GiB",
            2,
            "`1.5GiB` is not a size",
        ),
        ("streams declare s x --partitions 17", 2, "17 is not in 1..=16"),
        ("streams declare audit --partitions 2", 1, "(409)"),
        ("streams declare audit --key topic", 1, "another key"),
        ("streams delete GROUP", 2, "flotilla ctl shares"),
        ("shares declare /billing/orders/#", 2, "single quotes"),
        ("shares declare $share/g/a/#/b", 1, "$share/g/a/#/b"),
        (
            "shares declare GROUP --deliveries-max 2",
            2,
            "2 is not in 3..=1000",
        ),
        ("shares show GROUP", 4, "there is no group"),
    ] {
        assert_fails(&broker, line, code, reason);
    }
    let api = Api::at(broker.admin_addr());
    for (body, reason) in [
        (
            json!({"name": GROUP, "deliveries_max": 0}),
            "`deliveries_max` is 0",
        ),
        (
            json!({"name": "audit", "raise_qos_0": true}),
            "leave out raise_qos_0",
        ),
        (json!({"name": GROUP, "partitions": 0}), "partitions is 0"),
        (json!({"name": GROUP, "filters": ["a"]}), "leave out the filters"),
        (
            json!({"name": GROUP, "keep_for_seconds": u64::MAX}),
            "`keep_for_seconds`",
        ),
        (
            json!({"name": GROUP, "keep_for": "1h"}),
            "unknown field `keep_for`",
        ),
    ] {
        let answer = api.ask("POST", "/api/v1/streams", Some(&body)).unwrap();
        assert!(answer.status == 400 && answer.body.contains(reason), "{answer:?}");
    }
    assert_eq!(
        api.get("/api/v1/streams").unwrap()["streams"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn read_token_lists_streams_and_changes_nothing() {
    let token = "read-0123456789abcdef0123456789ab";
    let options = BrokerOptions {
        config: Some(format!("admin.read_tokens = ['{token}']")),
        ..BrokerOptions::default()
    };
    let broker = Broker::start(options).unwrap();
    assert!(ctl(&broker, &format!("shares --token {token}")).contains("BACKLOG"));
    for line in [
        "declare GROUP",
        "delete GROUP",
        "rewind GROUP --to now",
        "dead-letters discard GROUP --all",
    ] {
        assert_fails(
            &broker,
            &format!("shares {line} --token {token}"),
            5,
            "only permits reading",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_all_partitions() {
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::default()).unwrap());
    let cluster = cluster.await.unwrap();
    let declaration = json!({"name": GROUP, "partitions": 16});
    Api::at(cluster.admin_addr(0))
        .post("/api/v1/streams", &declaration)
        .unwrap();
    publish(cluster.mqtt_addr(1), &["1", "2"]).await;
    for node in cluster.all() {
        wait_until(
            cluster.admin_addr(node),
            GROUP,
            json!({"backlog": 2, "messages": 2}),
        )
        .await;
    }
}

/// The streams are declared in the order of their names, so `orders` comes last.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_acknowledged_message_is_in_the_configured_streams() -> anyhow::Result<()> {
    let names = (0..30)
        .map(|number| format!("a{number}"))
        .chain(["orders".to_owned()]);
    let blocks = names.map(|name| format!("[[streams]]\nname = '{name}'\nfilters = ['{name}/#']\n"));
    let mut cluster = Cluster::prepare(ClusterOptions::of(1, blocks.collect::<String>()))?;
    cluster.launch(0)?;
    let mut shop = None;
    let is_connected = async || {
        shop = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v5("shop"))
            .await
            .ok();
        shop.is_some()
    };
    wait_for(is_connected, LIMIT).await?;
    shop.unwrap()
        .publish(Message::new("orders/new", "1").qos(1))
        .await?;
    wait_until(cluster.admin_addr(0), "orders", json!({"messages": 1})).await;
    Ok(())
}
