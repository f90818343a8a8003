//! The system calls of a node for one message or one visit, as strace counts them. A feature that
//! adds one to these paths has to raise a limit here.

use std::collections::BTreeMap;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, Message, wait_for};

const OPERATIONS: usize = 300;
const LIMIT: Duration = Duration::from_secs(20);
/// Calls with which threads wait and wake each other. Their number depends on the scheduler.
const UNCOUNTED: &str = "trace=!futex,epoll_wait,epoll_pwait,sched_yield,write";

/// A running strace. It leaves the node when it is dropped.
struct Tracer(Child);

impl Drop for Tracer {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn is_traced(pid: u32) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten();
    let mut states = threads
        .flatten()
        .flat_map(|thread| std::fs::read_to_string(thread.path().join("status")));
    states.all(|status| !status.contains("TracerPid:\t0\n"))
}

/// The calls for one operation, by name. Those of periodic tasks are counted in a control of the
/// same length without operations, since a busy machine makes the run much longer.
async fn count(
    broker: &Broker,
    mut operation: impl AsyncFnMut() -> Result<()>,
) -> Result<BTreeMap<String, usize>> {
    operation().await?;
    let mut length = Duration::ZERO;
    let operations = async {
        let began = Instant::now();
        for _ in 0..OPERATIONS {
            operation().await?;
        }
        length = began.elapsed();
        Ok(())
    };
    let mut calls = trace(broker, operations).await?;
    let periodic = trace(broker, async {
        tokio::time::sleep(length).await;
        Ok(())
    })
    .await?;
    calls.retain(|name, count| {
        let own = count.saturating_sub(periodic.get(name).copied().unwrap_or(0));
        *count = (own + OPERATIONS / 4) / OPERATIONS;
        *count > 0
    });
    Ok(calls)
}

/// The node's calls during some work, by name.
async fn trace(broker: &Broker, work: impl Future<Output = Result<()>>) -> Result<BTreeMap<String, usize>> {
    let pid = broker.pid().context("the node runs")?;
    let summary = tempfile::NamedTempFile::new()?;
    let mut strace = Command::new("strace");
    strace.args([
        "-f",
        "-qq",
        "-c",
        "-U",
        "name,calls",
        "-e",
        UNCOUNTED,
        "-p",
        &pid.to_string(),
        "-o",
    ]);
    let mut tracer = Tracer(strace.arg(summary.path()).spawn()?);
    wait_for(async || is_traced(pid), LIMIT).await?;
    work.await?;
    Command::new("kill").arg(tracer.0.id().to_string()).status()?;
    wait_for(async || matches!(tracer.0.try_wait(), Ok(Some(_))), LIMIT).await?;
    let row = |line: &str| {
        let (name, calls) = line.trim().split_once(' ')?;
        let count = calls.trim().parse().ok()?;
        (name != "total").then(|| (name.to_owned(), count))
    };
    Ok(std::fs::read_to_string(summary.path())?
        .lines()
        .filter_map(row)
        .collect())
}

fn check(path: &str, calls: &BTreeMap<String, usize>, limit: usize) -> Result<()> {
    println!("{path}: {calls:?}");
    let all: usize = calls.values().sum();
    ensure!(
        (1..=limit).contains(&all),
        "{path} takes {all} calls, not 1 to {limit}: {calls:?}"
    );
    Ok(())
}

#[tokio::test]
#[cfg_attr(any(missing = "strace", missing = "mount"), ignore = "needs strace and root")]
async fn the_main_paths_take_few_system_calls() -> Result<()> {
    let broker = Broker::start(BrokerOptions::alone())?;
    let address = broker.mqtt_addr();
    let mut publisher = Client::connect(address, ConnectOptions::v5("publisher")).await?;
    for (topic, qos, is_persistent, limit) in [
        ("QoS 0", 0, false, 2),
        ("QoS 1", 1, false, 4),
        ("persistent", 1, true, 6),
    ] {
        let mut subscriber =
            Client::connect(address, ConnectOptions::v5(topic).persistent_if(is_persistent)).await?;
        subscriber.subscribe(topic, qos).await?;
        let message = async || {
            publisher.publish(Message::new(topic, "x").qos(qos)).await?;
            subscriber.receive().await.map(drop)
        };
        check(topic, &count(&broker, message).await?, limit)?;
    }
    let visit = async || {
        let mut client = Client::connect(address, ConnectOptions::v5("visitor").keep_alive(60)).await?;
        client.subscribe("visitor", 1).await?;
        client.disconnect().await
    };
    let calls = count(&broker, visit).await?;
    ensure!(
        !calls.contains_key("fdatasync"),
        "a clean visit is synced: {calls:?}"
    );
    check("a visit", &calls, 19)
}
