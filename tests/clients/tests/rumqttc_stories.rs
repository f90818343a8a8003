//! The stories for rumqttc. Its clients for MQTT 3.1.1 and 5.0 have the same methods but no common
//! trait, so the module of each includes this one, and supplies the types.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::Broker;
use rumqttc::{Outgoing, TlsConfiguration, Transport};
use tokio::time::timeout;

use super::{AsyncClient, Event, EventLoop, MqttOptions, Packet, Publish, QoS, keep_session, will};
use crate::support::{ListenerKind, broker};

const LIMIT: Duration = Duration::from_secs(20);

pub(super) async fn all_stories(listener: ListenerKind) -> Result<()> {
    let broker = broker()?;
    every_qos_arrives(&broker, listener)
        .await
        .context("every QoS arrives")?;
    retained_messages_reach_new_subscribers(&broker, listener)
        .await
        .context("retained")?;
    a_will_follows_a_lost_connection(&broker, listener)
        .await
        .context("will")?;
    a_session_keeps_missed_messages(&broker, listener)
        .await
        .context("session")
}

async fn every_qos_arrives(broker: &Broker, listener: ListenerKind) -> Result<()> {
    let mut reader = Peer::connect(options(broker, listener, "reader")?).await?;
    let mut writer = Peer::connect(options(broker, listener, "writer")?).await?;
    reader.subscribe("news/#").await?;
    for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
        writer.publish("news/today", qos, false, "text").await?;
        let got = reader.message().await?;
        ensure!(
            (got.qos, got.retain, &got.payload[..]) == (qos, false, b"text"),
            "{got:?}"
        );
    }
    Ok(())
}

async fn retained_messages_reach_new_subscribers(broker: &Broker, listener: ListenerKind) -> Result<()> {
    let mut writer = Peer::connect(options(broker, listener, "writer")?).await?;
    writer.publish("state", QoS::AtLeastOnce, true, "old").await?;
    writer.publish("state", QoS::ExactlyOnce, true, "new").await?;
    let mut reader = Peer::connect(options(broker, listener, "reader")?).await?;
    reader.subscribe("state").await?;
    let got = reader.message().await?;
    ensure!(got.retain && &got.payload[..] == b"new", "{got:?}");
    Ok(())
}

async fn a_will_follows_a_lost_connection(broker: &Broker, listener: ListenerKind) -> Result<()> {
    let mut watcher = Peer::connect(options(broker, listener, "watcher")?).await?;
    watcher.subscribe("wills/#").await?;
    let mut doomed = options(broker, listener, "doomed")?;
    doomed.set_last_will(will("wills/doomed", "gone", QoS::AtLeastOnce));
    drop(Peer::connect(doomed).await?);
    let got = watcher.message().await?;
    ensure!(
        (got.qos, &got.payload[..]) == (QoS::AtLeastOnce, b"gone"),
        "{got:?}"
    );
    Ok(())
}

async fn a_session_keeps_missed_messages(broker: &Broker, listener: ListenerKind) -> Result<()> {
    let mut sleeper = Peer::connect(persistent(broker, listener)?).await?;
    ensure!(!sleeper.session_present);
    sleeper.subscribe("queue").await?;
    drop(sleeper);
    let mut writer = Peer::connect(options(broker, listener, "writer")?).await?;
    for number in 0..20u8 {
        let qos = if number < 10 {
            QoS::AtLeastOnce
        } else {
            QoS::ExactlyOnce
        };
        writer.publish("queue", qos, false, [number]).await?;
    }
    let mut sleeper = Peer::connect(persistent(broker, listener)?).await?;
    ensure!(sleeper.session_present, "the session is resumed");
    for number in 0..20u8 {
        let got = sleeper.message().await?;
        ensure!(got.payload[..] == [number], "message {number}: {got:?}");
    }
    Ok(())
}

fn options(broker: &Broker, listener: ListenerKind, name: &str) -> Result<MqttOptions> {
    let mut options = MqttOptions::new(name, "localhost", listener.port(broker));
    options.set_keep_alive(Duration::from_secs(30));
    if let Some(certificate) = listener.trusted(broker) {
        rustls::crypto::aws_lc_rs::default_provider()
            .install_default()
            .ok();
        let ca = std::fs::read(certificate)?;
        let trusting = TlsConfiguration::Simple {
            ca,
            alpn: None,
            client_auth: None,
        };
        options.set_transport(Transport::tls_with_config(trusting));
    }
    Ok(options)
}

fn persistent(broker: &Broker, listener: ListenerKind) -> Result<MqttOptions> {
    let mut options = options(broker, listener, "sleeper")?;
    keep_session(&mut options);
    Ok(options)
}

/// A client whose connection makes progress only while a method waits. Dropping it drops the
/// connection.
struct Peer {
    client: AsyncClient,
    events: EventLoop,
    session_present: bool,
    early: Vec<Publish>,
}

impl Peer {
    async fn connect(options: MqttOptions) -> Result<Self> {
        let (client, events) = AsyncClient::new(options, 100);
        let mut peer = Peer {
            client,
            events,
            session_present: false,
            early: Vec::new(),
        };
        match peer
            .until("CONNACK", |event| {
                matches!(event, Event::Incoming(Packet::ConnAck(_)))
            })
            .await?
        {
            Event::Incoming(Packet::ConnAck(connack)) => peer.session_present = connack.session_present,
            other => anyhow::bail!("{other:?}"),
        }
        Ok(peer)
    }

    async fn subscribe(&mut self, filter: &str) -> Result<()> {
        self.client.subscribe(filter, QoS::ExactlyOnce).await?;
        self.until("SUBACK", |event| {
            matches!(event, Event::Incoming(Packet::SubAck(_)))
        })
        .await
        .map(drop)
    }

    async fn publish(
        &mut self,
        topic: &str,
        qos: QoS,
        retain: bool,
        payload: impl Into<Vec<u8>>,
    ) -> Result<()> {
        self.client.publish(topic, qos, retain, payload.into()).await?;
        let done = |event: &Event| match qos {
            QoS::AtMostOnce => matches!(event, Event::Outgoing(Outgoing::Publish(_))),
            QoS::AtLeastOnce => matches!(event, Event::Incoming(Packet::PubAck(_))),
            QoS::ExactlyOnce => matches!(event, Event::Incoming(Packet::PubComp(_))),
        };
        self.until("acknowledgement", done).await.map(drop)
    }

    /// Receives the next message. Its acknowledgement is sent while the next call waits.
    async fn message(&mut self) -> Result<Publish> {
        if !self.early.is_empty() {
            return Ok(self.early.remove(0));
        }
        match self
            .until("message", |event| {
                matches!(event, Event::Incoming(Packet::Publish(_)))
            })
            .await?
        {
            Event::Incoming(Packet::Publish(publish)) => Ok(publish),
            other => anyhow::bail!("{other:?}"),
        }
    }

    async fn until(&mut self, what: &str, wanted: impl Fn(&Event) -> bool) -> Result<Event> {
        loop {
            let event = timeout(LIMIT, self.events.poll())
                .await
                .with_context(|| format!("no {what}"))??;
            match event {
                event if wanted(&event) => return Ok(event),
                Event::Incoming(Packet::Publish(publish)) => self.early.push(publish),
                _ => {}
            }
        }
    }
}
