//! Rollouts of random sizes to fleets with both kinds of sessions, beside hung dashboards and
//! uploads. Every device gets every message, and the node stays within its memory budget. A copy
//! for each receiver would exceed it.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message, number_from_env};
use mqtt_codec::ReasonCode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::support::Scene;

const BUDGET_MIB: u64 = 256;
/// Bytes that a rollout delivers, and its most devices, at the usual size.
const ROLLOUT_BYTES: usize = 320 << 20;
const DEVICES_MAX: usize = 300;
/// Devices that read at the same time. The others are slow receivers meanwhile.
const READERS: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Live,
    /// Persistent devices are away.
    Queued,
    Retained,
}

#[derive(Clone, Debug)]
struct Rollout {
    name: String,
    way: Way,
    sizes: Vec<usize>,
    /// The devices: whether each has a persistent session, and its Receive Maximum.
    devices: Vec<(bool, u16)>,
}

impl Rollout {
    fn draw(random: &mut SmallRng, name: String, way: Way, scale: usize) -> Self {
        let largest = random.random_range(12.0..22.0_f64).exp2() as usize;
        let messages = ((2 << 20) / largest).clamp(2, 40);
        let sizes: Vec<_> = (0..messages).map(|_| random.random_range(1..largest)).collect();
        let devices = (ROLLOUT_BYTES / sizes.iter().sum::<usize>()).min(DEVICES_MAX) * scale;
        let persistent = [0.1, 0.5, 0.9][random.random_range(0..3)];
        let device = |_| {
            (
                random.random_bool(persistent),
                [1, 10, 1000][random.random_range(0..3)],
            )
        };
        Self {
            name,
            way,
            sizes,
            devices: (0..devices).map(device).collect(),
        }
    }

    fn payload(&self, number: usize) -> Vec<u8> {
        vec![number as u8; self.sizes[number]]
    }

    async fn connect(&self, address: SocketAddr, device: usize) -> Result<Client> {
        let (is_persistent, window) = self.devices[device];
        let options = ConnectOptions::v5(format!("{}-{device}", self.name));
        Client::connect(
            address,
            options.persistent_if(is_persistent).receive_maximum(window),
        )
        .await
    }

    async fn publish(&self, address: SocketAddr) -> Result<()> {
        let mut sender = Client::connect(address, ConnectOptions::v5(&self.name)).await?;
        for number in 0..self.sizes.len() {
            let message = Message::new(&format!("{}/{number}", self.name), self.payload(number)).qos(1);
            let message = if self.way == Way::Retained {
                message.retain()
            } else {
                message
            };
            let reason = sender.publish(message).await?;
            ensure!((reason as u8) < 0x80, "{reason:?}");
        }
        Ok(())
    }

    async fn run(self: Arc<Self>, address: SocketAddr) -> Result<()> {
        if self.way == Way::Retained {
            self.publish(address).await?;
        }
        let mut subscribing = JoinSet::new();
        for device in 0..self.devices.len() {
            let (rollout, mut client) = (Arc::clone(&self), self.connect(address, device).await?);
            subscribing.spawn(async move {
                let reason = client.subscribe(&format!("{}/#", rollout.name), 1).await?;
                ensure!(reason == ReasonCode::GrantedQoS1, "{reason:?}");
                if rollout.way == Way::Queued && rollout.devices[device].0 {
                    return client.disconnect().await.map(|()| (device, None));
                }
                Ok((device, Some(client)))
            });
        }
        let devices: Result<Vec<_>> = subscribing.join_all().await.into_iter().collect();
        if self.way != Way::Retained {
            self.publish(address).await?;
        }
        let (readers, mut receiving) = (Arc::new(Semaphore::new(READERS)), JoinSet::new());
        for (device, client) in devices? {
            let (rollout, turn) = (Arc::clone(&self), Arc::clone(&readers).acquire_owned().await?);
            receiving.spawn(async move {
                let _turn = turn;
                let client = match client {
                    Some(client) => client,
                    None => rollout.connect(address, device).await?,
                };
                rollout
                    .expect_all(client)
                    .await
                    .with_context(|| format!("device {device} {:?}", rollout.devices[device]))
            });
        }
        receiving.join_all().await.into_iter().collect()
    }

    async fn expect_all(&self, mut client: Client) -> Result<()> {
        let mut missing: Vec<usize> = (0..self.sizes.len()).collect();
        while let Some(&first) = missing.first() {
            let lacks = || format!("lacks message {first}");
            let publish = client.receive().await.with_context(lacks)?;
            let payload = publish.publication.payload_slice();
            // Retained messages have no order.
            let number = if self.way == Way::Retained {
                payload[0].into()
            } else {
                first
            };
            ensure!(
                missing.contains(&number) && payload == self.payload(number),
                lacks()
            );
            missing.retain(|other| *other != number);
        }
        client.disconnect().await
    }
}

/// Dashboards that have stopped reading, each with pictures of its own.
async fn hung_dashboards(address: SocketAddr) -> Result<Vec<Client>> {
    let (mut camera, mut dashboards) = (
        Client::connect(address, ConnectOptions::v5("camera")).await?,
        Vec::new(),
    );
    for site in 0..8 {
        let topic = format!("site/{site}");
        let mut dashboard = Client::connect(address, ConnectOptions::v5(&topic)).await?;
        dashboard.subscribe(&topic, 0).await?;
        for _ in 0..500 {
            camera.publish(Message::new(&topic, [site; 30_000])).await?;
        }
        dashboards.push(dashboard);
    }
    camera.ping().await?;
    Ok(dashboards)
}

/// Devices that begin large uploads at the same time.
async fn uploads(address: SocketAddr, devices: usize) -> Result<()> {
    let (mut uploading, message) = (JoinSet::new(), Message::new("upload", vec![7; 1 << 20]).qos(1));
    for device in 0..devices {
        let mut client = Client::connect(address, ConnectOptions::v5(format!("upload-{device}"))).await?;
        let message = message.clone();
        uploading.spawn(async move { client.publish(message).await.map(drop) });
    }
    uploading.join_all().await.into_iter().collect()
}

async fn node(more: &str) -> Result<Scene> {
    let queues = format!("[queues]\nnode_bytes_max = \"96MiB\"\n{more}");
    Scene::begin(&format!("[overload]\nmemory_max = \"{BUDGET_MIB}MiB\"\n{queues}")).await
}

fn check_peak(scene: &Scene, budget_mib: u64) -> Result<()> {
    let peak = scene.resident_peak()? >> 20;
    println!("at most {peak} MiB");
    ensure!(peak <= budget_mib, "{peak} MiB exceed the budget");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_rollouts_reach_every_device_within_the_budget() -> Result<()> {
    let (scale, seed) = (
        number_from_env("FLOTILLA_SCALE")?.unwrap_or(1) as usize,
        number_from_env("FLOTILLA_SEED")?.unwrap_or(1),
    );
    let (scene, mut random) = (node("").await?, SmallRng::seed_from_u64(seed));
    let address = scene.broker.mqtt_addr();
    let _dashboards = hung_dashboards(address).await?;
    for (number, way) in [Way::Live, Way::Queued, Way::Retained]
        .repeat(2)
        .into_iter()
        .enumerate()
    {
        let rollout = Rollout::draw(&mut random, format!("rollout-{number}"), way, scale);
        let told = format!(
            "seed {seed}: {way:?} to {} devices, {:?} bytes",
            rollout.devices.len(),
            rollout.sizes
        );
        println!("{told}");
        tokio::try_join!(Arc::new(rollout).run(address), uploads(address, 50 * scale)).context(told)?;
    }
    ensure!(
        scene.metric("flotilla_overload_level")? == 0.0,
        "the node has not recovered"
    );
    check_peak(&scene, BUDGET_MIB)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_message_and_an_exceeded_budget_are_caught() -> Result<()> {
    let scene = node("messages_max = 1\nwhen_full = \"drop-oldest\"\n").await?;
    let rollout = Rollout {
        name: "lossy".to_owned(),
        way: Way::Queued,
        sizes: vec![10; 2],
        devices: vec![(true, 1)],
    };
    let told = format!("{:?}", Arc::new(rollout).run(scene.broker.mqtt_addr()).await);
    ensure!(told.contains("lacks message 0"), "{told}");
    ensure!(check_peak(&scene, 1).is_err());
    Ok(())
}
