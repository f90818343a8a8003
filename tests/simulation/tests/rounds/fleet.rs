//! Devices that send about 2,000 reports a second to a group with a persistent worker on each node.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use simulator::{connect_at_last, wait_until};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::NODES;
use crate::common::REPORT_PAUSE;

const DEVICES: usize = 250;
/// Pauses vary by a round, so that reports arrive in all parts of it.
const JITTER_MS: u64 = cluster::ROUND_MAX.as_millis() as u64;
/// Reports after which the nodes commit in rounds.
const WARM_UP: usize = 1000;
const TIMEOUT: Duration = Duration::from_secs(5);

struct Report {
    sent: Instant,
    /// The time until a worker first had it.
    latency: Option<Duration>,
}

/// All reports so far. The payload of each is its index.
#[derive(Clone, Default)]
pub(super) struct Reports(Arc<Mutex<Vec<Report>>>);

impl Reports {
    fn lock(&self) -> MutexGuard<'_, Vec<Report>> {
        self.0.lock().expect("no client panics")
    }

    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }

    /// Makes the next report, which has to be sent now.
    pub(super) fn begin(&self, topic: &str) -> Message {
        let message = Message::new(topic, self.count().to_string());
        self.lock().push(Report {
            sent: Instant::now(),
            latency: None,
        });
        message.qos(1)
    }

    /// Publishes a report and waits for its PUBACK.
    pub(super) async fn send(&self, client: &mut Client, device: usize) -> Result<()> {
        let reason = client.publish(self.begin(&format!("reports/{device}"))).await?;
        ensure!(
            reason == ReasonCode::Success,
            "a report is answered with {reason:?}"
        );
        Ok(())
    }

    pub(super) async fn wait_for_more(&self, count: usize) -> Result<()> {
        let end = self.count() + count;
        wait_until("the devices report", TIMEOUT, || self.count() >= end).await
    }

    /// Receives a report. No connection breaks, so none may arrive twice.
    pub(super) async fn receive(&self, client: &mut Client) -> Result<()> {
        let message = client.receive().await?;
        let index: usize = std::str::from_utf8(&message.publication.payload())?.parse()?;
        let mut reports = self.lock();
        let report = &mut reports[index];
        ensure!(report.latency.is_none(), "report {index} arrives twice");
        report.latency = Some(report.sent.elapsed());
        Ok(())
    }
}

pub(super) struct Fleet {
    pub(super) reports: Reports,
    stop: watch::Sender<bool>,
    devices: JoinSet<Result<()>>,
    workers: JoinSet<Result<()>>,
}

impl Fleet {
    /// Starts the workers only.
    pub(super) async fn without_devices() -> Result<Self> {
        Self::with_workers(1..=NODES).await
    }

    /// Starts a worker on each of these nodes.
    pub(super) async fn with_workers(nodes: impl Iterator<Item = usize>) -> Result<Self> {
        let reports = Reports::default();
        let mut workers = JoinSet::new();
        for (number, node) in (1_usize..).zip(nodes) {
            let options = ConnectOptions::v5(format!("worker {number}")).persistent();
            let mut worker = connect_at_last(node, options).await?;
            worker.subscribe("$share/workers/reports/#", 1).await?;
            workers.spawn(work(worker, reports.clone()));
        }
        Ok(Self {
            reports,
            stop: watch::Sender::new(false),
            devices: JoinSet::new(),
            workers,
        })
    }

    /// Starts the devices, and returns when their load is steady.
    pub(super) async fn start_devices(&mut self, seed: u64) -> Result<()> {
        let connecting = (0..DEVICES).map(|device| {
            connect_at_last(1 + device % NODES, ConnectOptions::v5(format!("device {device}")))
        });
        for (device, mut client) in try_join_all(connecting).await?.into_iter().enumerate() {
            let reports = self.reports.clone();
            let stop = self.stop.subscribe();
            let mut random = SmallRng::seed_from_u64((seed << 16) + device as u64);
            self.devices.spawn(async move {
                sleep(REPORT_PAUSE.mul_f64(random.random_range(0.0..1.25))).await;
                while !*stop.borrow() {
                    sleep(REPORT_PAUSE + Duration::from_millis(random.random_range(0..JITTER_MS))).await;
                    reports.send(&mut client, device).await?;
                }
                anyhow::Ok(())
            });
        }
        self.reports.wait_for_more(WARM_UP).await
    }

    /// Stops the devices, and checks that all reports arrive. Returns the latency of each.
    pub(super) async fn finish(mut self) -> Result<Vec<Duration>> {
        self.stop.send_replace(true);
        while let Some(ended) = self.devices.join_next().await {
            ended??;
        }
        if let Some(ended) = self.workers.try_join_next() {
            ended??;
        }
        wait_until("every acknowledged report reaches a worker", TIMEOUT, || {
            self.reports.lock().iter().all(|report| report.latency.is_some())
        })
        .await?;
        let reports = self.reports.lock();
        Ok(reports.iter().filter_map(|report| report.latency).collect())
    }
}

async fn work(mut worker: Client, reports: Reports) -> Result<()> {
    loop {
        reports.receive(&mut worker).await?;
    }
}
