//! Three nodes under load. The running node is killed, the target stops for a while, its password
//! is wrong for a while, and it rejects one message. Every other acknowledged message arrives.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Cluster, Message, wait_for};
use tokio::task::{JoinSet, block_in_place};

use crate::common::*;

pub(crate) const PASSWORD: &str = "right horse";
const DEVICES: usize = 4;
/// The pause between two messages of a device, which keeps the load small.
const PAUSE: Duration = Duration::from_millis(20);

/// A target that gets `data/#`. A device publishes its numbers to `data/DEVICE`.
pub(crate) trait Target {
    /// The keys of the integration besides `from`.
    fn keys(&self, password_file: &Path) -> String;
    async fn stop(&mut self) -> Result<()>;
    async fn start(&mut self) -> Result<()>;
    /// The message that it rejects, and a part of its answer.
    fn poison(&self) -> (Message, &'static str);
    /// The topics and payloads that it has, in the order of their arrival.
    async fn arrived(&mut self) -> Result<Vec<(String, String)>>;

    /// The nodes notice the changed file by themselves.
    fn set_access(&mut self, password_file: &Path, is_right: bool) -> Result<()> {
        Ok(std::fs::write(
            password_file,
            if is_right { PASSWORD } else { "wrong" },
        )?)
    }
}

/// The number of acknowledged messages of each device.
#[derive(Default)]
struct Fleet {
    acknowledged: [AtomicU64; DEVICES],
    is_over: AtomicBool,
}

pub(crate) async fn run(target: &mut impl Target) -> Result<()> {
    let files = tempfile::tempdir()?;
    let password_file = files.path().join("password");
    std::fs::write(&password_file, PASSWORD)?;
    let mut cluster = cluster(
        3,
        &format!(
            "[integrations.out]\nfrom = ['data/#']\n{}\n",
            target.keys(&password_file)
        ),
    )?;
    let (fleet, mut devices) = (Arc::new(Fleet::default()), JoinSet::new());
    for device in 0..DEVICES {
        devices
            .spawn(Arc::clone(&fleet).publish(device, (0..3).map(|node| cluster.mqtt_addr(node)).collect()));
    }
    let admin = kill_the_runner(&mut cluster, &fleet)
        .await
        .context("after a kill")?;

    target.stop().await?;
    wait_state(admin, "retrying").await?;
    fleet.progress().await.context("while the target is away")?;
    target.start().await?;
    fleet
        .is_delivered(admin)
        .await
        .context("after the target's return")?;

    target.set_access(&password_file, false)?;
    wait_state(admin, "blocked").await?;
    fleet.progress().await.context("with a wrong password")?;
    target.set_access(&password_file, true)?;
    fleet
        .is_delivered(admin)
        .await
        .context("with the right password")?;
    ensure!(
        view(admin)?["stream"]["dead_letters"] == 0,
        "a failure has made a dead letter"
    );

    let (poison, answer) = target.poison();
    publish(cluster.mqtt_addr(0), "poisoner", [poison]).await?;
    wait_view(admin, |view| view["stream"]["dead_letters"] == 1).await?;
    fleet.is_over.store(true, Relaxed);
    devices.join_all().await;
    let answers = wait_drained(admin).await?;
    ensure!(answers.len() == 1 && answers[0].contains(answer), "{answers:?}");
    let counts = fleet.acknowledged.each_ref().map(|count| count.load(Relaxed));
    judge(&counts, &target.arrived().await?)
}

/// Returns the admin address of another node.
async fn kill_the_runner(cluster: &mut Cluster, fleet: &Fleet) -> Result<SocketAddr> {
    fleet.is_delivered(cluster.admin_addr(0)).await?;
    let runner = runner_of(cluster).await?;
    let (admin, killed_at) = (cluster.admin_addr((runner + 1) % 3), Instant::now());
    block_in_place(|| cluster.kill9(runner));
    wait_view(admin, |now| {
        now["node"] != cluster.name(runner) && now["state"] == "running"
    })
    .await?;
    fleet.is_delivered(admin).await?;
    println!(
        "the backlog of the failover was delivered {:.1?} after the kill",
        killed_at.elapsed()
    );
    block_in_place(|| cluster.restart(runner))?;
    Ok(admin)
}

impl Fleet {
    /// Repeats each message until some node acknowledges it.
    async fn publish(self: Arc<Self>, device: usize, nodes: Vec<SocketAddr>) {
        let (name, count) = (device.to_string(), &self.acknowledged[device]);
        for node in nodes.iter().cycle().skip(device) {
            let mut connection = connect(*node, &name).await;
            while let Ok(client) = &mut connection {
                let message = Message::new(&format!("data/{name}"), count.load(Relaxed).to_string());
                if !client
                    .publish(message.qos(1))
                    .await
                    .is_ok_and(|reason| !reason.is_error())
                {
                    break;
                }
                count.fetch_add(1, Relaxed);
                if self.is_over.load(Relaxed) {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Waits until each device has further acknowledgements.
    async fn progress(&self) -> Result<()> {
        for count in &self.acknowledged {
            let before = count.load(Relaxed);
            wait_for(async || count.load(Relaxed) >= before + 5, LIMIT).await?;
        }
        Ok(())
    }

    /// Waits until the target has as many messages as are stored now.
    async fn is_delivered(&self, admin: SocketAddr) -> Result<()> {
        self.progress().await?;
        let stored = wait_view(admin, |_| true).await?["stream"]["appended_total"].as_u64();
        wait_view(admin, |view| {
            view["state"] == "running" && view["stream"]["finished_total"].as_u64() >= stored
        })
        .await?;
        Ok(())
    }
}

/// Each device's numbers have to arrive without a gap. Repetitions of earlier ones are allowed.
fn judge(counts: &[u64], arrived: &[(String, String)]) -> Result<()> {
    let mut next: BTreeMap<&str, u64> = BTreeMap::new();
    for (topic, payload) in arrived {
        let (next, number) = (next.entry(topic).or_default(), payload.parse::<u64>()?);
        ensure!(number <= *next, "{topic}: {number} came before {next}");
        *next = (*next).max(number + 1);
    }
    for (device, count) in counts.iter().enumerate() {
        let arrived = next.get(&*format!("data/{device}")).copied().unwrap_or(0);
        ensure!(
            arrived == *count,
            "device {device}: {arrived} of {count} messages arrived"
        );
    }
    Ok(())
}

#[test]
fn the_judge_catches_lost_and_overtaken_messages() {
    let verdict = |numbers: &[u64]| {
        let arrived: Vec<_> = numbers
            .iter()
            .map(|number| ("data/0".to_owned(), number.to_string()))
            .collect();
        judge(&[3], &arrived).map_err(|error| error.to_string())
    };
    assert_eq!(verdict(&[0, 1, 0, 1, 2]), Ok(()));
    assert_eq!(
        verdict(&[0, 1]),
        Err("device 0: 2 of 3 messages arrived".to_owned())
    );
    assert_eq!(verdict(&[0, 2, 1]), Err("data/0: 2 came before 1".to_owned()));
}
