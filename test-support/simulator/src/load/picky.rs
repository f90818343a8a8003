//! A declared group whose member draws a new window and Maximum Packet Size for each connection,
//! and refuses some jobs. No job is dropped, only one that is too large for the member is
//! overtaken, and exactly the refused ones become dead letters, also after requeues. The member
//! never holds more jobs than the group's `in_flight_max`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::proto::DeclareStream;
use cluster::{Cluster, DeadLetterRemoval};
use harness::{ConnectOptions, Message, subscription_options};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};
use parking_lot::Mutex;
use promises::{number_of, payload_of};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::group::dead_letters;
use super::streams::declare;
use crate::{World, connect};

const SETTLED_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const REQUEUE_INTERVAL: Duration = Duration::from_secs(3);
const WINDOWS: [u16; 3] = [1, 2, 30];
const IN_FLIGHT_MAX: u32 = 5;
/// The member acknowledges its jobs once no further one has arrived for this time.
const COLLECTING: Duration = Duration::from_millis(5);
const PACKET_SIZES: [u32; 3] = [250, 1000, u32::MAX];
/// The remainders of job numbers. They give payloads of about 10, 10, 280 and 5000 bytes.
const REMAINDERS: [u64; 4] = [1, 2, 40, 0];
/// The member refuses every job whose place is a multiple of this.
const REFUSED_EVERY: u64 = 29;

#[derive(Default)]
struct Record {
    /// Jobs that were acknowledged to their publisher, and have not arrived.
    open: BTreeSet<u64>,
    arrived: BTreeSet<u64>,
    broken: Option<String>,
    /// The publisher has stopped, and the member takes every size.
    is_ending: bool,
}

#[derive(Clone)]
struct Jobs {
    world: Arc<World>,
    topic: String,
    record: Arc<Mutex<Record>>,
}

pub(super) struct Picky {
    jobs: Jobs,
    _clients: JoinSet<()>,
}

fn is_refused(number: u64) -> bool {
    (number / 50).is_multiple_of(REFUSED_EVERY)
}

async fn requeue_all(cluster: Cluster, group: String) -> Result<()> {
    let streams = cluster.streams();
    let stream = streams.find(&group).context("the group has no backlog")?;
    let mut removal = DeadLetterRemoval {
        numbers: Vec::new(),
        discards: false,
        left: 0..u64::MAX,
        count: 0,
    };
    while !removal.left.is_empty() {
        streams.remove_dead_letters(&stream, 0, &mut removal).await?;
    }
    Ok(())
}

impl Picky {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let jobs = Jobs {
            world: world.clone(),
            topic: format!("picky/{name}"),
            record: Arc::default(),
        };
        let declaration = DeclareStream {
            partitions: Some(1),
            deliveries_max: 1000,
            in_flight_max: Some(IN_FLIGHT_MAX),
            ..DeclareStream::default()
        };
        declare(world, jobs.group(), declaration).await?;
        let random = |salt: u64| SmallRng::seed_from_u64(world.options.seed ^ name << 16 ^ salt << 56);
        let mut clients = JoinSet::new();
        clients.spawn(jobs.clone().publish_all(random(1)));
        clients.spawn(jobs.clone().work_in_shifts(random(2)));
        clients.spawn(jobs.clone().requeue_regularly());
        Ok(Self {
            jobs,
            _clients: clients,
        })
    }

    pub(super) async fn judge(self) -> Result<()> {
        let Jobs { world, record, .. } = &self.jobs;
        record.lock().is_ending = true;
        let deadline = Instant::now() + SETTLED_TIMEOUT;
        loop {
            let group = self.jobs.group();
            let read = world.command(world.any_node(), |cluster| dead_letters(cluster, group));
            let dead = read.await.and_then(|dead| dead);
            let dead = dead.map(|dead| dead.iter().map(|(_, number)| *number).collect::<BTreeSet<_>>());
            let (open, refused) = {
                let record = record.lock();
                if let Some(broken) = &record.broken {
                    bail!("{broken}");
                }
                let refused = record
                    .arrived
                    .iter()
                    .copied()
                    .filter(|number| is_refused(*number));
                (record.open.clone(), refused.collect::<BTreeSet<_>>())
            };
            if open.is_empty() && dead.as_ref().is_ok_and(|dead| *dead == refused) {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "jobs of a picky member are lost: {open:?}; refused: {refused:?}; dead letters: {dead:?}"
            );
            sleep(RETRY_DELAY).await;
        }
    }
}

impl Jobs {
    fn group(&self) -> String {
        format!("$share/picky/{}", self.topic)
    }

    /// Publishes each job until it is acknowledged, and only then the next.
    async fn publish_all(self, mut random: SmallRng) {
        let mut client = None;
        for place in 1.. {
            let number = place * 50 + REMAINDERS.choose(&mut random).expect("it has four");
            while self.publish(&mut client, number).await.is_err() {
                client = None;
                sleep(RETRY_DELAY).await;
            }
            {
                let mut record = self.record.lock();
                if !record.arrived.contains(&number) {
                    record.open.insert(number);
                }
                if record.is_ending {
                    return;
                }
            }
            sleep(self.world.options.pause).await;
        }
    }

    async fn publish(&self, client: &mut Option<harness::Client>, number: u64) -> Result<()> {
        let client = match client {
            Some(client) => client,
            None => {
                let options = ConnectOptions::v5(format!("publisher of {}", self.topic));
                client.insert(connect(self.world.any_node(), options).await?.0)
            }
        };
        let message = Message::new(&self.topic, payload_of(number)).qos(1);
        let reason = client.publish(message).await?;
        ensure!(!reason.is_error(), "{reason:?}");
        Ok(())
    }

    async fn requeue_regularly(self) {
        while !self.record.lock().is_ending {
            let group = self.group();
            // A requeue that fails must lose nothing either.
            let _ = self
                .world
                .command(self.world.any_node(), |cluster| requeue_all(cluster, group))
                .await;
            sleep(REQUEUE_INTERVAL).await;
        }
    }

    async fn work_in_shifts(self, mut random: SmallRng) {
        loop {
            let window = *WINDOWS.choose(&mut random).expect("it has three");
            let mut packet_size = *PACKET_SIZES.choose(&mut random).expect("it has three");
            if self.record.lock().is_ending {
                packet_size = u32::MAX;
            }
            let stay = Duration::from_millis(random.random_range(300..3000));
            // The next shift follows whatever has ended this one.
            let _ = self.work(window, packet_size, stay).await;
            sleep(RETRY_DELAY).await;
        }
    }

    async fn work(&self, window: u16, packet_size: u32, stay: Duration) -> Result<()> {
        let options = ConnectOptions::v5(format!("member of {}", self.topic))
            .receive_maximum(window)
            .maximum_packet_size(packet_size);
        let (mut client, _) = connect(self.world.any_node(), options).await?;
        client
            .send_subscribe(&[(&self.group(), subscription_options(1))], None)
            .await?;
        let end = Instant::now() + stay;
        while Instant::now() < end {
            for answer in self.collect(&mut client, packet_size, end).await? {
                client.send(&Packet::PubAck(answer)).await?;
            }
        }
        client.disconnect().await
    }

    /// Receives the next jobs that arrive together, and returns their answers.
    async fn collect(
        &self,
        client: &mut harness::Client,
        packet_size: u32,
        mut end: Instant,
    ) -> Result<Vec<Acknowledgement>> {
        let mut answers = Vec::new();
        while let Ok(packet) = timeout_at(end, client.receive_packet()).await {
            let Packet::Publish(job) = packet? else { continue };
            let number = number_of(&job.publication.payload()).context("a job is damaged")?;
            let reason = if is_refused(number) {
                ReasonCode::PayloadFormatInvalid
            } else {
                ReasonCode::Success
            };
            let packet_id = job.packet_id.context("a job has QoS 0")?;
            answers.push(Acknowledgement::new(packet_id, reason));
            let mut record = self.record.lock();
            record.arrive(number, packet_size);
            if answers.len() > IN_FLIGHT_MAX as usize {
                record.broken = Some("a picky member holds more jobs than in_flight_max".to_owned());
            }
            end = Instant::now() + COLLECTING;
        }
        Ok(answers)
    }
}

impl Record {
    fn arrive(&mut self, number: u64, packet_size: u32) {
        let fits = |earlier: &&u64| payload_of(**earlier).len() < packet_size as usize;
        if let Some(earlier) = self.open.range(..number).find(fits) {
            self.broken = Some(format!(
                "job {earlier} of a picky member is lost or overtaken by {number}"
            ));
        }
        self.open.remove(&number);
        self.arrived.insert(number);
    }
}
