//! Two devices with MQTT 3.1.1 work on long queues, in short connections. One has a slow line, and the
//! other has little memory.
//!
//! They get half of their messages during the faults, and must never skip one. They get the rest from
//! the recovered cluster, where they must make progress, and replies must pass the queue.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message, Packet};
use mqtt_codec::{Publish, ReasonCode};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::dial::{at_last, open_port};
use crate::machine::MQTT_PORT;
use crate::{World, connect_at_last, slow_line};

/// The time between two connections during the faults.
const PAUSE: Duration = Duration::from_secs(5);
/// The connections in which a device has to finish after the faults.
const CONNECTIONS_MAX: usize = 12;
/// The messages that may arrive between a PINGREQ and its answer: two seconds of the slow line.
const AHEAD_MAX: usize = 10;
/// The acknowledgements that the small device has room for.
const ROOM: usize = 45;
/// The small device acknowledges when nothing has arrived for this long.
const QUIET: Duration = Duration::from_millis(100);

pub(super) struct SlowDevices {
    stop: watch::Sender<bool>,
    devices: Vec<JoinHandle<Result<()>>>,
}

impl SlowDevices {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (stop, over) = watch::channel(false);
        let mut devices = Vec::new();
        for (kind, messages, bytes) in [(Kind::SlowLine, 50, 1000), (Kind::Small, 120, 0)] {
            let device = Device {
                world: world.clone(),
                name: format!("slow/{name}/{kind:?}"),
                kind,
                messages,
                received: 0,
                skipped: None,
            };
            device.fill_queue(bytes).await?;
            devices.push(tokio::task::spawn_local(device.run(over.clone())));
        }
        Ok(Self { stop, devices })
    }

    pub(super) async fn judge(self) -> Result<()> {
        self.stop.send_replace(true);
        for device in self.devices {
            device.await??;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    SlowLine,
    Small,
}

struct Device {
    world: Arc<World>,
    /// Its client id and its topic.
    name: String,
    kind: Kind,
    messages: usize,
    /// It has all messages before this number.
    received: usize,
    /// The first message that a later one has overtaken.
    skipped: Option<usize>,
}

impl Device {
    fn options(&self) -> ConnectOptions {
        ConnectOptions::v311(&self.name).persistent()
    }

    async fn fill_queue(&self, bytes: usize) -> Result<()> {
        let mut device = connect_at_last(self.world.any_node(), self.options()).await?;
        device.subscribe(&self.name, 1).await?;
        device.disconnect().await?;
        let options = ConnectOptions::v5(format!("{} sender", self.name));
        let mut sender = connect_at_last(self.world.any_node(), options).await?;
        let message = |number| Message::new(&self.name, format!("{number:bytes$}")).qos(1);
        sender.publish_pipelined((0..self.messages).map(message)).await
    }

    async fn run(mut self, mut over: watch::Receiver<bool>) -> Result<()> {
        while timeout(PAUSE, over.changed()).await.is_err() {
            if self.received < self.messages / 2
                && let Ok(client) = self.connect().await
            {
                // A fault may end or delay any connection.
                self.work(client).await.ok();
            }
        }
        for _ in 0..CONNECTIONS_MAX {
            if self.received < self.messages {
                let client = at_last(async || self.connect().await).await?;
                self.work(client).await.context(self.name.clone())?;
            }
        }
        let Self {
            name,
            received,
            skipped,
            ..
        } = self;
        ensure!(skipped.is_none(), "{name} has missed message {skipped:?}");
        ensure!(
            received == self.messages,
            "{name} makes no progress after {received} messages"
        );
        Ok(())
    }

    async fn connect(&self) -> Result<Client> {
        let port = match self.kind {
            Kind::SlowLine => slow_line::PORT,
            Kind::Small => MQTT_PORT,
        };
        let mut client = open_port(self.world.any_node(), port).await?;
        let reason = client.handshake(self.options()).await?.reason_code;
        ensure!(reason == ReasonCode::Success, "refused: {reason:?}");
        Ok(client)
    }

    /// Takes some messages. Then the connection breaks.
    async fn work(&mut self, mut client: Client) -> Result<()> {
        match self.kind {
            Kind::SlowLine => self.download_and_ping(&mut client).await?,
            Kind::Small => self.take_burst(&mut client).await?,
        }
        // The last acknowledgements still arrive.
        sleep(QUIET * 3).await;
        Ok(())
    }

    async fn download_and_ping(&mut self, client: &mut Client) -> Result<()> {
        for _ in 0..5.min(self.messages - self.received) {
            self.note(&client.receive().await?)?;
        }
        client.send(&Packet::PingReq).await?;
        let mut ahead = 0;
        while let Packet::Publish(publish) = client.receive_packet().await? {
            self.note(&publish)?;
            client.acknowledge(&publish).await?;
            ahead += 1;
        }
        ensure!(ahead <= AHEAD_MAX, "a reply has waited behind {ahead} messages");
        Ok(())
    }

    /// Acknowledges the messages that arrive together, unless they are too many.
    async fn take_burst(&mut self, client: &mut Client) -> Result<()> {
        let mut burst = vec![client.expect_publish().await?];
        while let Ok(publish) = timeout(QUIET, client.expect_publish()).await {
            burst.push(publish?);
        }
        if burst.len() <= ROOM {
            for publish in burst {
                self.note(&publish)?;
                client.acknowledge(&publish).await?;
            }
        }
        Ok(())
    }

    fn note(&mut self, publish: &Publish) -> Result<()> {
        let number: usize = str::from_utf8(publish.publication.payload_slice())?
            .trim()
            .parse()?;
        if number > self.received {
            self.skipped.get_or_insert(self.received);
        }
        self.received = self.received.max(number + 1);
        Ok(())
    }
}
