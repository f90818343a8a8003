//! Writes and checks all the contents that a version can store.

use anyhow::{Context, Result};
use harness::{Client, Cluster, ClusterOptions};

use crate::support::additions::{self, GROUP, ctl};
use crate::support::contents::{self, Away};
use crate::support::webhook::Webhook;
use crate::support::{declined, receipts, requeued, timers};

/// Names the examples that are in checkpoints.
const EARLY: &str = "early";
/// Names the examples that a killed node has only in its log.
const LATE: &str = "late";
/// Timers, commands and declined messages are written once in each batch.
pub(crate) const BATCHES: [&str; 2] = [EARLY, LATE];

/// An example of everything that a version stores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Examples {
    /// The protocol of the version that writes them.
    pub(crate) protocol: u32,
}

impl Examples {
    /// Options of a cluster that writes or checks the examples.
    pub(crate) fn options(self, webhook: &Webhook) -> ClusterOptions {
        let mut options = additions::options_for_additions(webhook);
        if self.protocol >= 5 {
            options.config += "[mqtt]\ndelayed_messages = true\nreceipts = ['commands/#']\n";
        }
        options
    }

    /// Stores the examples, with protocol 4 or later. Returns clients that must stay connected until
    /// the nodes stop.
    pub(crate) async fn write(self, cluster: &mut Cluster) -> Result<Vec<Client>> {
        additions::write_additions(cluster).await?;
        if self.protocol >= 5 {
            // A lost setting shows only if it differs from the default.
            ctl(cluster, &format!("shares declare {GROUP} --raise-qos-0 false"))?;
            write_batch(cluster, EARLY).await?;
        }
        if self.protocol >= 6 {
            requeued::write(cluster, EARLY).await?;
        }
        if self.protocol >= 10 {
            ctl(cluster, "publish keyed first --idempotency-key example")?;
        }
        let connected = contents::write(cluster).await?;
        additions::write_late_additions(cluster).await?;
        if self.protocol >= 5 {
            write_batch(cluster, LATE).await?;
        }
        if self.protocol >= 6 {
            requeued::write(cluster, LATE).await?;
        }
        Ok(connected)
    }

    /// Checks the examples, which consumes them.
    pub(crate) async fn check(self, cluster: &Cluster, webhook: &Webhook, away: Away) -> Result<()> {
        if self.protocol >= 4 {
            additions::check_additions(cluster, webhook).await?;
        }
        if self.protocol >= 5 {
            timers::check(cluster, away).await.context("timers")?;
            receipts::check(cluster, away).await.context("receipts")?;
            declined::check(cluster).await.context("declined messages")?;
        }
        // A key lasts a day, and an archive is of any age.
        if self.protocol >= 10 && away.duration().is_some() {
            let repeat = ctl(cluster, "publish keyed second --idempotency-key example");
            anyhow::ensure!(repeat.is_err(), "the idempotency key is forgotten");
        }
        if self.protocol >= 6 {
            requeued::check(cluster).await.context("requeued messages")?;
        }
        contents::check(cluster, away).await
    }
}

async fn write_batch(cluster: &Cluster, batch: &str) -> Result<()> {
    declined::write(cluster, batch)
        .await
        .context("declined messages")?;
    receipts::write(cluster, batch).await.context("receipts")?;
    timers::write(cluster, batch).await.context("timers")
}
