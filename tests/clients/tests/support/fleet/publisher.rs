//! Publishes numbered messages to the fleet, and repeats each until it is acknowledged.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Client, ConnectOptions, Message, wait_for};
use tokio::task::JoinHandle;

use super::STEP_LIMIT;
use super::devices::TOPIC;

/// Time between messages. Several are published during even the shortest reconnect of most libraries.
const INTERVAL: Duration = Duration::from_millis(200);

/// A task that publishes until this value is dropped.
pub(super) struct Publisher {
    /// All messages from 1 to this number are acknowledged.
    acknowledged: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl Publisher {
    pub(super) fn start(address: SocketAddr) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&acknowledged);
        let task = tokio::spawn(async move {
            while let Err(error) = publish(address, &counter).await {
                println!("the publisher reconnects: {error:#}");
                tokio::time::sleep(INTERVAL).await;
            }
        });
        Self { acknowledged, task }
    }

    /// Waits until a message that was first sent after this call is acknowledged. Returns its number.
    pub(super) async fn next_acknowledged(&self) -> Result<u64> {
        let acknowledged = || self.acknowledged.load(Ordering::Relaxed);
        // One message may already be in flight.
        let number = acknowledged() + 2;
        let waited = wait_for(async || acknowledged() >= number, STEP_LIMIT).await;
        waited.context("the publisher gets no acknowledgement")?;
        Ok(number)
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Publishes until the connection fails.
async fn publish(address: SocketAddr, acknowledged: &AtomicU64) -> Result<()> {
    let mut client = Client::connect(address, ConnectOptions::v5("publisher")).await?;
    loop {
        let number = acknowledged.load(Ordering::Relaxed) + 1;
        let code = client
            .publish(Message::new(TOPIC, number.to_string()).qos(1))
            .await?;
        if (code as u8) < 0x80 {
            acknowledged.store(number, Ordering::Relaxed);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
