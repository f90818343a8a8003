//! A back end sends absent displays more files than the smallest disk holds. Files may be refused,
//! but each one that was acknowledged must arrive. The simulation itself fails if a node stops, is
//! killed, or does not start.
//!
//! Once the displays are full, they are sent posters, which a connected client takes too. A display
//! may miss a poster, but only if a later message says so.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::{World, connect, connect_at_last};

const DISPLAYS: u64 = 16;
const FILE_BYTES: usize = 96 << 10;
/// The back end gives up after this many refusals in a row.
const REFUSALS_MAX: u64 = 2 * DISPLAYS;
/// Time limit for all files, which may take slow lines.
const SENDS_FOR: Duration = Duration::from_secs(300);
const POSTERS: u64 = 6;
/// The numbers of posters begin here, and that of a display's last message is the highest.
const FIRST_POSTER: u64 = 1 << 32;
const LAST: u64 = u64::MAX;
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// A running flood.
pub struct Flood {
    world: Arc<World>,
    name: u64,
    displays: u64,
    sending: Option<JoinHandle<Sent>>,
    sent: Sent,
}

#[derive(Default)]
struct Sent {
    acknowledged: BTreeSet<u64>,
    is_refused: bool,
    /// The files and posters without an answer. Each may have been stored, missed or refused.
    unanswered: u64,
}

impl Sent {
    /// Sends a file or a poster. Returns false if it was refused. An error ends the connection.
    async fn send(&mut self, client: &mut Client, topic: &str, number: u64) -> Result<bool> {
        let mut payload = vec![0; FILE_BYTES];
        payload[..8].copy_from_slice(&number.to_be_bytes());
        match client.publish(Message::new(topic, payload).qos(1)).await {
            Ok(ReasonCode::Success) => Ok(self.acknowledged.insert(number)),
            Ok(ReasonCode::QuotaExceeded) => Ok(false),
            other => {
                self.unanswered += 1;
                bail!("{other:?}")
            }
        }
    }

    /// Checks what a display has got: each message by its number, with the gap that it announced.
    fn judge(&self, display: u64, displays: u64, received: &BTreeMap<u64, u64>) -> Result<()> {
        let mut files = self.acknowledged.range(..FIRST_POSTER);
        let lacking = files.find(|file| *file % displays == display && !received.contains_key(file));
        ensure!(lacking.is_none(), "display {display} lacks file {lacking:?}");
        let posters = self.acknowledged.range(FIRST_POSTER..);
        let missed = posters.filter(|poster| !received.contains_key(poster)).count() as u64;
        let announced: u64 = received.values().sum();
        ensure!(
            (missed..=missed + self.unanswered).contains(&announced),
            "display {display} has missed {missed} posters, and was told of {announced}"
        );
        Ok(())
    }
}

impl Flood {
    /// Subscribes the displays, and begins to send. `name` tells its sessions from earlier ones.
    pub async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        Self::for_displays(world, name, DISPLAYS).await
    }

    /// Like `start`, for a number of displays. The fewer they are, the longer their queues get.
    pub async fn for_displays(world: &Arc<World>, name: u64, displays: u64) -> Result<Self> {
        for display in 0..displays {
            let mut client = connect_at_last(world.any_node(), options(name, display)).await?;
            client.subscribe(&topic(name, display), 1).await?;
            client.subscribe(&topic(name, "all"), 1).await?;
            client.disconnect().await?;
        }
        Ok(Self {
            world: world.clone(),
            name,
            displays,
            sending: Some(tokio::task::spawn_local(send(world.clone(), name, displays))),
            sent: Sent::default(),
        })
    }

    /// Waits until the cluster refuses all displays. Returns the bytes that it has acknowledged.
    pub async fn until_refused(&mut self) -> Result<u64> {
        if let Some(sending) = self.sending.take() {
            self.sent = sending.await?;
        }
        ensure!(self.sent.is_refused, "the flood was never refused");
        Ok((self.sent.acknowledged.range(..FIRST_POSTER).count() * FILE_BYTES) as u64)
    }

    /// Lets the displays fetch their files.
    pub async fn judge(mut self) -> Result<()> {
        let bytes = self.until_refused().await?;
        self.world
            .note(format_args!("{} MiB of files were acknowledged", bytes >> 20));
        for display in 0..self.displays {
            let received = self.fetch(display).await;
            let received = received.with_context(|| format!("display {display}"))?;
            self.sent.judge(display, self.displays, &received)?;
        }
        Ok(())
    }

    /// Receives a display's messages, up to one that it sends itself.
    async fn fetch(&self, display: u64) -> Result<BTreeMap<u64, u64>> {
        let options = options(self.name, display).receive_maximum(2);
        let mut client = connect_at_last(self.world.any_node(), options).await?;
        let last = || Message::new(&topic(self.name, display), LAST.to_be_bytes()).qos(1);
        let mut received = BTreeMap::new();
        let mut is_last_sent = false;
        let deadline = Instant::now() + SENDS_FOR;
        while !received.contains_key(&LAST) {
            ensure!(Instant::now() < deadline, "its last message is not taken");
            // A full cluster takes the last message only when some files are gone.
            is_last_sent = is_last_sent || client.publish(last()).await? == ReasonCode::Success;
            for message in client.receive_all().await? {
                let publication = message.publication;
                let properties = publication.properties().user_properties;
                let notice = properties.iter().find(|(name, _)| name == "missed-messages");
                let missed = notice.map_or(Ok(0), |(_, count)| count.parse())?;
                received.insert(u64::from_be_bytes(publication.payload()[..8].try_into()?), missed);
            }
            sleep(RECONNECT_PAUSE).await;
        }
        client.disconnect().await?;
        Ok(received)
    }
}

async fn send(world: Arc<World>, name: u64, displays: u64) -> Sent {
    let mut sent = Sent::default();
    let mut back_end: Option<Client> = None;
    let (mut file, mut refusals) = (0, 0);
    let began = Instant::now();
    while refusals < REFUSALS_MAX && began.elapsed() < SENDS_FOR {
        let Some(client) = &mut back_end else {
            sleep(RECONNECT_PAUSE).await;
            let connected = connect(world.any_node(), ConnectOptions::v5(format!("flood {name}"))).await;
            back_end = connected.ok().map(|(client, _)| client);
            continue;
        };
        file += 1;
        match sent.send(client, &topic(name, file % displays), file).await {
            Ok(true) => refusals = 0,
            Ok(false) => refusals += 1,
            Err(_) => back_end = None,
        }
    }
    sent.is_refused = refusals == REFUSALS_MAX;
    if let Some(back_end) = &mut back_end
        && let Err(error) = send_posters(&world, name, back_end, &mut sent).await
    {
        world.note(format_args!("not all posters were sent: {error}"));
    }
    sent
}

async fn send_posters(world: &World, name: u64, back_end: &mut Client, sent: &mut Sent) -> Result<()> {
    let topic = topic(name, "all");
    for poster in 0..POSTERS {
        // It is on the back end's node or on another, and its session is in any shard or in none.
        let options =
            ConnectOptions::v5(format!("monitor {name} {poster}")).session_expiry(poster as u32 % 2);
        let (mut monitor, _) = connect(world.any_node(), options).await?;
        monitor.subscribe(&topic, 1).await?;
        if sent.send(back_end, &topic, FIRST_POSTER + poster).await? {
            monitor.receive().await?;
        }
        monitor.disconnect().await?;
    }
    Ok(())
}

fn topic(name: u64, display: impl std::fmt::Display) -> String {
    format!("displays/{name}/{display}")
}

fn options(name: u64, display: u64) -> ConnectOptions {
    ConnectOptions::v5(format!("display {name} {display}")).persistent()
}
