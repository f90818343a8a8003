//! Sends the same commands to persistent sessions with and without idempotency keys, and with QoS 2.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures_util::future::{try_join, try_join_all};
use harness::{Client, Cluster, ConnectOptions, Message};
use serde_json::json;

use super::api::Api;
use super::{NODES, percentile_ms, ratios};
use crate::compare::rounds::{Figures, Rounds};
use crate::nodes::Nodes;
use crate::page::{shown, table};
use crate::server::cpu_seconds;

const PAIRS: usize = 32;
const PAYLOAD_BYTES: usize = 100;

/// A way to send commands.
#[derive(Clone, Copy)]
struct Load {
    title: &'static str,
    protocol: Protocol,
    has_keys: bool,
}

#[derive(Clone, Copy)]
enum Protocol {
    /// Each sender publishes `burst` commands at once.
    Mqtt { qos: u8, burst: usize },
    /// One command for each request, with QoS 1.
    Http,
}

const LOADS: [Load; 8] = [
    load("QoS 1", Protocol::Mqtt { qos: 1, burst: 1 }, false),
    load("QoS 1 with keys", Protocol::Mqtt { qos: 1, burst: 1 }, true),
    load("QoS 2", Protocol::Mqtt { qos: 2, burst: 1 }, false),
    load("16 × QoS 1", Protocol::Mqtt { qos: 1, burst: 16 }, false),
    load("16 × QoS 1 with keys", Protocol::Mqtt { qos: 1, burst: 16 }, true),
    load("16 × QoS 2", Protocol::Mqtt { qos: 2, burst: 16 }, false),
    load("HTTP", Protocol::Http, false),
    load("HTTP with keys", Protocol::Http, true),
];
/// Indexes of `LOADS`: a load with keys, and one that it is divided by.
const RATIOS: [(usize, usize); 5] = [(1, 0), (1, 2), (4, 3), (4, 5), (7, 6)];

const fn load(title: &'static str, protocol: Protocol, has_keys: bool) -> Load {
    Load {
        title,
        protocol,
        has_keys,
    }
}

/// Runs each load once per round. Returns the tables of figures and of ratios.
pub(super) async fn measure(nodes: Nodes, length: Duration, rounds: u64) -> Result<String> {
    let mut pairs = try_join_all((0..PAIRS).map(|number| Pair::connect(&nodes.cluster, number))).await?;
    pairs[0].expect_key_support().await?;
    let mut rows = LOADS.map(|_| Rounds::default());
    for round in 1..=rounds {
        for (load, row) in LOADS.into_iter().zip(&mut rows) {
            let figures = run_load(&mut pairs, load, length, &nodes.pids()).await?;
            println!("round {round}/{rounds}: {}: {}", load.title, row.add(Ok(figures)));
        }
    }
    let figures = LOADS.iter().zip(&rows).map(|(load, row)| {
        let cpu = shown(row.median(|run| run.cpu_us), 1);
        let rate = shown(row.median(|run| run.per_second), 0);
        let p99 = shown(row.median(|run| run.p99_ms), 1);
        format!("{} | {cpu} | {rate} | {p99}", load.title)
    });
    let compared = RATIOS.map(|(own, other)| {
        let cells = ratios(&rows[own], &rows[other]);
        format!("{} ÷ {} | {cells}", LOADS[own].title, LOADS[other].title)
    });
    let mut tables = table("commands | CPU µs | per second | p99 ms", figures);
    tables += &table("ratio | CPU | rate | p99", compared);
    Ok(tables)
}

async fn run_load(pairs: &mut [Pair], load: Load, length: Duration, pids: &[u32]) -> Result<Figures> {
    let cpu_before = cpu_seconds(pids)?;
    let began = Instant::now();
    let running = pairs.iter_mut().map(|pair| pair.run(load, began + length));
    let latencies = try_join_all(running).await?.concat();
    let commands = latencies.len() as f64;
    Ok(Figures {
        cpu_us: Some((cpu_seconds(pids)? - cpu_before) * 1e6 / commands),
        per_second: Some(commands / began.elapsed().as_secs_f64()),
        p99_ms: percentile_ms(&latencies, 99),
        ..Figures::default()
    })
}

/// A sender, and its device at another node. Both have persistent sessions.
struct Pair {
    sender: Sender,
    device: Client,
}

impl Pair {
    async fn connect(cluster: &Cluster, number: usize) -> Result<Self> {
        let options = |role: &str| ConnectOptions::v5(format!("{role}-{number}")).persistent();
        let sender = Sender {
            client: Client::connect(cluster.mqtt_addr(number % NODES), options("sender")).await?,
            api: Api::of(cluster, number % NODES)?,
            topic: format!("commands/{number}"),
        };
        let mut device = Client::connect(cluster.mqtt_addr((number + 1) % NODES), options("device")).await?;
        // QoS 1 for all loads, so that they differ only on the sender's side.
        device.subscribe(&sender.topic, 1).await?;
        Ok(Self { sender, device })
    }

    /// Fails if the program treats a key like any other user property.
    async fn expect_key_support(&mut self) -> Result<()> {
        let key = new_key();
        let message = |payload: &str| with_key(Message::new("check", payload).qos(1), &key);
        self.sender.client.publish(message("first")).await?;
        let answer = self.sender.client.publish(message("other")).await?;
        ensure!(answer.is_error(), "the program ignores idempotency keys");
        Ok(())
    }

    /// Sends commands until the end. Returns the time until the device had each.
    async fn run(&mut self, load: Load, end: Instant) -> Result<Vec<Duration>> {
        let burst = match load.protocol {
            Protocol::Mqtt { burst, .. } => burst,
            Protocol::Http => 1,
        };
        let mut latencies = Vec::new();
        while Instant::now() < end {
            let sent = Instant::now();
            let receive = async {
                for _ in 0..burst {
                    self.device.receive().await?;
                    latencies.push(sent.elapsed());
                }
                anyhow::Ok(())
            };
            try_join(self.sender.send(load), receive).await?;
        }
        Ok(latencies)
    }
}

/// A back end with both kinds of connection to one node.
struct Sender {
    client: Client,
    api: Api,
    topic: String,
}

impl Sender {
    /// Sends one burst or request, and waits until it is acknowledged.
    async fn send(&mut self, load: Load) -> Result<()> {
        let payload = ".".repeat(PAYLOAD_BYTES);
        let Protocol::Mqtt { qos, burst } = load.protocol else {
            let key = load.has_keys.then(new_key);
            let body = json!({"topic": self.topic, "payload": payload, "qos": 1});
            return self.api.send("POST", "publish", key.as_deref(), &body).await;
        };
        let plain = Message::new(&self.topic, payload).qos(qos);
        let messages = (0..burst).map(|_| {
            if load.has_keys {
                with_key(plain.clone(), &new_key())
            } else {
                plain.clone()
            }
        });
        self.client.publish_pipelined(messages).await
    }
}

/// A random key, like a UUID.
fn new_key() -> String {
    format!("{:032x}", rand::random::<u128>())
}

fn with_key(message: Message, key: &str) -> Message {
    message.user_property("idempotency-key", key)
}
