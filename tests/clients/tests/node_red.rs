//! Node-RED with a running broker: a flow with default settings, and the recipe of the manual.

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, example};

use crate::support::{NodeRed, retained_becomes, script};

const STATUS: &str = "thermostat/status";

#[tokio::test]
#[cfg_attr(missing = "node-red", ignore = "needs node-red")]
async fn a_node_red_flow_answers_and_publishes_its_birth_close_and_will_messages() -> Result<()> {
    let broker = Broker::start(BrokerOptions::default())?;
    let thermostat = NodeRed::start(broker.mqtt_addr())?;
    retained_becomes(broker.mqtt_addr(), STATUS, "online")
        .await
        .with_context(|| thermostat.log())?;

    let mut room = Client::connect(broker.mqtt_addr(), ConnectOptions::v311("room")).await?;
    room.subscribe("room/kitchen/heating", 1).await?;
    for (temperature, heating) in [("18", "on"), ("21", "off")] {
        room.publish(Message::new("room/kitchen/temperature", temperature).qos(1))
            .await?;
        let got = room.receive().await.with_context(|| thermostat.log())?;
        let answer = got.publication.payload_slice();
        ensure!(answer == heating.as_bytes(), "at {temperature}: {got:?}");
    }

    thermostat.kill9();
    retained_becomes(broker.mqtt_addr(), STATUS, "lost").await?;
    let thermostat = NodeRed::start(broker.mqtt_addr())?;
    retained_becomes(broker.mqtt_addr(), STATUS, "online").await?;
    thermostat.stop().await?;
    retained_becomes(broker.mqtt_addr(), STATUS, "closed").await
}

#[tokio::test]
#[cfg_attr(missing = "node-red", ignore = "needs node-red")]
async fn the_recipe_of_the_manual_gets_what_was_published_while_node_red_was_stopped() -> Result<()> {
    let broker = Broker::start(BrokerOptions::default())?;
    for declaration in [
        "streams declare readings meters/#",
        "shares declare $share/ingest/meters/#",
    ] {
        harness::ctl(broker.admin_addr(), declaration, "")?;
    }
    let flow = example("guides/replay.md", "json")?
        .replace("127.0.0.1", "${BROKER_HOST}")
        .replace("1883", "${BROKER_PORT}");
    let mut meter = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("meter")).await?;
    for reading in ["20.5", "21.5"] {
        meter.publish(Message::new("meters/1", reading).qos(1)).await?;
        let node_red = NodeRed::with_flow(broker.mqtt_addr(), &flow)?;
        for topic in ["meters/1", "$stream@earliest/readings/meters/1"] {
            node_red.logged(&format!("got {reading} on {topic}")).await?;
        }
        let log = node_red.log();
        ensure!(
            log.matches("] got ").count() == 2,
            "a message was repeated:\n{log}"
        );
        node_red.stop().await?;
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(missing = "node-red", ignore = "needs node-red")]
async fn inputs_that_overlap_both_get_the_message() -> Result<()> {
    let broker = Broker::start(BrokerOptions::default())?;
    let mut door = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("door")).await?;
    door.publish(Message::new("house/door", "closed").qos(1).retain())
        .await?;
    let flow = std::fs::read_to_string(script("overlapping_inputs.json"))?;
    let node_red = NodeRed::with_flow(broker.mqtt_addr(), &flow)?;
    // The retained message shows that an input has subscribed.
    for input in ["door", "house"] {
        node_red.logged(&format!("{input} got closed")).await?;
    }
    door.publish(Message::new("house/door", "open").qos(1)).await?;
    for input in ["door", "house"] {
        node_red.logged(&format!("{input} got open")).await?;
    }
    Ok(())
}
