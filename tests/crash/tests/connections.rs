//! A single node is killed right after a client has seen a connection begin or end.

use anyhow::{Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message};
use tokio::task::block_in_place;

/// The kill has to fall into a few milliseconds, so each test tries several times.
const ROUNDS: usize = 5;

fn start(config: &str) -> Result<Broker> {
    block_in_place(|| {
        Broker::start(BrokerOptions {
            config: Some(config.to_owned()),
            ..BrokerOptions::alone()
        })
    })
}

fn kill_and_restart(broker: &mut Broker) -> Result<()> {
    block_in_place(|| {
        broker.kill9();
        broker.restart()
    })
}

async fn archive(broker: &Broker) -> Result<Client> {
    Client::connect(broker.mqtt_addr(), ConnectOptions::v5("archive").persistent()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_was_seen_to_connect_is_reported_as_gone_after_a_kill() -> Result<()> {
    let mut broker = start("[mqtt]\npresence_events = true\n")?;
    for round in 0..ROUNDS {
        let device = format!("device-{round}");
        let events = format!("$SYS/brokers/+/clients/{device}");
        let mut absent = archive(&broker).await?;
        absent.subscribe(&format!("{events}/disconnected"), 1).await?;
        absent.disconnect().await?;
        let mut watcher = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("watcher")).await?;
        watcher.subscribe(&format!("{events}/connected"), 0).await?;
        let _device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5(&device)).await?;
        watcher.receive().await?;

        kill_and_restart(&mut broker)?;
        let mut returned = archive(&broker).await?;
        let event = returned.receive().await?;
        let topic = event.publication.topic().as_str();
        ensure!(topic.ends_with(&format!("{device}/disconnected")), "{topic}");
        returned.disconnect().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_will_follows_a_disconnect_after_which_the_node_has_closed_the_connection() -> Result<()> {
    let mut broker = start("")?;
    let mut absent = archive(&broker).await?;
    absent.subscribe("wills/+", 1).await?;
    absent.disconnect().await?;
    let with_will = |topic| ConnectOptions::v5("device").will(Message::new(topic, "gone").qos(1));
    for _ in 0..ROUNDS {
        let device = Client::connect(broker.mqtt_addr(), with_will("wills/cancelled")).await?;
        device.disconnect().await?;
        kill_and_restart(&mut broker)?;
    }

    // Earlier wills of this client id would come before this one.
    drop(Client::connect(broker.mqtt_addr(), with_will("wills/due")).await?);
    let first = archive(&broker).await?.receive().await?;
    ensure!(first.publication.topic().as_str() == "wills/due", "{first:?}");
    Ok(())
}
