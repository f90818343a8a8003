//! The figures of `docs/reference/benchmarks.md`. `cargo xtask integrations` runs this with a release build.

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use axum::body::Bytes;
use harness::{Cluster, ClusterOptions, Postgres};
use tokio::net::TcpListener;
use tokio::task::block_in_place;

use crate::bridge::Mosquitto;
use crate::common::*;
use crate::postgres::default_keys;

const LOAD: &str = "--json --publishers 64 --qos 1 --window 16 --payload 200 --warm-up 0";

pub(crate) struct Node {
    program: PathBuf,
    pub(crate) cluster: Cluster,
}

impl Node {
    pub(crate) fn start(config: &str) -> Result<Self> {
        let program = std::env::var_os("FLOTILLA_PROGRAM").context("run `cargo xtask integrations`")?;
        let mut cluster = Cluster::prepare(ClusterOptions::of(1, config))?;
        cluster.set_program(0, program.as_ref());
        block_in_place(|| cluster.restart(0))?;
        Ok(Self {
            program: program.into(),
            cluster,
        })
    }

    pub(crate) fn exporting(keys: &str) -> Result<Self> {
        Self::start(&format!("[integrations.out]\nfrom = ['bench/#']\n{keys}"))
    }

    /// Publishes as fast as the node acknowledges. Returns the number of messages.
    fn load(&self, scenario: &str) -> Result<u64> {
        let line = format!("bench {scenario} {LOAD} --address {}", self.cluster.mqtt_addr(0));
        let output = block_in_place(|| Command::new(&self.program).args(line.split(' ')).output())?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        report["published"].as_u64().context("the report has no count")
    }

    fn pid(&self) -> Result<u32> {
        self.cluster.pid(0).context("the node has ended")
    }

    /// The CPU time so far, in microseconds.
    pub(crate) fn cpu_us(&self) -> Result<f64> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid()?))?;
        let ticks: Result<Vec<f64>, _> = stat.split(' ').skip(13).take(2).map(str::parse).collect();
        Ok(ticks?.iter().sum::<f64>() * 1e6 / rustix::param::clock_ticks_per_second() as f64)
    }

    /// Messages per second from the first PUBLISH until the last is finished, and the CPU time of
    /// one.
    pub(crate) async fn measure(&self, scenario: &str, is_exporting: bool) -> Result<(f64, f64)> {
        let admin = self.cluster.admin_addr(0);
        if is_exporting {
            wait_state(admin, "running").await?;
        }
        let (began, cpu_before) = (Instant::now(), self.cpu_us()?);
        let messages = self.load(scenario)?;
        if is_exporting {
            let is_done =
                |view: &serde_json::Value| view["stream"]["finished_total"].as_u64() >= Some(messages);
            wait_view(admin, is_done).await?;
        }
        Ok((
            messages as f64 / began.elapsed().as_secs_f64(),
            (self.cpu_us()? - cpu_before) / messages as f64,
        ))
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: cargo xtask integrations"]
async fn what_each_target_carries() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let http = format!("kind = 'http'\nurl = 'http://{}/'\n", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(async |_: Bytes| ())).into_future());
    let mosquitto = Mosquitto::new().await?;
    let postgres = Postgres::new().await?;
    let (rate, cpu) = Node::start("")?
        .measure("workers --persistent --seconds 4", false)
        .await?;
    println!("| target | messages/s | CPU µs |\n|---|--:|--:|");
    println!("| a worker group of four | {rate:.0} | {cpu:.1} |");
    let wide = Mosquitto::with("max_inflight_messages 1000\n").await?;
    let plain = Node::start("")?;
    let bridge = |address| format!("kind = 'mqtt'\nurl = '{address}'");
    for (name, keys) in [
        (
            "bridge to Mosquitto, its default window of 20",
            bridge(mosquitto.address),
        ),
        ("bridge to Mosquitto, window of 1,000", bridge(wide.address)),
        ("bridge to Flotilla", bridge(plain.cluster.mqtt_addr(0))),
        ("HTTP, batches of 500", format!("{http}batch_max = 500")),
        ("HTTP, single requests", http),
        ("PostgreSQL, default table", default_keys(&postgres)),
    ] {
        let (rate, cpu) = Node::exporting(&keys)?
            .measure("fan-in --seconds 3", true)
            .await?;
        println!("| {name} | {rate:.0} | {cpu:.1} |");
    }
    Ok(())
}
