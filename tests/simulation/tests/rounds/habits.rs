//! The commits, syncs and calls of the things that a fleet does all day, at 300 events a second
//! and in the longest rounds.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulator::{NodeRecorder, Options, World, connect, for_seeds_up_to, is_caught, run};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::cost::{LATENCY_MAX, cost_of_each, p99};
use super::fleet::{Fleet, Reports};
use super::{steady, three};

/// The most commits, syncs and calls of all nodes for one event: on three nodes, and on six.
static LIMITS: [Row; 5] = [
    (Habit::Report, [1.1, 1.4, 3.3], [1.4, 2.1, 4.3]),
    (Habit::Retained, [2.0, 2.7, 6.2], [2.2, 4.0, 7.3]),
    (Habit::ExactlyOnce, [3.2, 2.8, 8.2], [3.5, 4.5, 9.4]),
    (Habit::Command, [1.5, 1.5, 4.3], [1.7, 2.3, 6.4]),
    (Habit::Visit, [3.1, 5.5, 11.5], [3.4, 7.5, 16.0]),
];
type Row = (Habit, [f64; 3], [f64; 3]);

/// The devices take turns. The first turn of each is not counted.
const DEVICES: usize = 150;
const EVENTS: usize = 4 * DEVICES;
const LENGTH: Duration = Duration::from_secs(2);
/// The pause before a habit, in which the work of the last one ends.
const REST: Duration = Duration::from_secs(1);
const REPLICAS: f64 = 3.0;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Habit {
    Report,
    Retained,
    ExactlyOnce,
    /// One application sends commands to single devices.
    Command,
    /// A device wakes, subscribes, reports and disconnects.
    Visit,
}

/// One run of a habit.
struct Schedule {
    events: Vec<Instant>,
    reports: Reports,
    /// The waits for each kind of acknowledgement.
    waits: RefCell<BTreeMap<&'static str, Vec<Duration>>>,
}

impl Schedule {
    fn new(reports: &Reports, random: &mut SmallRng) -> Self {
        let first = Instant::now() + REST;
        let mut events: Vec<Instant> = (0..EVENTS)
            .map(|_| first + LENGTH.mul_f64(random.random()))
            .collect();
        events.sort_unstable();
        Self {
            events,
            reports: reports.clone(),
            waits: RefCell::default(),
        }
    }

    fn note(&self, packet: &'static str, asked: Instant) {
        if asked >= self.events[DEVICES] {
            self.waits
                .borrow_mut()
                .entry(packet)
                .or_default()
                .push(asked.elapsed());
        }
    }

    async fn time<T>(&self, packet: &'static str, answer: impl Future<Output = T>) -> T {
        let asked = Instant::now();
        let answer = answer.await;
        self.note(packet, asked);
        answer
    }

    async fn report(&self, client: &mut Client, device: usize, habit: Habit) -> Result<()> {
        let mut message = self.reports.begin(&format!("reports/{device}"));
        if habit == Habit::Retained {
            message = message.retain();
        }
        if habit == Habit::ExactlyOnce {
            let id = client
                .send_publish(message.qos(2))
                .await?
                .context("no packet id")?;
            self.time("PUBREC", client.expect_pubrec(id)).await?;
            client.send_pubrel(id).await?;
            self.time("PUBCOMP", client.expect_pubcomp(id)).await?;
        } else {
            let reason = self.time("PUBACK", client.publish(message)).await?;
            ensure!(reason == ReasonCode::Success, "{reason:?}");
        }
        Ok(())
    }

    /// Sends each command at its time, whether or not the earlier ones are answered.
    async fn send_commands(&self) -> Result<()> {
        let (mut client, _) = connect(1, ConnectOptions::v5("application")).await?;
        let mut open = VecDeque::new();
        for (event, due) in self.events.iter().enumerate() {
            while let Some(&(id, sent)) = open.front()
                && let Ok(answer) = timeout_at(*due, client.expect_puback(id)).await
            {
                ensure!(answer?.reason_code == ReasonCode::Success);
                self.note("PUBACK", sent);
                open.pop_front();
            }
            sleep_until(*due).await;
            let command = self.reports.begin(&format!("commands/{}/set", event % DEVICES));
            let id = client.send_publish(command).await?.context("no packet id")?;
            open.push_back((id, Instant::now()));
        }
        for (id, sent) in open {
            client.expect_puback(id).await?;
            self.note("PUBACK", sent);
        }
        Ok(())
    }

    async fn count(&self, recorder: &NodeRecorder) -> [f64; 3] {
        sleep_until(self.events[DEVICES]).await;
        let before = recorder.totals();
        sleep_until(self.events[EVENTS - 1]).await;
        let [entries, syncs, calls] = cost_of_each(recorder, before, EVENTS - DEVICES);
        [entries / REPLICAS, syncs, calls]
    }
}

struct Device {
    number: usize,
    node: usize,
    client: Option<Client>,
}

impl Device {
    async fn wake(&self, schedule: &Schedule) -> Result<Client> {
        let number = self.number;
        let will = Message::new(&format!("status/{number}"), "lost").qos(1).retain();
        let options = ConnectOptions::v5(format!("device {number}"))
            .persistent()
            .will(will);
        let (mut client, _) = schedule.time("CONNACK", connect(self.node, options)).await?;
        let filter = format!("commands/{number}/#");
        let granted = schedule.time("SUBACK", client.subscribe(&filter, 1)).await?;
        ensure!(!granted.is_error(), "{granted:?}");
        Ok(client)
    }

    async fn follow(&mut self, schedule: &Schedule, habit: Habit) -> Result<()> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.wake(schedule).await?,
        };
        for due in schedule.events.iter().skip(self.number).step_by(DEVICES) {
            if habit == Habit::Visit {
                client.disconnect().await?;
                sleep_until(*due).await;
                client = self.wake(schedule).await?;
            } else {
                sleep_until(*due).await;
            }
            if habit == Habit::Command {
                schedule.reports.receive(&mut client).await?;
            } else {
                schedule.report(&mut client, self.number, habit).await?;
            }
        }
        if habit == Habit::Visit {
            return client.disconnect().await;
        }
        self.client = Some(client);
        Ok(())
    }
}

async fn measure(world: Arc<World>, recorder: Arc<NodeRecorder>, rows: &[Row]) -> Result<()> {
    steady(&world).await?;
    let nodes = world.options.nodes;
    let mut random = SmallRng::seed_from_u64(world.options.seed);
    let fleet = Fleet::with_workers(world.nodes().cycle().take(4)).await?;
    let device = |number| Device {
        number,
        node: random.random_range(1..=nodes),
        client: None,
    };
    let mut devices: Vec<Device> = (0..DEVICES).map(device).collect();
    let mut failures = Vec::new();
    for &(habit, of_three, of_six) in rows {
        let schedule = Schedule::new(&fleet.reports, &mut random);
        let following = try_join_all(devices.iter_mut().map(|device| device.follow(&schedule, habit)));
        let commanding = async {
            if habit == Habit::Command {
                schedule.send_commands().await?;
            }
            anyhow::Ok(())
        };
        let counting = async { anyhow::Ok(schedule.count(&recorder).await) };
        let (_, (), costs) = tokio::try_join!(biased; following, commanding, counting)?;

        let waits = schedule.waits.take().into_iter();
        let waits: Vec<_> = waits.map(|(packet, times)| (packet, p99(times))).collect();
        let figures =
            format!("{habit:?} on {nodes} nodes: {costs:.2?} commits, syncs and calls, p99 {waits:?}");
        println!("{figures}");
        ensure!(costs.iter().all(|cost| *cost > 0.0), "a metric is not counted");
        let limits = if nodes == 3 { of_three } else { of_six };
        if costs.iter().zip(limits).any(|(cost, limit)| *cost > limit) {
            failures.push(format!("a habit costs more than {limits:?}: {figures}"));
        }
        if waits.iter().any(|(_, wait)| *wait >= LATENCY_MAX) {
            failures.push(format!("an acknowledgement is late: {figures}"));
        }
    }
    // A second copy would arrive in this time.
    sleep(cluster::LONG_ROUND).await;
    fleet.finish().await?;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn check(mut options: Options, rows: &'static [Row]) -> Result<()> {
    options.shards = 16;
    options.faults.eager_rounds = true;
    let recorder = Arc::new(NodeRecorder::default());
    recorder.record(|| run(&options, |world| measure(world, recorder.clone(), rows)))
}

#[test]
fn habits_are_cheap_on_three_nodes() {
    for_seeds_up_to(1, "habits_are_cheap_on_three_nodes", |seed| {
        check(three(seed), &LIMITS)
    });
}

#[test]
fn habits_are_cheap_on_six_nodes() {
    for_seeds_up_to(1, "habits_are_cheap_on_six_nodes", |seed| {
        check(
            Options {
                nodes: 6,
                ..three(seed)
            },
            &LIMITS,
        )
    });
}

#[test]
fn a_habit_without_rounds_is_caught() {
    is_caught("a habit costs more", |seed| {
        let mut options = three(seed);
        options.faults.no_rounds = true;
        check(options, &LIMITS[2..3])
    });
}
