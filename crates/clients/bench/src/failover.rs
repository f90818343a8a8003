//! Failover: a subscriber with a persistent session connects to the next address whenever its
//! connection ends, while a publisher uses the last address. Measures the time from the end of a
//! connection to the next message. The nodes have to be stopped by somebody else, such as a script.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use bytestring::ByteString;
use flotilla_client::net::{Target, puback};
use mqtt_codec::{Packet, Publication, QoS};
use mqtt_topic::TopicName;

use crate::client::{Client, Identity};
use crate::context::Context;
use crate::oracle::{Arrival, Tracker};
use crate::payload::Head;
use crate::report::{Latency, Report};
use crate::stats::new_histogram;

/// Default number of messages per second.
const RATE: f64 = 50.0;
/// Time limit for connecting, after which the next address is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(10);

/// Messages received by the subscriber.
#[derive(Default)]
struct ReceivedLog {
    arrivals: Tracker,
    /// Times from the end of a connection to the next new message.
    gaps: Vec<Duration>,
}

pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let count = context.args.address.len();
    let topic = TopicName::parse(ByteString::from(format!("{}/0", context.root())))?;
    let seen = Arc::new(Mutex::new(ReceivedLog::default()));
    let targets: Vec<Target> = (0..count).map(|number| context.target(number)).collect();

    let identity = context.identity('s', 0, true);
    let mut first = Client::connect(&targets[0], &identity).await?;
    first
        .subscribe(&[topic.as_str().to_owned()], QoS::AtLeastOnce)
        .await?;
    let subscriber = tokio::spawn(follow(first, targets.clone(), identity, seen.clone()));

    let length = Duration::from_secs_f64(context.args.warm_up + context.args.seconds);
    let interval = Duration::from_secs_f64(1.0 / context.args.rate.unwrap_or(RATE));
    let mut publisher = Client::connect(&targets[count - 1], &context.identity('p', 0, false)).await?;
    let began = Instant::now();
    let mut published = 0;
    while began.elapsed() < length {
        let sent = publish(context, &mut publisher, &topic, published).await;
        sent.context("the publisher at the last address failed")?;
        published += 1;
        tokio::time::sleep(interval).await;
    }
    let elapsed = began.elapsed();
    let waited = Instant::now();
    while lock(&seen).arrivals.lost(published) > 0 && waited.elapsed() < context.args.loss_timeout() {
        tokio::time::sleep(PAUSE).await;
    }
    ensure!(!subscriber.is_finished(), "the subscriber stopped unexpectedly");
    subscriber.abort();
    // The task was aborted, so its result is always an error.
    drop(subscriber.await);
    publisher.disconnect().await?;
    for target in targets.iter().rev() {
        if let Ok(client) = Client::connect(target, &context.identity('s', 0, false)).await {
            client.disconnect().await?;
            break;
        }
    }

    let seen = lock(&seen);
    let mut report = Report::new(&context.args);
    report.connections = 2;
    report.persistent = true;
    report.lost = seen.arrivals.lost(published);
    report.delivered_in_all = published - report.lost;
    report.set_throughput(elapsed, published, report.delivered_in_all);
    let mut gaps = new_histogram();
    for gap in &seen.gaps {
        gaps.record(gap.as_nanos() as u64)?;
    }
    report.latency_us = (!seen.gaps.is_empty()).then(|| Latency::from_histogram(&gaps));
    Ok(report)
}

fn lock(seen: &Mutex<ReceivedLog>) -> MutexGuard<'_, ReceivedLog> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Publishes a message and waits for its acknowledgement.
async fn publish(
    context: &Context,
    publisher: &mut Client,
    topic: &TopicName,
    number: u64,
) -> anyhow::Result<()> {
    let head = Head {
        source: 0,
        sequence: number,
        sent_ns: context.stats.now_ns(),
    };
    let mut payload = head.to_bytes().to_vec();
    payload.resize(context.args.payload, b'.');
    let publication = Publication::new(topic.clone(), Bytes::from(payload));
    publisher.publish(&publication, false).await?;
    publisher.await_puback(context.args.loss_timeout()).await
}

/// Receives and acknowledges messages until it is aborted, and connects to the next address
/// whenever the connection ends.
async fn follow(mut client: Client, targets: Vec<Target>, identity: Identity, seen: Arc<Mutex<ReceivedLog>>) {
    let mut ended: Option<Instant> = None;
    for target in targets.iter().cycle().skip(1) {
        // Try the next address whatever the error is.
        let _ = receive(&mut client, &seen, &mut ended).await;
        ended.get_or_insert_with(Instant::now);
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, Client::connect(target, &identity));
        if let Ok(Ok(connected)) = connecting.await {
            client = connected;
        } else {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

async fn receive(
    client: &mut Client,
    seen: &Mutex<ReceivedLog>,
    ended: &mut Option<Instant>,
) -> anyhow::Result<()> {
    loop {
        let Packet::Publish(publish) = client.receive().await? else {
            continue;
        };
        if let Some(head) = Head::read(&publish.publication.payload()) {
            let mut seen = lock(seen);
            if seen.arrivals.arrived(head.sequence) == Arrival::New {
                seen.gaps.extend(ended.take().map(|ended| ended.elapsed()));
            }
        }
        if let Some(packet_id) = publish.packet_id {
            client.send(&puback(packet_id)).await?;
        }
    }
}
