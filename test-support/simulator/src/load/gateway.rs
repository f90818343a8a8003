//! A gateway sends bursts of retained states and plain events, a few of them large. Its absent back
//! ends get each acknowledged burst whole and in order, across topics. Only while room is tight may a
//! back end above its fair share miss a message. The retained store or the other back end must then
//! have it, and the gap must be announced.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::dial::at_last;
use crate::{World, connect, connect_at_last};

const BACK_ENDS: usize = 2;
const BURST: usize = 12;
const PAUSE: Duration = Duration::from_secs(3);
const END: &str = "end";

/// The numbers of the acknowledged messages, each with whether room was tight.
type Acknowledged = BTreeMap<usize, bool>;

pub(super) struct Gateway {
    world: Arc<World>,
    root: String,
    stop: watch::Sender<bool>,
    publishing: JoinHandle<Acknowledged>,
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
        let (world, root) = (&self.world, &self.root);
        let back_ends =
            (0..BACK_ENDS).map(|number| connect_at_last(world.any_node(), back_end(root, number)));
        let back_ends = try_join_all(back_ends).await?;
        let (queues, ()) = tokio::try_join!(
            biased;
            try_join_all(back_ends.into_iter().map(read_queue)),
            at_last(async || publish_end(world.any_node(), root).await),
        )?;
        for queue in &queues {
            queue.check_order(&acknowledged)?;
            queue.check_gaps(&acknowledged, &queues)?;
        }
        Ok(())
    }
}

/// The messages and notices of gaps that one back end has received.
#[derive(Default)]
struct Queue {
    /// The messages in their order, without repetitions.
    numbers: Vec<usize>,
    announced_misses: usize,
}

impl Queue {
    fn check_order(&self, acknowledged: &Acknowledged) -> Result<()> {
        let promised = self
            .numbers
            .iter()
            .filter(|number| acknowledged.contains_key(number));
        for [got, next] in Vec::from_iter(promised).array_windows() {
            ensure!(got < next, "the gateway's message {got} has overtaken {next}");
        }
        Ok(())
    }

    fn check_gaps(&self, acknowledged: &Acknowledged, all: &[Queue]) -> Result<()> {
        let mut misses = 0;
        for (number, was_tight) in acknowledged {
            if !self.numbers.contains(number) {
                let is_kept = is_retained(*number) || all.iter().any(|queue| queue.numbers.contains(number));
                ensure!(*was_tight && is_kept, "the gateway's message {number} is lost");
                misses += 1;
            }
        }
        let announced = self.announced_misses;
        ensure!(
            misses <= announced,
            "a back end has missed {misses} messages, and was told of {announced}"
        );
        Ok(())
    }
}

/// Receives messages up to the one that `publish_end` sends.
async fn read_queue(mut client: Client) -> Result<Queue> {
    let mut queue = Queue::default();
    loop {
        let message = client
            .receive()
            .await
            .context("the gateway's last message is lost")?
            .publication;
        queue.announced_misses += message
            .user_property("missed-messages")
            .map_or(Ok(0), str::parse)?;
        let text = str::from_utf8(message.payload_slice())?;
        if text == END {
            return Ok(queue);
        }
        let got: usize = text.trim_end().parse()?;
        ensure!(text == payload(got), "the gateway's message {got} is damaged");
        if !queue.numbers.contains(&got) {
            queue.numbers.push(got);
        }
    }
}

async fn publish_end(node: usize, root: &str) -> Result<()> {
    let (mut client, _) = connect(node, ConnectOptions::v5(root)).await?;
    let end = Message::new(&format!("{root}/{END}"), END).qos(1);
    ensure!(client.publish(end).await? == ReasonCode::Success);
    Ok(())
}

async fn publish(world: Arc<World>, root: String, stopped: watch::Receiver<bool>) -> Acknowledged {
    let mut acknowledged = Acknowledged::new();
    let mut first = 0;
    while !*stopped.borrow() {
        let node = world.any_node();
        let was_tight = is_room_tight(&world, node);
        if burst(node, &root, first).await.is_ok() {
            let is_tight = was_tight || is_room_tight(&world, node);
            acknowledged.extend((first..first + BURST).map(|number| (number, is_tight)));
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
