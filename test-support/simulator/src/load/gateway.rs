//! A gateway sends bursts of retained states and plain events, a few of them large. Its absent back
//! ends get each acknowledged burst whole and in order, across topics. Only while room is tight may a
//! back end above its fair share miss a state, which is acknowledged because it is retained.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::{World, connect, connect_at_last};

const BACK_ENDS: usize = 2;
const BURST: usize = 12;
const PAUSE: Duration = Duration::from_secs(3);

pub(super) struct Gateway {
    world: Arc<World>,
    root: String,
    stop: watch::Sender<bool>,
    /// The numbers of the messages that must arrive, in order.
    publishing: JoinHandle<Vec<usize>>,
}

fn payload(number: usize) -> String {
    let padding = if number % 101 == 4 { 66_000 } else { 0 };
    number.to_string() + &" ".repeat(padding)
}

fn is_retained(number: usize) -> bool {
    number.is_multiple_of(2)
}

fn is_room_tight(world: &World, node: usize) -> bool {
    let cluster = world.cluster(node);
    cluster.is_some_and(|cluster| cluster.room().fair_share().is_some())
}

fn back_end(root: &str, number: usize) -> ConnectOptions {
    ConnectOptions::v5(format!("{root} back end {number}")).persistent()
}

impl Gateway {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let root = format!("site/{name}");
        for number in 0..BACK_ENDS {
            let mut client = connect_at_last(world.any_node(), back_end(&root, number)).await?;
            ensure!(!client.subscribe(&format!("{root}/#"), 1).await?.is_error());
            client.disconnect().await?;
        }
        let (stop, stopped) = watch::channel(false);
        let publishing = tokio::spawn(publish(world.clone(), root.clone(), stopped));
        Ok(Self {
            world: world.clone(),
            root,
            stop,
            publishing,
        })
    }

    pub(super) async fn judge(self) -> Result<()> {
        self.stop.send_replace(true);
        let acknowledged = self.publishing.await?;
        for number in 0..BACK_ENDS {
            let mut client = connect_at_last(self.world.any_node(), back_end(&self.root, number)).await?;
            let mut missing = &acknowledged[..];
            while let [next, later @ ..] = missing {
                let publish = client
                    .receive()
                    .await
                    .with_context(|| format!("the gateway's message {next} is lost"))?;
                let text = str::from_utf8(publish.publication.payload_slice())?;
                let got: usize = text.trim_end().parse()?;
                ensure!(text == payload(got), "the gateway's message {got} is damaged");
                ensure!(
                    !later.contains(&got),
                    "the gateway's message {got} has overtaken {next}"
                );
                if got == *next {
                    missing = later;
                }
            }
        }
        Ok(())
    }
}

async fn publish(world: Arc<World>, root: String, stopped: watch::Receiver<bool>) -> Vec<usize> {
    let mut acknowledged = Vec::new();
    let mut first = 0;
    while !*stopped.borrow() {
        let node = world.any_node();
        let was_tight = is_room_tight(&world, node);
        if burst(node, &root, first).await.is_ok() {
            let is_tight = was_tight || is_room_tight(&world, node);
            acknowledged.extend((first..first + BURST).filter(|number| !(is_tight && is_retained(*number))));
        }
        first += BURST;
        sleep(PAUSE).await;
    }
    acknowledged
}

async fn burst(node: usize, root: &str, first: usize) -> Result<()> {
    let (mut client, _) = connect(node, ConnectOptions::v5(root)).await?;
    let mut sent = Vec::new();
    for number in first..first + BURST {
        let message = Message::new(&format!("{root}/{}", number % BURST), payload(number)).qos(1);
        let message = if is_retained(number) {
            message.retain()
        } else {
            message
        };
        sent.extend(client.send_publish(message).await?);
        // Spreads the burst over several runs.
        sleep(Duration::from_millis(2)).await;
    }
    for packet_id in sent {
        // The gateway forgets a message at any other code.
        ensure!(client.expect_puback(packet_id).await?.reason_code != ReasonCode::QuotaExceeded);
    }
    Ok(())
}
