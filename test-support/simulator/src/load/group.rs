//! A durable group whose workers hang, crash, and return under other names. Every acknowledged task
//! is finished by some worker or is a dead letter, and a QoS 2 task reaches at most one worker.

mod ledger;
mod worker;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::Cluster;
use cluster::proto::ReadDeadLetters;
use mqtt_codec::ProtocolVersion::{V3_1_1, V5};
use parking_lot::Mutex;
use promises::oracle::{Broken, Promise};
use promises::{Publisher, Run, number_of};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::balanced_run;
use crate::World;
use ledger::{Ledger, POISON, RECEIVER};
use worker::{Exit, Worker};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which a second copy would arrive.
const MOMENT: Duration = Duration::from_secs(1);
/// Workers that run at the same time, and the names that they take in turn.
const SEATS: u64 = 3;
const NAMES: usize = 8;

/// The workers that are away, longest first.
type Bench = Arc<Mutex<VecDeque<Worker>>>;

pub(super) struct GroupLoad {
    world: Arc<World>,
    ledger: Arc<Ledger>,
    /// Ends the publishers and the seats.
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
    away: Bench,
}

impl GroupLoad {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (run, stop) = balanced_run(world);
        let ledger = Arc::new(Ledger::new(run.clone(), format!("tasks/{name}")));
        let worker = |number: usize| {
            Worker::new(
                world,
                &ledger,
                format!("crew {name} {number}"),
                [V5, V3_1_1][number % 2],
            )
        };
        let mut away: VecDeque<Worker> = (0..NAMES).map(worker).collect();
        away[0].join().await?;
        let (away, mut tasks) = (Arc::new(Mutex::new(away)), JoinSet::new());
        for seat in 0..SEATS {
            let random = SmallRng::seed_from_u64(world.options.seed ^ name << 16 ^ seat << 48);
            tasks.spawn(take_turns(away.clone(), run.clone(), random));
        }
        for qos in [1, 2] {
            let topic = ledger.topic(qos);
            run.history().subscribed(RECEIVER, &topic, Promise::OnceInGroup);
            tasks.spawn(Publisher::new(run.clone(), V5, &topic, qos).run());
        }
        Ok(Self {
            world: world.clone(),
            ledger,
            stop,
            tasks,
            away,
        })
    }

    /// A worker with a new name must get all QoS 1 tasks while the others stay away. QoS 2 tasks
    /// belong to one session, so the others return for those.
    pub(super) async fn judge(mut self) -> Result<()> {
        let name = format!("successor of {}", self.ledger.root);
        let mut serving = JoinSet::new();
        // It joins before the others leave, as in a rolling deployment.
        serving.spawn(Worker::new(&self.world, &self.ledger, name, V5).serve());
        sleep(MOMENT).await;
        self.stop.send_replace(true);
        let ended = timeout(SETTLED_TIMEOUT, async {
            while self.tasks.join_next().await.is_some() {}
        });
        ended.await.context("some tasks were never acknowledged")?;
        self.wait_finished(1).await?;
        for worker in self.away.lock().drain(..) {
            serving.spawn(worker.serve());
        }
        self.wait_finished(2).await?;
        sleep(MOMENT).await;
        self.ledger.check_deliveries()
    }

    async fn wait_finished(&self, qos: u8) -> Result<()> {
        let (topic, deadline) = (self.ledger.topic(qos), Instant::now() + SETTLED_TIMEOUT);
        loop {
            let filter = self.ledger.filter();
            let read = self
                .world
                .command(self.world.any_node(), |cluster| dead_letters(cluster, filter));
            let dead = read.await.and_then(|dead| dead);
            let lost = self.ledger.run.history().judge().into_iter();
            let mut open: BTreeSet<u64> = lost
                .filter_map(|broken| match broken {
                    Broken::Lost(task) if task.topic == topic => Some(task.number),
                    _ => None,
                })
                .collect();
            for (buried, number) in dead.iter().flatten() {
                ensure!(
                    (buried, *number) == (&self.ledger.topic(1), POISON),
                    "task {number} of {buried} is a dead letter although no worker fails on it"
                );
                open.retain(|task| (&topic, task) != (buried, number));
            }
            if open.is_empty() && dead.is_ok() {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "acknowledged tasks of QoS {qos} are neither finished nor dead letters: {open:?}; dead: {dead:?}"
            );
            sleep(MOMENT / 2).await;
        }
    }
}

/// Runs one worker after the other until the load is over.
async fn take_turns(away: Bench, run: Run, mut random: SmallRng) {
    while !*run.over.borrow() {
        let mut worker = away.lock().pop_front().expect("there are more names than seats");
        let stay = Duration::from_millis(random.random_range(200..3000));
        let exit = [Exit::Disconnect, Exit::Crash, Exit::Hang][random.random_range(0..3)];
        // The next turn follows whatever has ended this connection.
        let _ = worker.work(stay, exit).await;
        match random.random_bool(0.5) {
            true => away.lock().push_front(worker),
            false => away.lock().push_back(worker),
        }
        sleep(Duration::from_millis(random.random_range(20..500))).await;
    }
}

/// Topic and number of each dead letter of a group.
pub(super) async fn dead_letters(cluster: Cluster, group: String) -> Result<Vec<(String, u64)>> {
    let streams = cluster.streams();
    let stream = streams.find(&group).context("the group has no backlog")?;
    let mut found = Vec::new();
    for partition in 0..stream.shards.len() {
        let read = ReadDeadLetters {
            from: 0,
            count_max: 100,
        };
        for letter in streams.dead_letters(&stream, partition, read).await?.records {
            let publication =
                cluster::publication_of(&letter.record.context("a dead letter has no message")?)?;
            let number = number_of(&publication.payload).context("a dead letter is damaged")?;
            found.push((publication.topic.to_string(), number));
        }
    }
    Ok(found)
}
