//! Messages with control characters: the alarm, and `mqtt.control_characters`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::json;

use crate::support::Api;

const LIMIT: Duration = Duration::from_secs(30);
const BROKEN: &str = "meters/17\r";
const ENCODED: &str = "meters/17%0D";
const DROPPED: &str = "flotilla_messages_dropped_total{reason=\"control_characters\"}";
const REFUSE: &str = "[mqtt]\ncontrol_characters = 'refuse'\n";

async fn connect(broker: &Broker, options: ConnectOptions) -> Result<Client> {
    Client::connect(broker.mqtt_addr(), options).await
}

async fn expect_topic(client: &mut Client, topic: &str) -> Result<()> {
    let received = client.receive().await?.publication;
    ensure!(received.topic().as_str() == topic, "{:?}", received.topic());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_such_a_message_is_encoded_and_an_alarm_names_its_publisher() -> Result<()> {
    let broker = Broker::with_config("")?;
    let mut office = connect(&broker, ConnectOptions::v5("office")).await?;
    office.subscribe("meters/#", 1).await?;
    let mut meter = connect(&broker, ConnectOptions::v311("meter-17")).await?;
    meter.publish(Message::new(BROKEN, "7").qos(1)).await?;
    expect_topic(&mut office, ENCODED).await?;
    let api = Api::at(broker.admin_addr());
    let is_named = |alarm: &serde_json::Value| {
        let alarm = alarm.to_string();
        alarm.contains("meter-17") && alarm.contains("mqtt.control_characters")
    };
    let has_alarm = async || {
        let overview = api.get("/api/v1/overview").unwrap_or_default();
        overview["alarms"].as_array().into_iter().flatten().any(is_named)
    };
    wait_for(has_alarm, LIMIT).await.context("the alarm")
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_messages_and_properties_are_encoded_too() -> Result<()> {
    let broker = Broker::with_config("")?;
    let sessions = [("queue", "meters/#"), ("worker", "$share/g/meters/#")];
    for (id, filter) in sessions {
        let mut client = connect(&broker, ConnectOptions::v5(id).persistent()).await?;
        client.subscribe(filter, 1).await?;
        client.disconnect().await?;
    }
    let message = |topic, end: &str| {
        Message::new(topic, "7\r\n")
            .content_type(&format!("text{end}"))
            .response_topic(&format!("answers{end}"))
            .correlation_data(b"\r")
            .user_property(&format!("name{end}"), &format!("value{end}"))
    };
    let mut meter = connect(&broker, ConnectOptions::v5("meter")).await?;
    meter.publish(message(BROKEN, "\n").qos(1).retain()).await?;

    let mut viewer = connect(&broker, ConnectOptions::v5("viewer")).await?;
    viewer.subscribe("meters/+", 1).await?;
    let mut clients = vec![viewer];
    for (id, _) in sessions {
        clients.push(connect(&broker, ConnectOptions::v5(id).persistent()).await?);
    }
    let expected = message(ENCODED, "%0A").build().publication;
    for mut client in clients {
        let received = client.receive().await?.publication;
        ensure!(received.topic() == expected.topic(), "{received:?}");
        ensure!(received.properties() == expected.properties(), "{received:?}");
        ensure!(received.payload() == expected.payload(), "{received:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_whose_filter_has_such_text_gets_it_unchanged() -> Result<()> {
    let broker = Broker::with_config("")?;
    let options = ConnectOptions::v311("device").persistent();
    let mut device = connect(&broker, options.clone()).await?;
    device.subscribe(BROKEN, 1).await?;
    let mut office = connect(&broker, ConnectOptions::v5("office")).await?;
    office.publish(Message::new(BROKEN, "live")).await?;
    expect_topic(&mut device, BROKEN).await?;
    device.disconnect().await?;
    office.publish(Message::new(BROKEN, "queued").qos(1)).await?;
    expect_topic(&mut connect(&broker, options).await?, BROKEN).await
}

#[tokio::test(flavor = "multi_thread")]
async fn with_allow_every_client_gets_such_text_unchanged() -> Result<()> {
    let broker = Broker::with_config(REFUSE.replace("refuse", "allow"))?;
    let mut office = connect(&broker, ConnectOptions::v5("office")).await?;
    office.subscribe("meters/#", 1).await?;
    office.publish(Message::new(BROKEN, "7")).await?;
    expect_topic(&mut office, BROKEN).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_entrance_refuses_such_text() -> Result<()> {
    let broker = Broker::with_config(format!("{REFUSE}delayed_messages = true\n"))?;
    let mut office = connect(&broker, ConnectOptions::v5("office")).await?;
    office.subscribe("meters/#", 1).await?;
    let mut meter = connect(&broker, ConnectOptions::v5("meter")).await?;
    let plain = || Message::new("meters/17", "7");
    let in_property = ReasonCode::ImplementationSpecificError;
    for (message, code) in [
        (Message::new(BROKEN, "7"), ReasonCode::TopicNameInvalid),
        (
            Message::new("$delayed/1/meters/\u{FFFF}", "7"),
            ReasonCode::TopicNameInvalid,
        ),
        (plain().user_property("firmware", "1.2\n"), in_property),
        (plain().user_property("\u{85}", "1.2"), in_property),
        (plain().content_type("text\t"), in_property),
        (plain().response_topic("answers/\u{7F}"), in_property),
    ] {
        meter.publish(message.clone()).await?;
        for qos in [1, 2] {
            ensure!(meter.publish(message.clone().qos(qos)).await? == code);
        }
    }
    let with_will = ConnectOptions::v5("will").will(Message::new(BROKEN, "gone"));
    ensure!(Client::probe(broker.mqtt_addr(), with_will).await? == ReasonCode::TopicNameInvalid);
    let api = Api::at(broker.admin_addr());
    let posted = api.post("/api/v1/publish", &json!({"topic": BROKEN, "payload": "7"}));
    ensure!(
        format!("{posted:?}").contains("mqtt.control_characters"),
        "{posted:?}"
    );

    // Payloads and correlation data are bytes.
    let binary = Message::new("meters/18", "7\r\n").correlation_data(b"\x01");
    ensure!(meter.publish(binary.qos(1)).await? == ReasonCode::Success);
    expect_topic(&mut office, "meters/18").await?;
    ensure!(broker.metric(DROPPED)? == 0.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_mqtt_3_publisher_goes_on_after_such_a_message() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        config: Some(REFUSE.to_owned()),
        ..BrokerOptions::alone()
    })?;
    let mut office = connect(&broker, ConnectOptions::v5("office")).await?;
    office.subscribe("meters/#", 1).await?;
    let mut meter = connect(&broker, ConnectOptions::v311("meter").persistent()).await?;
    for qos in [1, 2] {
        meter.publish(Message::new(BROKEN, "7").qos(qos)).await?;
        meter.publish(Message::new("meters/18", "7").qos(qos)).await?;
        expect_topic(&mut office, "meters/18").await?;
    }
    ensure!(broker.metric(DROPPED)? == 2.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_mqtt_3_publisher_is_closed_if_denials_close() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        config: Some(format!("{REFUSE}\n[auth]\ndeny_action = \"disconnect\"\n")),
        ..BrokerOptions::alone()
    })?;
    let mut meter = connect(&broker, ConnectOptions::v311("meter")).await?;
    meter.send_publish(Message::new(BROKEN, "7").qos(1)).await?;
    meter.expect_closed().await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_reload_stored_messages_are_withheld_and_later_ones_arrive() -> Result<()> {
    let broker = Broker::start(BrokerOptions {
        config: Some(REFUSE.replace("refuse", "allow")),
        ..BrokerOptions::alone()
    })?;
    let sessions = [("queue", "meters/#", 2), ("worker", "$share/g/meters/#", 1)];
    for (id, filter, qos) in sessions {
        let mut client = connect(&broker, ConnectOptions::v5(id).persistent()).await?;
        client.subscribe(filter, qos).await?;
        client.disconnect().await?;
    }
    let mut meter = connect(&broker, ConnectOptions::v5("meter")).await?;
    for topic in [BROKEN, "meters/18"] {
        meter.publish(Message::new(topic, "7").qos(2).retain()).await?;
    }
    let mut viewer = connect(&broker, ConnectOptions::v311("viewer")).await?;

    let folder = broker.data_dir().parent().context("a folder around the data")?;
    std::fs::write(folder.join("flotilla.toml"), REFUSE)?;
    let api = Api::at(broker.admin_addr());
    api.ask("POST", "/api/v1/config/reload", None)?.good()?;

    viewer.subscribe("meters/#", 1).await?;
    expect_topic(&mut viewer, "meters/18").await?;
    for (id, ..) in sessions {
        let mut client = connect(&broker, ConnectOptions::v5(id).persistent()).await?;
        expect_topic(&mut client, "meters/18").await?;
    }
    let are_counted = async || broker.metric(DROPPED).is_ok_and(|count| count == 3.0);
    wait_for(are_counted, LIMIT).await.context("three drops")?;
    let deleted = meter.publish(Message::new(BROKEN, "").qos(1).retain()).await?;
    ensure!(!deleted.is_error(), "{deleted:?}");
    Ok(())
}
