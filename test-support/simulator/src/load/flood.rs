//! A back end sends absent displays more files than the smallest disk holds. Files may be refused,
//! but each one that was acknowledged must arrive. The simulation itself fails if a node stops, is
//! killed, or does not start.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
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
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// A running flood.
pub struct Flood {
    world: Arc<World>,
    name: u64,
    sending: Option<JoinHandle<Sent>>,
    sent: Sent,
}

#[derive(Default)]
struct Sent {
    acknowledged: BTreeSet<u64>,
    is_refused: bool,
}

impl Flood {
    /// Subscribes the displays, and begins to send. `name` tells its sessions from earlier ones.
    pub async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        for display in 0..DISPLAYS {
            let mut client = connect_at_last(world.any_node(), options(name, display)).await?;
            client.subscribe(&topic(name, display), 1).await?;
            client.disconnect().await?;
        }
        Ok(Self {
            world: world.clone(),
            name,
            sending: Some(tokio::task::spawn_local(send(world.clone(), name))),
            sent: Sent::default(),
        })
    }

    /// Waits until the cluster refuses all displays. Returns the bytes that it has acknowledged.
    pub async fn until_refused(&mut self) -> Result<u64> {
        if let Some(sending) = self.sending.take() {
            self.sent = sending.await?;
        }
        ensure!(self.sent.is_refused, "the flood was never refused");
        Ok((self.sent.acknowledged.len() * FILE_BYTES) as u64)
    }

    /// Lets the displays fetch their files.
    pub async fn judge(mut self) -> Result<()> {
        let bytes = self.until_refused().await?;
        self.world
            .note(format_args!("{} MiB of files were acknowledged", bytes >> 20));
        for display in 0..DISPLAYS {
            let files = self.sent.acknowledged.iter().copied();
            let mut missing: BTreeSet<u64> = files.filter(|file| file % DISPLAYS == display).collect();
            let options = options(self.name, display).receive_maximum(2);
            let mut client = connect_at_last(self.world.any_node(), options).await?;
            while let Some(file) = missing.first().copied() {
                let message = client.receive().await;
                let message = message.with_context(|| format!("display {display} lacks file {file}"))?;
                missing.remove(&u64::from_be_bytes(
                    message.publication.payload()[..8].try_into()?,
                ));
            }
            client.disconnect().await?;
        }
        Ok(())
    }
}

async fn send(world: Arc<World>, name: u64) -> Sent {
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
        let mut payload = vec![0; FILE_BYTES];
        payload[..8].copy_from_slice(&u64::to_be_bytes(file));
        match client
            .publish(Message::new(&topic(name, file % DISPLAYS), payload).qos(1))
            .await
        {
            Ok(ReasonCode::Success) => {
                sent.acknowledged.insert(file);
                refusals = 0;
            }
            Ok(ReasonCode::QuotaExceeded) => refusals += 1,
            _ => back_end = None,
        }
    }
    sent.is_refused = refusals == REFUSALS_MAX;
    sent
}

fn topic(name: u64, display: u64) -> String {
    format!("displays/{name}/{display}")
}

fn options(name: u64, display: u64) -> ConnectOptions {
    ConnectOptions::v5(format!("display {name} {display}")).persistent()
}
