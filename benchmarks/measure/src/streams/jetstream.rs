//! The same backlog on NATS JetStream: a work queue in files, and a pull consumer that acknowledges
//! each message. The load uses the NATS protocol, because the MQTT listener has no shared
//! subscriptions.

mod client;
mod servers;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};

use super::{DEVICES, PAYLOAD, WINDOW, WORKERS};
use crate::bench::Throughput;
use client::Client;
use servers::Servers;
pub(super) use servers::version;

/// Time limit for reading the backlog.
const READ_TIMEOUT: Duration = Duration::from_secs(300);
/// Messages that a worker asks for at once. It asks again when half of them have arrived.
const PULL: u64 = 500;

/// Writes a backlog, with a replica on each server, and reads it.
pub(super) fn write_and_read(count: usize, messages: u64) -> Result<[Throughput; 2]> {
    println!("    JetStream, servers: {count}");
    let mut servers = Servers::start(count)?;
    let stream = json!({
        "name": "data", "subjects": ["data.>"], "storage": "file", "retention": "workqueue",
        "num_replicas": count,
    });
    let consumer = json!({
        "stream_name": "data",
        "config": {"durable_name": "workers", "ack_policy": "explicit", "max_ack_pending": 65_535},
    });
    create(&mut servers, "$JS.API.STREAM.CREATE.data", &stream)?;
    create(
        &mut servers,
        "$JS.API.CONSUMER.DURABLE.CREATE.data.workers",
        &consumer,
    )?;
    let measure = |work: fn(&Servers, u64) -> Result<Duration>| -> Result<Throughput> {
        let before = servers.cpu_seconds()?;
        let took = work(&servers, messages)?;
        Ok(Throughput {
            per_second: messages as f64 / took.as_secs_f64(),
            cpu_us: (servers.cpu_seconds()? - before) * 1e6 / messages as f64,
        })
    };
    Ok([
        measure(write).context("writing to JetStream")?,
        measure(read).context("reading from JetStream")?,
    ])
}

/// Repeats a request until the servers have started and accept it.
fn create(servers: &mut Servers, subject: &str, body: &Value) -> Result<()> {
    let port = servers.port(0);
    servers.running[0].wait_until(|| {
        let mut client = Client::connect(port, "admin")?;
        client.request(subject, body.to_string().as_bytes())?;
        accepted(client.receive()?.payload).with_context(|| subject.to_owned())
    })
}

fn accepted(answer: &[u8]) -> Result<()> {
    let answer = String::from_utf8_lossy(answer);
    ensure!(
        answer.starts_with('{') && !answer.contains("\"error\""),
        "refused: {answer}"
    );
    Ok(())
}

struct Device {
    client: Client,
    subject: String,
    sent: u64,
    acknowledged: u64,
}

/// One thread serves all devices in turn, as in `flotilla bench`.
fn write(servers: &Servers, messages: u64) -> Result<Duration> {
    let (began, each) = (Instant::now(), messages / DEVICES);
    let connect = |number: u64| -> Result<Device> {
        Ok(Device {
            client: Client::connect(servers.port(number), &format!("device{number}"))?,
            subject: format!("data.{number}"),
            sent: 0,
            acknowledged: 0,
        })
    };
    let mut devices = (0..DEVICES).map(connect).collect::<Result<Vec<_>>>()?;
    while !devices.is_empty() {
        for device in &mut devices {
            device.advance(each)?;
        }
        devices.retain(|device| device.acknowledged < each);
    }
    Ok(began.elapsed())
}

impl Device {
    /// Waits for an acknowledgement, takes all that have arrived with it, and fills the window.
    fn advance(&mut self, messages: u64) -> Result<()> {
        while self.acknowledged < self.sent {
            accepted(self.client.receive()?.payload)?;
            self.acknowledged += 1;
            if !self.client.has_input() {
                break;
            }
        }
        while self.sent < messages.min(self.acknowledged + WINDOW) {
            self.client.request(&self.subject, &[b'.'; PAYLOAD])?;
            self.sent += 1;
        }
        self.client.flush()
    }
}

/// The messages that all workers together have received.
struct Progress {
    /// One flag for each sequence number of the stream.
    has_arrived: Vec<AtomicBool>,
    missing: AtomicU64,
}

fn read(servers: &Servers, messages: u64) -> Result<Duration> {
    let progress = &Progress {
        has_arrived: (0..=messages).map(|_| AtomicBool::new(false)).collect(),
        missing: AtomicU64::new(messages),
    };
    let began = Instant::now();
    thread::scope(|scope| {
        let spawn = |number| scope.spawn(move || work(servers.port(number), number, progress, began));
        let mut took = Duration::ZERO;
        for worker in (0..WORKERS).map(spawn).collect::<Vec<_>>() {
            took = took.max(worker.join().map_err(|_| anyhow!("a worker panicked"))??);
        }
        Ok(took)
    })
}

/// Receives and acknowledges until no message is missing. Returns the time of its last message.
fn work(port: u16, number: u64, progress: &Progress, began: Instant) -> Result<Duration> {
    let mut client = Client::connect(port, &format!("worker{number}"))?;
    let pull = json!({"batch": PULL, "expires": 500_000_000}).to_string();
    let (mut asked, mut last) = (0, Duration::ZERO);
    while let missing @ 1.. = progress.missing.load(Ordering::Relaxed) {
        ensure!(
            began.elapsed() < READ_TIMEOUT,
            "{missing} messages have not arrived"
        );
        if asked <= PULL / 2 {
            client.request("$JS.API.CONSUMER.MSG.NEXT.data.workers", pull.as_bytes())?;
            asked += PULL;
        }
        // A message without a reply subject says that a request has expired.
        let Some(reply) = client.receive()?.reply.map(str::to_owned) else {
            asked = 0;
            continue;
        };
        asked = asked.saturating_sub(1);
        client.acknowledge(&reply)?;
        // $JS.ACK.STREAM.CONSUMER.DELIVERIES.SEQUENCE.…
        let sequence = reply
            .split('.')
            .nth(5)
            .and_then(|text| text.parse::<usize>().ok());
        let flag = sequence.and_then(|sequence| progress.has_arrived.get(sequence));
        if !flag
            .with_context(|| format!("unknown message {reply}"))?
            .swap(true, Ordering::Relaxed)
        {
            progress.missing.fetch_sub(1, Ordering::Relaxed);
            last = began.elapsed();
        }
    }
    client.flush()?;
    Ok(last)
}
