//! The devices that receive commands, and time each from its sending.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::{Client, Cluster, ConnectOptions, LIMIT};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::nodes::Nodes;

const PAYLOAD_BYTES: usize = 100;
/// The last levels of a device's topics, without and with receipts.
pub(super) const PLAIN: &str = "command";
pub(super) const CONFIRMED: &str = "confirmed";

/// Connected devices with persistent sessions, spread over all nodes.
pub(super) struct Devices {
    count: usize,
    /// A payload is the time of its sending, in microseconds since this instant.
    epoch: Instant,
    /// Commands of the current run.
    sent: Cell<usize>,
    /// The latency of each of them that has arrived.
    arrivals: watch::Sender<Vec<Duration>>,
}

impl Devices {
    pub(super) async fn connect(nodes: &Nodes, count: usize) -> Result<Self> {
        let devices = Self {
            count,
            epoch: Instant::now(),
            sent: Cell::new(0),
            arrivals: watch::Sender::new(Vec::new()),
        };
        let addresses = nodes.each(Cluster::mqtt_addr);
        for number in 0..count {
            let options = ConnectOptions::v5(format!("d{number}")).persistent();
            let mut client = Client::connect(addresses[number % addresses.len()], options).await?;
            // QoS 1 for all ways, so that they differ only on the sender's side.
            for level in [PLAIN, CONFIRMED] {
                client.subscribe(&topic(number, level), 1).await?;
            }
            let receiving = receive(client, devices.epoch, devices.arrivals.clone());
            tokio::spawn(async move {
                if let Err(error) = receiving.await {
                    println!("device {number}: {error:#}");
                }
            });
        }
        Ok(devices)
    }

    /// The topic and payload of a command for the next device. It counts as sent.
    pub(super) fn next_command(&self, level: &str) -> (String, String) {
        let number = self.sent.get();
        self.sent.set(number + 1);
        let payload = format!("{:0PAYLOAD_BYTES$}", self.epoch.elapsed().as_micros());
        (topic(number % self.count, level), payload)
    }

    /// The number of commands that were sent, and have not arrived.
    pub(super) fn on_their_way(&self) -> usize {
        self.sent.get().saturating_sub(self.arrivals.borrow().len())
    }

    /// Waits until fewer than this many commands are on their way.
    pub(super) async fn wait_below(&self, limit: usize) -> Result<()> {
        let mut changes = self.arrivals.subscribe();
        while self.on_their_way() >= limit {
            let arrival = timeout(LIMIT, changes.changed()).await;
            arrival.context("a command has not reached its device")??;
        }
        Ok(())
    }

    /// Waits for all commands of the current run, and returns their latencies.
    pub(super) async fn end_run(&self) -> Result<Vec<Duration>> {
        self.wait_below(1).await?;
        self.sent.set(0);
        Ok(self.arrivals.send_replace(Vec::new()))
    }
}

fn topic(device: usize, level: &str) -> String {
    format!("devices/d{device}/{level}")
}

async fn receive(mut client: Client, epoch: Instant, arrivals: watch::Sender<Vec<Duration>>) -> Result<()> {
    loop {
        // Restarts the client's timeout, because silence is normal here.
        let Ok(publish) = timeout(LIMIT / 2, client.expect_publish()).await else {
            continue;
        };
        let publish = publish?;
        let sent = Duration::from_micros(str::from_utf8(publish.publication.payload_slice())?.parse()?);
        let latency = epoch.elapsed().saturating_sub(sent);
        client.acknowledge(&publish).await?;
        arrivals.send_modify(|latencies| latencies.push(latency));
    }
}
