//! The fleet and its habits. Events happen at random times, whether or not the broker keeps up.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::future::{join_all, try_join_all};
use harness::{ConnectOptions, Message, wait_for};
use mqtt_codec::ProtocolVersion;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::clients::{Tally, TimedClient};
use super::results::Sample;
use crate::compare::peer::Product;
use crate::server::cpu_seconds;

const WARM_UP_SECONDS: f64 = 1.5;
/// Pause for the work that follows when the whole fleet connects or disconnects.
const SETTLE: Duration = Duration::from_secs(1);
/// Longest wait for acknowledgements and deliveries after the last event.
const LOSS_TIMEOUT: Duration = Duration::from_secs(30);
/// Devices that connect or disconnect together. Other products create a Raft group for each.
const BATCH: usize = 24;
/// Pause between two looks for finished events, in a saturating load.
const REFILL_INTERVAL: Duration = Duration::from_millis(1);
const OUTBOX_MAX: usize = 10_000;
const PAYLOAD_BYTES: usize = 100;
const WORKERS: usize = 4;

/// A kind of event. Visits come last, because they leave the devices disconnected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(in crate::compare) enum Habit {
    Qos1,
    Retained,
    Qos2,
    Command,
    Visit,
}

impl Habit {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Qos1 => "QoS 1 report",
            Self::Retained => "retained report",
            Self::Qos2 => "QoS 2 report",
            Self::Command => "command",
            Self::Visit => "wake and report",
        }
    }

    fn message(self, device: usize, event: usize) -> Message {
        let payload = format!("{event:0PAYLOAD_BYTES$}");
        let to = |kind| Message::new(&format!("devices/d{device}/{kind}"), &payload).qos(1);
        match self {
            Self::Qos1 | Self::Visit => to("report"),
            Self::Retained => to("report").retain(),
            Self::Qos2 => to("report").qos(2),
            Self::Command => to("command"),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// Events per second. `None` saturates the broker, with one open event for each device.
    pub(super) rate: Option<u32>,
    pub(super) seconds: u64,
}

/// Devices, the workers that get their reports, and the application that sends commands.
pub(super) struct Fleet {
    runtime: Rc<Runtime>,
    addresses: Vec<SocketAddr>,
    version: ProtocolVersion,
    devices: Vec<ClientTask>,
    /// The application, and then the workers.
    backends: Vec<ClientTask>,
    /// The devices take turns in this order.
    order: Vec<usize>,
    events: usize,
    random: SmallRng,
    tally: Arc<Mutex<Tally>>,
}

impl Fleet {
    pub(super) fn connect(
        product: Product,
        addresses: &[SocketAddr],
        devices: u32,
        has_group: bool,
        seed: u64,
    ) -> Result<Self> {
        let mut fleet = Self {
            runtime: Rc::new(Builder::new_current_thread().enable_all().build()?),
            addresses: addresses.to_vec(),
            version: match product {
                Product::Nats => ProtocolVersion::V3_1_1,
                Product::Custom | Product::RabbitMq => ProtocolVersion::V5,
            },
            devices: Vec::new(),
            backends: Vec::new(),
            order: Vec::from_iter(0..devices as usize),
            events: 0,
            random: SmallRng::seed_from_u64(seed),
            tally: Arc::default(),
        };
        fleet.runtime.clone().block_on(fleet.connect_all(has_group))?;
        fleet.order.shuffle(&mut fleet.random);
        Ok(fleet)
    }

    async fn connect_all(&mut self, has_group: bool) -> Result<()> {
        let application = self
            .client(0, ConnectOptions::new(self.version, "application"), None)
            .await?;
        self.backends.push(self.spawn(async { Ok(application) }));
        let (workers, filter) = if has_group {
            (WORKERS, "$share/workers/devices/+/report")
        } else {
            (1, "devices/+/report")
        };
        for number in 0..workers {
            let options = ConnectOptions::new(self.version, format!("worker{number}")).persistent();
            let worker = self.client(number, options, Some(filter.to_owned())).await?;
            self.backends.push(self.spawn(async { Ok(worker) }));
        }
        for batch in self.order.chunks(BATCH) {
            let devices = try_join_all(batch.iter().map(|&device| self.device(device, device))).await;
            for device in devices.with_context(|| format!("after {} devices", self.devices.len()))? {
                self.devices.push(self.spawn(async { Ok(device) }));
            }
        }
        sleep(SETTLE).await;
        Ok(())
    }

    /// Brings the fleet into the state in which it has the habit all day.
    pub(super) fn prepare(&mut self, habit: Habit) -> Result<()> {
        self.runtime.clone().block_on(async {
            match habit {
                Habit::Retained => self.store_first_values().await?,
                Habit::Visit => self.disconnect_devices().await,
                _ => return Ok(()),
            }
            sleep(SETTLE).await;
            Ok(())
        })
    }

    async fn store_first_values(&mut self) -> Result<()> {
        let per_second = 1000;
        for _ in 0..self.devices.len().div_ceil(per_second / 4) {
            self.play(Habit::Retained, Some(per_second as u32), 0.25).await?;
            self.await_events().await?;
        }
        Ok(())
    }

    async fn disconnect_devices(&mut self) {
        while !self.devices.is_empty() {
            let batch = self.devices.split_off(self.devices.len().saturating_sub(BATCH));
            // Dropping an outbox ends its task.
            join_all(Vec::from_iter(batch.into_iter().map(|device| device.task))).await;
        }
    }

    /// Waits until all events are acknowledged and delivered.
    async fn await_events(&self) -> Result<()> {
        let has_ended = async || {
            let tally = self.tally.lock();
            tally.failure.is_some() || tally.check(self.events).is_ok()
        };
        wait_for(has_ended, LOSS_TIMEOUT).await.ok();
        self.tally.lock().check(self.events)
    }

    /// Warms up, and measures these processes. A backlog's CPU time counts too, so an overloaded
    /// broker may need more cores than the machine has.
    pub(super) fn run(&mut self, habit: Habit, pace: Pace, pids: &[u32]) -> Result<Sample> {
        self.runtime.clone().block_on(async {
            let first_event = self.events;
            self.play(habit, pace.rate, WARM_UP_SECONDS).await?;
            self.tally.lock().latencies.clear();
            let events_before = self.events;
            let cpu_before = cpu_seconds(pids)?;
            let begun = Instant::now();
            self.play(habit, pace.rate, pace.seconds as f64).await?;
            self.await_events().await?;
            let cpu = cpu_seconds(pids)? - cpu_before;
            let mut tally = self.tally.lock();
            let kinds = tally.latencies.iter_mut();
            Ok(Sample {
                events: self.events - first_event,
                overtime: begun.elapsed().as_secs_f64() / pace.seconds as f64 - 1.0,
                cores: cpu / pace.seconds as f64,
                cpu_us: cpu * 1e6 / (self.events - events_before) as f64,
                p99_ms: kinds
                    .map(|(kind, times)| (kind.to_string(), p99(times)))
                    .collect(),
                work: BTreeMap::new(),
            })
        })
    }

    /// Sorted uniform times are a Poisson process with a fixed number of events.
    async fn play(&mut self, habit: Habit, rate: Option<u32>, seconds: f64) -> Result<()> {
        let Some(rate) = rate else {
            return self.saturate(habit, seconds).await;
        };
        let count = (f64::from(rate) * seconds) as usize;
        let mut times = Vec::from_iter((0..count).map(|_| self.random.random_range(0.0..seconds)));
        times.sort_by(f64::total_cmp);
        let begun = Instant::now();
        for time in times {
            sleep_until(begun + Duration::from_secs_f64(time)).await;
            self.begin_event(habit)?;
        }
        sleep_until(begun + Duration::from_secs_f64(seconds)).await;
        Ok(())
    }

    /// Keeps as many events open as there are devices. An event is open until it is both
    /// acknowledged and delivered, so no backlog grows.
    async fn saturate(&mut self, habit: Habit, seconds: f64) -> Result<()> {
        let end = Instant::now() + Duration::from_secs_f64(seconds);
        while Instant::now() < end {
            let finished = self.tally.lock().finished();
            while self.events < finished + self.order.len() {
                self.begin_event(habit)?;
            }
            sleep(REFILL_INTERVAL).await;
        }
        Ok(())
    }

    fn begin_event(&mut self, habit: Habit) -> Result<()> {
        let device = self.order[self.events % self.order.len()];
        let node = self.random.random_range(0..self.addresses.len());
        let publisher = match habit {
            Habit::Visit => &self.spawn(self.device(device, node)),
            Habit::Command => &self.backends[0],
            _ => &self.devices[device],
        };
        let message = habit.message(device, self.events);
        if publisher.outbox.try_send(message).is_err() {
            return self.tally.lock().check(self.events + 1);
        }
        self.events += 1;
        Ok(())
    }

    fn spawn(&self, client: impl Future<Output = Result<TimedClient>> + Send + 'static) -> ClientTask {
        let (outbox, messages) = mpsc::channel(OUTBOX_MAX);
        let tally = self.tally.clone();
        let task = tokio::spawn(async move {
            if let Err(error) = async { client.await?.serve(messages).await }.await {
                tally.lock().failure.get_or_insert(format!("{error:#}"));
            }
        });
        ClientTask { outbox, task }
    }

    fn device(&self, device: usize, node: usize) -> impl Future<Output = Result<TimedClient>> + use<> {
        let will = Message::new(&format!("devices/d{device}/status"), "off")
            .qos(1)
            .retain();
        let options = ConnectOptions::new(self.version, format!("d{device}"))
            .persistent()
            .will(will);
        self.client(node, options, Some(format!("devices/d{device}/command")))
    }

    fn client(
        &self,
        node: usize,
        options: ConnectOptions,
        filter: Option<String>,
    ) -> impl Future<Output = Result<TimedClient>> + use<> {
        let address = self.addresses[node % self.addresses.len()];
        TimedClient::connect(address, options, filter, self.tally.clone())
    }
}

/// A client that runs until its outbox is dropped.
struct ClientTask {
    outbox: mpsc::Sender<Message>,
    task: JoinHandle<()>,
}

fn p99(times: &mut [f64]) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() * 99 / 100]
}
