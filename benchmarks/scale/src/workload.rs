//! The devices and their back end. The same code runs against real and simulated nodes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use simulator::Counts;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::counts::{Row, subtract};

/// Devices that connect before anything is counted, so that the cluster finds their pattern.
const WARM_UP_DEVICES: usize = 200;
/// Devices of a fleet that connect at the same time.
const CONCURRENCY: usize = 64;
const PAYLOAD: [u8; 100] = [b'x'; 100];
/// Time in which the work of an idle cluster is counted, with [`REST`] added.
const IDLE_WINDOW: Duration = Duration::from_secs(5);
/// Pause after each operation, so that the next one shares no sync with it.
const PAUSE: Duration = Duration::from_millis(30);
/// Pause before counters are read, for work that follows the last answer.
const REST: Duration = Duration::from_secs(3);

/// A cluster whose nodes are numbered from 0.
pub(crate) trait Nodes {
    fn count(&self) -> usize;
    /// Opens a connection and sends nothing.
    async fn open(&self, node: usize) -> Result<Client>;
    /// The counters of each node.
    fn counts(&self) -> Result<Vec<Counts>>;
}

/// A warmed-up cluster and its connected clients.
pub(crate) struct Workload<'a, N> {
    nodes: &'a N,
    /// A client on each node that sends commands.
    back_ends: Vec<Mutex<Client>>,
    /// Devices with an odd number have a persistent session.
    devices: Vec<Mutex<Client>>,
    /// The work of each node in an idle second.
    idle: Vec<Counts>,
}

impl<'a, N: Nodes> Workload<'a, N> {
    /// Connects the first devices, and counts the work of the idle cluster.
    pub(crate) async fn warm_up(nodes: &'a N) -> Result<Self> {
        let mut load = Self {
            nodes,
            back_ends: Vec::new(),
            devices: Vec::new(),
            idle: Vec::new(),
        };
        for node in 0..nodes.count() {
            let back_end = load.connect(node, &format!("back-end-{node}"), false).await?;
            load.back_ends.push(Mutex::new(back_end));
        }
        load.devices = load.connect_devices(WARM_UP_DEVICES).await?;
        sleep(2 * REST).await;
        let begun = Instant::now();
        let ((), mut idle) = load.count(sleep(IDLE_WINDOW).map(Ok)).await?;
        let seconds = begun.elapsed().as_secs_f64();
        idle.iter_mut().flatten().for_each(|count| *count /= seconds);
        load.idle = idle;
        Ok(load)
    }

    /// Connects a fleet that stays. Each device subscribes, reports, and gets a command.
    pub(crate) async fn fleet(&mut self, size: usize) -> Result<Row> {
        let (devices, work) = self.count(self.connect_devices(size)).await?;
        self.devices.extend(devices);
        Ok(Row::new("device of the fleet", &work, size))
    }

    /// Counts each kind of operation `times` times, one at a time.
    pub(crate) async fn operations(&mut self, times: usize) -> Result<Vec<Row>> {
        // The routes of the first devices are older than their pattern, so these get no messages.
        let devices = self.connect_devices(WARM_UP_DEVICES).await?;
        self.devices.extend(devices);
        sleep(REST).await;
        let clean = async |number| self.visit(number, false).await;
        let persistent = async |number| self.visit(number, true).await;
        let reconnect = async |number| {
            let id = visitor_id(number, true);
            self.connect(number + 1, &id, true).await?.disconnect().await
        };
        let command = async |number, is_persistent| {
            let number = later_device(2 * number + usize::from(is_persistent));
            self.command(number, &mut *self.devices[number].lock().await)
                .await
        };
        let to_clean = async |number| command(number, false).await;
        let to_persistent = async |number| command(number, true).await;
        Ok(vec![
            Row::new("idle second", &self.idle, 1),
            self.repeat("clean visit", times, clean).await?,
            self.repeat("persistent visit", times, persistent).await?,
            self.repeat("reconnect", times, reconnect).await?,
            self.repeat("command, clean", times, to_clean).await?,
            self.repeat("command, persistent", times, to_persistent).await?,
            self.reports("report, clean", times, false).await?,
            self.reports("report, durable", times, true).await?,
            self.reports_to_own_filter(times).await?,
        ])
    }

    /// Counts reports of devices that subscribe to all their topics, and so get their own reports.
    async fn reports_to_own_filter(&self, times: usize) -> Result<Row> {
        let mut sensors = Vec::new();
        for _ in 0..2 {
            let connect = async |number| {
                let mut sensor = self.connect(number, &format!("sensor-{number}"), false).await?;
                subscribe(&mut sensor, &format!("sensors/sensor-{number}/#")).await?;
                anyhow::Ok(Mutex::new(sensor))
            };
            let connecting = stream::iter(sensors.len()..sensors.len() + WARM_UP_DEVICES).map(connect);
            sensors.extend(connecting.buffered(CONCURRENCY).try_collect::<Vec<_>>().await?);
            sleep(2 * REST).await;
        }
        let report = async |number| {
            let number = later_device(number);
            let mut sensor = sensors[number].lock().await;
            publish(&mut sensor, &format!("sensors/sensor-{number}/report")).await?;
            sensor.receive().await.map(drop)
        };
        self.repeat("report, own filter", times, report).await
    }

    /// Counts reports to a shared subscription with a worker on each node.
    async fn reports(&self, name: &'static str, times: usize, is_durable: bool) -> Result<Row> {
        let level = if is_durable { "reading" } else { "status" };
        let mut workers = Vec::new();
        for node in 0..self.nodes.count() {
            let mut worker = self.connect(node, &format!("{level}-{node}"), is_durable).await?;
            subscribe(&mut worker, &format!("$share/{level}/devices/+/{level}")).await?;
            workers.push(worker);
        }
        sleep(REST).await;
        let workers = Mutex::new(workers);
        let report = async |number| {
            let number = later_device(number);
            let topic = format!("devices/{}/{level}", device_id(number));
            publish(&mut *self.devices[number].lock().await, &topic).await?;
            receive_on_any(&mut workers.lock().await).await
        };
        self.repeat(name, times, report).await
    }

    async fn repeat(
        &self,
        name: &'static str,
        times: usize,
        operation: impl AsyncFn(usize) -> Result<()>,
    ) -> Result<Row> {
        let all = async {
            for number in 0..times {
                let done = operation(number).await;
                done.with_context(|| format!("{name}, number {number}"))?;
                sleep(PAUSE).await;
            }
            Ok(())
        };
        let ((), work) = self.count(all).await?;
        Ok(Row::new(name, &work, times))
    }

    /// Counts the work of each node during `activity`, without its idle work in the same time.
    async fn count<T>(&self, activity: impl Future<Output = Result<T>>) -> Result<(T, Vec<Counts>)> {
        let (before, begun) = (self.nodes.counts()?, Instant::now());
        let result = activity.await?;
        sleep(REST).await;
        let mut work = self.nodes.counts()?;
        subtract(&mut work, &before, 1.0);
        subtract(&mut work, &self.idle, begun.elapsed().as_secs_f64());
        Ok((result, work))
    }

    async fn connect_devices(&self, count: usize) -> Result<Vec<Mutex<Client>>> {
        let first = self.devices.len();
        let connect = async |number| {
            let id = device_id(number);
            let mut device = self.arrive(number / 2, &id, number % 2 == 1).await?;
            let commanded = self.command(number, &mut device).await;
            commanded.with_context(|| format!("command to {id}"))?;
            Ok(Mutex::new(device))
        };
        let devices = stream::iter(first..first + count).map(connect);
        devices.buffered(CONCURRENCY).try_collect().await
    }

    async fn visit(&self, number: usize, is_persistent: bool) -> Result<()> {
        let id = visitor_id(number, is_persistent);
        self.arrive(number, &id, is_persistent).await?.disconnect().await
    }

    /// Connects, subscribes to the device's commands, and publishes a report without subscribers.
    async fn arrive(&self, node: usize, id: &str, is_persistent: bool) -> Result<Client> {
        let mut device = self.connect(node, id, is_persistent).await?;
        subscribe(&mut device, &format!("devices/{id}/command")).await?;
        publish(&mut device, &format!("devices/{id}/report")).await?;
        Ok(device)
    }

    /// Sends a command through a random node, and receives it.
    async fn command(&self, number: usize, device: &mut Client) -> Result<()> {
        let node = SmallRng::seed_from_u64(number as u64).random_range(0..self.back_ends.len());
        let topic = format!("devices/{}/command", device_id(number));
        publish(&mut *self.back_ends[node].lock().await, &topic).await?;
        device.receive().await.map(drop)
    }

    /// Connects to a node. Its number wraps around.
    async fn connect(&self, node: usize, id: &str, is_persistent: bool) -> Result<Client> {
        let mut client = self.nodes.open(node % self.nodes.count()).await?;
        let options = ConnectOptions::v5(id).keep_alive(0).persistent_if(is_persistent);
        let answer = client.handshake(options).await;
        let reason = answer.with_context(|| format!("CONNECT of {id}"))?.reason_code;
        ensure!(reason == ReasonCode::Success, "{id} was refused: {reason:?}");
        Ok(client)
    }
}

/// One of the devices that have connected after the warm-up.
fn later_device(number: usize) -> usize {
    WARM_UP_DEVICES + number % WARM_UP_DEVICES
}

fn device_id(number: usize) -> String {
    format!("meter-{number:07}")
}

fn visitor_id(number: usize, is_persistent: bool) -> String {
    format!("guest-{:07}", 2 * number + usize::from(is_persistent))
}

async fn subscribe(client: &mut Client, filter: &str) -> Result<()> {
    let answer = client.subscribe(filter, 1).await;
    let reason = answer.with_context(|| format!("SUBSCRIBE to {filter}"))?;
    ensure!(reason as u8 == 1, "{filter} was refused: {reason:?}");
    Ok(())
}

async fn publish(client: &mut Client, topic: &str) -> Result<()> {
    let answer = client.publish(Message::new(topic, PAYLOAD).qos(1)).await;
    let reason = answer.with_context(|| format!("PUBLISH to {topic}"))?;
    ensure!((reason as u8) < 0x80, "{topic} was refused: {reason:?}");
    Ok(())
}

/// Waits for a message to one of the workers, and acknowledges it.
async fn receive_on_any(workers: &mut [Client]) -> Result<()> {
    let waits = workers.iter_mut().map(|worker| Box::pin(worker.expect_publish()));
    let (message, worker, others) = futures_util::future::select_all(waits).await;
    drop(others);
    workers[worker].acknowledge(&message?).await
}
