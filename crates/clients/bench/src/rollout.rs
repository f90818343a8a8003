//! One message for a whole fleet of persistent sessions, in the three ways that it can reach them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use mqtt_codec::{Packet, Publication, QoS};
use mqtt_topic::TopicName;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::client::Client;
use crate::context::Context;
use crate::fleet::{OPENING_MAX, connect_all};
use crate::report::{Phase, Report};

/// Payloads that devices may be receiving at the same time. The generator holds each of them whole.
const RECEIVING_BYTES_MAX: usize = 1 << 30;
/// Time limit for a device to get its message, and for the acknowledgement of a publish.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Sends one message in each way.
pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let devices = context.args.subscribers;
    let mut report = Report::new(&context.args);
    let [command, firmware] = ["command", "firmware"].map(|name| format!("{}/{name}", context.root()));
    let mut connected = connect_all(context, 's', true, vec![vec![command.clone()]; devices]).await?;
    let before = context.sample()?;
    let began = Instant::now();
    for (number, name) in (1..).zip(["live", "queued", "retained"]) {
        let payload = Bytes::from(vec![number; context.args.payload]);
        let began = Instant::now();
        let filter = (name == "retained").then_some(&firmware);
        publish(
            context,
            filter.unwrap_or(&command),
            payload.clone(),
            filter.is_some(),
        )
        .await?;
        let failures = receive_all(context, std::mem::take(&mut connected), filter, &payload).await?;
        let phase = Phase::new(name, (devices - failures.len()) as u64, began.elapsed());
        context.progress(|| format!("{name}: {} devices in {:.1} s", phase.count, phase.seconds));
        report.phases.push(phase);
        report.lost += failures.len() as u64;
        report.add_failures(failures);
    }
    report.delivered_in_all = 3 * devices as u64 - report.lost;
    report.set_throughput(began.elapsed(), 3, report.delivered_in_all);
    report.persistent = true;
    report.connections = devices;
    let after = context.sample()?;
    report.set_resource_use(before, after, report.delivered);
    publish(context, &firmware, Bytes::new(), true).await?;
    context.forget_sessions('s', devices).await;
    Ok(report)
}

async fn publish(context: &Context, topic: &str, payload: Bytes, retain: bool) -> anyhow::Result<()> {
    let topic = TopicName::parse(topic.into()).map_err(|error| anyhow!("check --prefix: {error}"))?;
    let mut client = Client::connect(&context.target(0), &context.identity('p', 0, false)).await?;
    client.publish(&Publication::new(topic, payload), retain).await?;
    client.await_puback(TIMEOUT).await?;
    client.disconnect().await
}

/// Lets each device take the message and leave. Those that are not `connected` connect first, and
/// subscribe to the filter. Returns the errors of the devices.
async fn receive_all(
    context: &Context,
    connected: Vec<Client>,
    filter: Option<&String>,
    payload: &Bytes,
) -> anyhow::Result<Vec<anyhow::Error>> {
    let receiving = Arc::new(Semaphore::new((RECEIVING_BYTES_MAX / payload.len()).max(1)));
    let opening = Arc::new(Semaphore::new(OPENING_MAX));
    let mut connected = connected.into_iter();
    let device = |number| {
        let (target, identity) = (context.target(number), context.identity('s', number, true));
        let (receiving, opening) = (Arc::clone(&receiving), Arc::clone(&opening));
        let client = connected.next();
        let filter = filter.cloned();
        let payload = payload.clone();
        context.workers.handle(number).spawn(async move {
            let _receiving = receiving.acquire().await?;
            let client = match client {
                Some(client) => client,
                None => {
                    let _opening = opening.acquire().await?;
                    Client::connect(&target, &identity).await?
                }
            };
            timeout(TIMEOUT, take(client, filter, &payload))
                .await
                .context("the message has not arrived")?
        })
    };
    let tasks: Vec<_> = (0..context.args.subscribers).map(device).collect();
    let mut failures = Vec::new();
    for task in tasks {
        failures.extend(task.await?.err());
    }
    Ok(failures)
}

/// Acknowledges messages up to the one with this payload. Earlier ones may be repeated.
async fn take(mut client: Client, filter: Option<String>, payload: &Bytes) -> anyhow::Result<()> {
    if let Some(filter) = filter {
        client.queue_subscribe(&[filter], QoS::AtLeastOnce)?;
        client.flush().await?;
    }
    loop {
        let Packet::Publish(publish) = client.receive().await? else {
            continue;
        };
        client.acknowledge(publish.packet_id).await?;
        if publish.publication.payload_slice() == payload {
            return client.disconnect().await;
        }
        ensure!(publish.dup, "a message has another payload than was published");
    }
}
