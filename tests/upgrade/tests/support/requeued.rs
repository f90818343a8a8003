//! A requeued message that waits in its backlog, beside a dead letter. Since version 0.4.0, the
//! message has its first arrival with it, and the dead letters are in blocks.

use anyhow::{Context, Result, ensure};
use harness::Cluster;

use crate::support::additions::{connect_to_last, ctl, dead_letters};
use crate::support::contents::MOMENT;
use crate::support::declined::decline;
use crate::support::examples::BATCHES;

fn group(batch: &str) -> String {
    format!("$share/returns/returns/{batch}/+")
}

pub(crate) async fn write(cluster: &Cluster, batch: &str) -> Result<()> {
    let group = group(batch);
    for name in ["requeued", "dead"] {
        decline(cluster, &group, &format!("returns/{batch}/{name}"), name).await?;
    }
    let letters = dead_letters(cluster, &group)?;
    let first = letters[0]["id"].as_str().context("no id")?;
    ctl(cluster, &format!("shares dead-letters requeue {group} {first}")).map(drop)
}

pub(crate) async fn check(cluster: &Cluster) -> Result<()> {
    for batch in BATCHES {
        let letters = dead_letters(cluster, &group(batch))?;
        ensure!(
            letters.len() == 1 && letters[0]["topic"] == format!("returns/{batch}/dead"),
            "{letters:?}"
        );
        let mut worker = connect_to_last(cluster, "clerk").await?;
        worker.subscribe(&group(batch), 1).await?;
        let received = worker.receive().await?;
        ensure!(received.publication.payload() == "requeued", "{received:?}");
        worker.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}
