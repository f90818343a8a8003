//! Backup and restore of messages that exceed the body limit of ordinary requests.

use anyhow::{Result, ensure};
use harness::{Broker, Client, ConnectOptions, Message, ctl};

use crate::support::Api;

const CONFIG: &str = "[mqtt]\ndelayed_messages = true\n";

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_of_all_kinds_survive_backup_and_restore() -> Result<()> {
    // Just over 8 MiB in JSON, both as escaped text and in base64.
    let payload = [vec![b'x'; 6 << 20], vec![0; 350 << 10]].concat();
    let persistent = || ConnectOptions::v5("device").persistent();
    let old = Broker::with_config(CONFIG)?;
    ctl(old.admin_addr(), "streams declare audit firmware", "")?;
    let mut device = Client::connect(old.mqtt_addr(), persistent()).await?;
    device.subscribe("firmware", 1).await?;
    device.disconnect().await?;
    let mut publisher = Client::connect(old.mqtt_addr(), ConnectOptions::v5("publisher")).await?;
    for topic in ["firmware", "$delayed/3600/firmware"] {
        publisher
            .publish(Message::new(topic, &payload).qos(1).retain())
            .await?;
    }

    let backup = ctl(old.admin_addr(), "backup", "")?;
    let large_lines = backup.lines().filter(|line| line.len() > 8 << 20);
    assert_eq!(large_lines.count(), 4);
    let new = Broker::with_config(CONFIG)?;
    ctl(new.admin_addr(), "restore", &backup)?;

    let mut device = Client::connect(new.mqtt_addr(), persistent()).await?;
    let queued = device.receive().await?.publication;
    ensure!(queued.payload_slice() == payload, "the queued message differs");
    for filter in ["firmware", "$stream@earliest/audit/#"] {
        let mut reader = Client::connect(new.mqtt_addr(), ConnectOptions::v5("reader")).await?;
        reader.subscribe(filter, 1).await?;
        let stored = reader.receive().await?.publication;
        ensure!(
            stored.payload_slice() == payload,
            "the message of {filter} differs"
        );
        reader.disconnect().await?;
    }
    let timers = Api::at(new.admin_addr()).get("/api/v1/timers")?;
    assert_eq!(timers["items"][0]["bytes"], payload.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retained_message_of_the_largest_size_is_restored() -> Result<()> {
    let config = "[limits]\npacket_size_max = '2KiB'\n";
    // The fixed header, the topic and the packet id take eight bytes.
    let payload = vec![b'x'; 2040];
    let old = Broker::with_config(config)?;
    let mut publisher = Client::connect(old.mqtt_addr(), ConnectOptions::v311("publisher")).await?;
    publisher
        .publish(Message::new("t", &payload).qos(1).retain())
        .await?;

    let new = Broker::with_config(config)?;
    ctl(new.admin_addr(), "restore", &ctl(old.admin_addr(), "backup", "")?)?;
    let mut reader = Client::connect(new.mqtt_addr(), ConnectOptions::v311("reader")).await?;
    reader.subscribe("t", 1).await?;
    assert_eq!(reader.receive().await?.publication.payload_slice(), payload);
    Ok(())
}
