//! Integrations that publish messages again in their cluster.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use tokio::task::block_in_place;

use crate::common::*;
use crate::operations::edit;

#[tokio::test(flavor = "multi_thread")]
async fn elements_become_messages_with_their_own_topics_qos_and_flag() -> Result<()> {
    let node = node_with(
        "kind = 'republish'\nfrom = ['gateways/+']\nwhen = ['${payload.test} != true']\n\
         each = '${payload.meters}'\ntopic = 'meters/${item.id}'\nbody = '${item.kw}'\nqos = 2\nretain = true",
    )?;
    let mut reader = connect(node.mqtt_addr(), "reader").await?;
    reader.subscribe("meters/#", 2).await?;
    let messages = [
        r#"{"test": true, "meters": [{"id": "x", "kw": 0}]}"#,
        "not JSON",
        r#"{"meters": [{"id": "a", "kw": 1}, {"id": "b/#", "kw": 2}]}"#,
    ];
    let messages = messages.map(|text| {
        Message::new("gateways/7", text)
            .user_property("unit", "kW")
            .expiry(600)
    });
    publish(node.mqtt_addr(), "gateway", messages).await?;
    let first = reader.expect_publish().await?;
    let properties = first.publication.properties();
    assert_eq!(
        (first.publication.topic().as_str(), first.qos as u8),
        ("meters/a", 2)
    );
    assert_eq!(properties.user_properties, [("unit".into(), "kW".into())]);
    ensure!(
        first
            .publication
            .message_expiry_interval()
            .is_some_and(|left| left <= 600)
    );
    let answers = wait_drained(node.admin_addr()).await?;
    ensure!(
        answers.len() == 1 && answers[0].contains("not JSON"),
        "{answers:?}"
    );
    let mut late = connect(node.mqtt_addr(), "late").await?;
    late.subscribe("meters/b%2F%23", 1).await?;
    assert_eq!(
        next_message(&mut late).await?,
        ("meters/b%2F%23".into(), "2".into(), true)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retained_copy_ends_with_the_value_of_the_last_publisher() -> Result<()> {
    let node = node_with("kind = 'republish'\nfrom = ['in/+']\ntopic = 'out/${topic[1]}'")?;
    ctl(node.admin_addr(), "integrations pause out")?;
    for writer in numbers(8) {
        let deleted = if writer == "7" { "" } else { &writer };
        let messages = [("in/kept", &*writer), ("in/deleted", deleted)];
        let messages = messages.map(|(topic, value)| Message::new(topic, value).retain());
        publish(node.mqtt_addr(), &writer, messages).await?;
    }
    let mut reader = connect(node.mqtt_addr(), "reader").await?;
    reader.subscribe("out/kept", 1).await?;
    ctl(node.admin_addr(), "integrations resume out")?;
    expect_numbers(&mut reader, 8).await?;
    wait_drained(node.admin_addr()).await?;
    assert_eq!(ctl(node.admin_addr(), "retained show out/kept")?.trim(), "7");
    ensure!(ctl(node.admin_addr(), "retained show out/deleted").is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requeue_sets_no_value_back_and_ends_with_the_last_dead_letter() -> Result<()> {
    let section = "[integrations.out]\nkind = 'republish'\nfrom = ['in/+']\ntopic = 'out/${topic[1]}'\n\
                   body = '${payload.right}'\nretain = true\nbatch_max = 1";
    let node = cluster(1, section)?;
    let (admin, address) = (node.admin_addr(0), node.mqtt_addr(0));
    let unfit = |topic, value: u32| Message::new(topic, format!(r#"{{"left": {value}}}"#));
    let messages = [
        unfit("in/replaced", 10),
        unfit("in/deleted", 10).retain(),
        Message::new("in/twice", r#"{"right": 5}"#),
        unfit("in/twice", 10),
        unfit("in/twice", 20),
        Message::new("in/replaced", r#"{"right": 95}"#),
        Message::new("in/deleted", "").retain(),
    ];
    // So the value 5 is stored after the later dead letters of its topic have arrived.
    ctl(admin, "integrations pause out")?;
    publish(address, "tank", messages).await?;
    ctl(admin, "integrations resume out")?;
    ensure!(wait_drained(admin).await?.len() == 4);
    let mut reader = connect(address, "reader").await?;
    reader.subscribe("out/#", 1).await?;
    let mut values = [
        next_message(&mut reader).await?.1,
        next_message(&mut reader).await?.1,
    ];
    values.sort();
    assert_eq!(values, ["5", "95"]);

    edit(&node, 0, "payload.right", "payload.left")?;
    ctl(admin, "integrations dead-letters requeue out --all")?;
    for payload in ["10", "10", "10", "20"] {
        ensure!(next_message(&mut reader).await?.1 == payload);
    }
    assert_eq!(ctl(admin, "retained show out/replaced")?.trim(), "95");
    assert_eq!(ctl(admin, "retained show out/twice")?.trim(), "20");
    ensure!(ctl(admin, "retained show out/deleted").is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_feed_each_other_or_read_receipts_make_no_loop() -> Result<()> {
    let node = node(
        "[mqtt]\nreceipts = ['t/#']\n\
         [integrations.out]\nkind = 'republish'\nfrom = ['t/#']\ntopic = '${topic}/a'\n\
         [integrations.second]\nkind = 'republish'\nfrom = ['t/#']\ntopic = '${topic}/b'\n\
         [integrations.third]\nkind = 'republish'\nfrom = ['$SYS/receipts/delivered/#']\ntopic = '${payload.topic}'\n\
         body = 'receipt'",
    )?;
    let mut reader = resume(&node, "reader").await?;
    reader.subscribe("t/#", 1).await?;
    // A loop of the first message would show up among the copies of the second.
    for topic in ["t/1", "t/2"] {
        publish(node.mqtt_addr(), "device", [Message::new(topic, "x")]).await?;
        let mut got = BTreeSet::new();
        for _ in 0..4 {
            let (topic, payload, _) = next_message(&mut reader).await?;
            got.insert(format!("{topic} {payload}"));
        }
        let expected = [" x", "/a x", "/b x", " receipt"].map(|rest| format!("{topic}{rest}"));
        assert_eq!(got, BTreeSet::from(expected));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_payload_cannot_leave_its_tenant() -> Result<()> {
    let files = tempfile::tempdir()?;
    let entry = "[integrations.out]\nkind = 'republish'\nfrom = ['+/in']\ntopic = '${payload}'";
    let node = node_with_tenants(files.path(), "allow all # tenant=*\n", entry)?;
    let mut acme = log_in(&node, "acme.app", "app").await?;
    acme.subscribe("out", 1).await?;
    for topic in [
        "beta/out",
        "$SYS/broker/connection/x/state",
        "$tenant/beta/$x",
        "acme/out",
    ] {
        acme.publish(Message::new("in", topic).qos(1)).await?;
    }
    assert_eq!(next_message(&mut acme).await?.1, "acme/out");
    assert_eq!(wait_drained(node.admin_addr()).await?.len(), 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_tenant_gets_nothing_back_that_has_waited() -> Result<()> {
    let files = tempfile::tempdir()?;
    let entry =
        "[integrations.out]\nkind = 'republish'\nfrom = ['+/in/+']\ntopic = '${topic}/last'\nretain = true";
    let node = node_with_tenants(files.path(), "allow all # tenant=*\n", entry)?;
    let admin = node.admin_addr();
    let send = async |user: &str, topic: &str| {
        let mut device = log_in(&node, user, "app").await?;
        device.publish(Message::new(topic, "x").qos(1)).await?;
        device.disconnect().await
    };
    ctl(admin, "integrations pause out")?;
    send("acme.app", "in/old").await?;
    send("beta.app", "in/old").await?;
    ctl(admin, "tenants delete acme --yes")?;
    ctl(admin, "tenants resume acme")?;
    send("acme.app", "in/new").await?;
    ctl(admin, "integrations resume out")?;

    let answers = wait_drained(admin).await?;
    ensure!(
        answers.len() == 1 && answers[0].contains("was deleted"),
        "{answers:?}"
    );
    let is_retained = |topic: &str| ctl(admin, &format!("retained show {topic}/last")).is_ok();
    assert_eq!(
        ["acme/in/old", "acme/in/new", "beta/in/old"].map(is_retained),
        [false, true, true]
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_message_arrives_in_order_although_the_running_node_dies() -> Result<()> {
    const COUNT: usize = 300;
    let entry =
        "[integrations.out]\nkind = 'republish'\nfrom = ['in']\ntopic = 'out'\nmessages_per_second_max = 100";
    let mut cluster = cluster(3, entry)?;
    let runner = runner_of(&cluster).await?;
    let other = cluster.mqtt_addr((runner + 1) % 3);
    let mut reader = Client::connect(other, ConnectOptions::v5("reader").persistent()).await?;
    reader.subscribe("out", 1).await?;
    reader.disconnect().await?;
    let mut device = connect(other, "device").await?;
    device
        .publish_pipelined(numbered("in", COUNT).map(|message| message.qos(1)))
        .await?;
    block_in_place(|| cluster.kill9(runner));
    ensure!(
        wait_drained(cluster.admin_addr((runner + 1) % 3))
            .await?
            .is_empty()
    );
    let mut reader = Client::connect(other, ConnectOptions::v5("reader").persistent()).await?;
    expect_numbers(&mut reader, COUNT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retained_copy_gets_the_expiry_of_its_publisher_but_not_the_default() -> Result<()> {
    let node = node(
        "[mqtt]\nmessage_expiry_default = '1h'\n\
         [integrations.out]\nkind = 'republish'\nfrom = ['in']\ntopic = 'state'\nretain = true",
    )?;
    let mut reader = connect(node.mqtt_addr(), "reader").await?;
    reader.subscribe("state", 1).await?;
    // QoS 2 of a persistent session takes the way through an outbox.
    let mut meter = resume(&node, "meter").await?;
    for qos in [1, 2] {
        let message = || Message::new("in", "on").qos(qos);
        for (message, expires) in [(message(), false), (message().expiry(3600), true)] {
            meter.publish(message).await?;
            let copy = reader.receive().await?.publication;
            assert_eq!(copy.message_expiry_interval().is_some(), expires, "QoS {qos}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancellation_holds_for_repeats_and_only_for_its_receiver() -> Result<()> {
    let mut node = node(
        "[mqtt]\nreceipts = ['commands/#']\n\
         [integrations.out]\nkind = 'republish'\nfrom = ['in']\ntopic = 'commands/all'\nkeep_for = '1h'",
    )?;
    let mut watcher = connect(node.mqtt_addr(), "watcher").await?;
    watcher.subscribe("commands/all", 1).await?;
    for name in ["door", "gate"] {
        let mut device = resume(&node, name).await?;
        device.subscribe("commands/all", 1).await?;
        device.disconnect().await?;
    }
    publish(node.mqtt_addr(), "office", numbered("in", 2)).await?;
    let properties = watcher.receive().await?.publication.properties();
    wait_drained(node.admin_addr()).await?;
    ctl(
        node.admin_addr(),
        &format!("cancel {} --client door", properties.user_properties[0].1),
    )?;
    block_in_place(|| node.stop().and_then(|_| node.restart()))?;
    ctl(node.admin_addr(), "integrations rewind out --to 1h")?;
    wait_drained(node.admin_addr()).await?;
    for (name, expected) in [("door", &["1", "1"][..]), ("gate", &["0", "1", "0", "1"])] {
        let mut device = resume(&node, name).await?;
        for value in expected {
            assert_eq!(next_message(&mut device).await?.1, *value, "{name}");
        }
    }
    Ok(())
}
