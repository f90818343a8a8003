//! Pending, replaced and cancelled timers. They are stored since version 0.3.0.

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, Message};
use serde_json::Value;

use crate::support::additions::{connect_to_last, ctl, list};
use crate::support::contents::{Away, MOMENT, SOON, kept, publish};
use crate::support::examples::BATCHES;

/// A delay in seconds that does not end, however old the archive is. Timers follow the cluster's
/// time, which ignores a downtime of more than 30 days across a reboot.
const DISTANT: u32 = 490 * 24 * 3600;
/// Longest time that a test takes, in seconds.
const TOLERANCE: u64 = 900;
const KEY: &str = "watchdog";

fn topic(batch: &str, name: &str) -> String {
    format!("timers/{batch}/{name}")
}

fn delayed(seconds: u32, topic: &str, payload: &str) -> Message {
    Message::new(&format!("$delayed/{seconds}/{topic}"), payload).qos(1)
}

fn keyed(seconds: u32, topic: &str, payload: &str) -> Message {
    delayed(seconds, topic, payload).user_property("timer-key", KEY)
}

/// The timer that falls due in a downtime of two hours.
fn due_soon(batch: &str) -> Message {
    delayed(SOON, &topic(batch, "soon"), "due")
        .qos(2)
        .retain()
        .content_type("text/plain")
        .user_property("a", "1")
}

async fn connect_reader(cluster: &Cluster, batch: &str) -> Result<Client> {
    Client::connect(cluster.mqtt_addr(0), kept(&format!("{batch} timers"))).await
}

pub(crate) async fn write(cluster: &Cluster, batch: &str) -> Result<()> {
    let mut reader = connect_reader(cluster, batch).await?;
    reader.subscribe(&topic(batch, "+"), 2).await?;
    reader.disconnect().await?;
    let mut scheduler = connect_to_last(cluster, "scheduler").await?;
    for message in [
        due_soon(batch),
        delayed(DISTANT, &topic(batch, "distant"), "distant"),
        keyed(SOON, &topic(batch, "replaced"), "first"),
        keyed(DISTANT, &topic(batch, "replaced"), "second"),
        keyed(SOON, &topic(batch, "cancelled"), "cancelled"),
        keyed(0, &topic(batch, "cancelled"), ""),
    ] {
        publish(&mut scheduler, message).await?;
    }
    scheduler.disconnect().await
}

pub(crate) async fn check(cluster: &Cluster, away: Away) -> Result<()> {
    for batch in BATCHES {
        check_due_soon(cluster, batch, away).await.context(batch)?;
        check_cancellation(cluster, batch, away).context(batch)?;
        check_replacement(cluster, batch, away).await.context(batch)?;
    }
    let left = list(cluster, "timers list")?;
    ensure!(left.is_empty(), "{left:?}");
    Ok(())
}

/// The timer is either still pending, or has fired exactly once.
async fn check_due_soon(cluster: &Cluster, batch: &str, away: Away) -> Result<()> {
    let topic = topic(batch, "soon");
    let mut reader = connect_reader(cluster, batch).await?;
    let has_fired = match away {
        Away::AMinute => {
            let timer = pending(cluster, &topic, SOON, away)?;
            ensure!(timer["qos"] == 2 && timer["retain"] == true, "{timer}");
            ensure!(cancel(cluster, &format!("--filter {topic}"))?, "{timer}");
            false
        }
        Away::TwoHours => true,
        Away::Unknown => !cancel(cluster, &format!("--filter {topic}"))?,
    };
    if has_fired {
        let fired = reader.receive().await?;
        let expected = due_soon(batch).build();
        ensure!(
            fired.publication.topic().as_str() == topic
                && fired.qos == expected.qos
                && fired.publication.payload() == expected.publication.payload()
                && fired.publication.properties_wire() == expected.publication.properties_wire(),
            "{fired:?}"
        );
        reader.subscribe(&topic, 1).await?;
        let retained = reader.receive().await?;
        ensure!(
            retained.retain && retained.publication.payload() == "due",
            "{retained:?}"
        );
    }
    reader.expect_no_publish(MOMENT).await
}

fn check_cancellation(cluster: &Cluster, batch: &str, away: Away) -> Result<()> {
    let timer = pending(cluster, &topic(batch, "distant"), DISTANT, away)?;
    ensure!(timer["key"] == "" && timer["payload"] == "distant", "{timer}");
    ensure!(
        cancel(cluster, timer["id"].as_str().context("no id")?)?,
        "{timer}"
    );
    Ok(())
}

/// A key still names the timer that the older version has set with it.
async fn check_replacement(cluster: &Cluster, batch: &str, away: Away) -> Result<()> {
    let topic = topic(batch, "replaced");
    let timer = pending(cluster, &topic, DISTANT, away)?;
    ensure!(timer["key"] == KEY && timer["payload"] == "second", "{timer}");
    let mut client = connect_to_last(cluster, "scheduler").await?;
    client.subscribe(&topic, 1).await?;
    publish(&mut client, keyed(0, &topic, "third")).await?;
    let fired = client.receive().await?;
    ensure!(fired.publication.payload() == "third", "{fired:?}");
    Ok(())
}

/// The only timer of a topic. It must have kept its publisher and its due time.
fn pending(cluster: &Cluster, topic: &str, delay: u32, away: Away) -> Result<Value> {
    let mut timers = list(cluster, &format!("timers list --filter {topic}"))?;
    ensure!(timers.len() == 1, "{topic}: {timers:?}");
    let timer = timers.remove(0);
    ensure!(timer["publisher"] == "scheduler", "{timer}");
    if let Some(downtime) = away.duration() {
        let due_in = timer["due_in_s"].as_u64().context("no due time")?;
        let expected = u64::from(delay) - downtime.as_secs();
        ensure!(due_in.abs_diff(expected) < TOLERANCE, "{timer}");
    }
    Ok(timer)
}

/// Cancels a timer, and returns whether it was pending.
fn cancel(cluster: &Cluster, selection: &str) -> Result<bool> {
    let answer = ctl(cluster, &format!("timers cancel {selection} --output json"))?;
    Ok(serde_json::from_str::<Value>(&answer)?["cancelled"] == 1)
}
