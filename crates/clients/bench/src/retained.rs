//! Retained messages: how fast they are stored, and how fast new subscribers receive all of them.

use std::time::Instant;

use anyhow::Context as _;
use bytes::Bytes;
use bytestring::ByteString;
use mqtt_codec::{Publication, QoS};
use mqtt_topic::TopicName;

use crate::client::Client;
use crate::context::Context;
use crate::fleet::{Fleet, PublishOptions, connect_all};
use crate::load::wait_until;
use crate::offline::fill;
use crate::plan::{Plan, SubscriberPlan};
use crate::report::{Phase, Report};

/// Stores, reads and removes the retained messages.
pub(crate) async fn run(context: &Context) -> anyhow::Result<Report> {
    let plan = plan(context);
    let options = PublishOptions {
        retain: true,
        numbered_topics: true,
        limit: Some(context.args.messages),
        ..PublishOptions::default()
    };
    let before = context.sample()?;

    let mut fleet = Fleet::new(context, &plan, options);
    let storing = Instant::now();
    let mut stored = fill(&mut fleet, "stored").await?;
    if context.args.qos() == QoS::AtMostOnce {
        await_last_stored(context, &plan).await?;
    }
    stored.broker = context.broker_use(before.broker, stored.count)?;

    let reading = Instant::now();
    let mut clients = connect_all(context, 's', false, vec![Vec::new(); plan.subscribers.len()]).await?;
    for (client, subscriber) in clients.iter_mut().zip(&plan.subscribers) {
        client.queue_subscribe(&subscriber.filters, context.args.qos())?;
    }
    fleet.drive_subscribers(clients);
    wait_until(context, || fleet.has_all()).await;
    let read = Phase::new("read", context.stats.delivered(), reading.elapsed());
    let after = context.sample()?;

    let mut report = Report::new(&context.args);
    report.connections = plan.subscribers.len() + plan.topics.len();
    report.set_throughput(storing.elapsed(), fleet.published(), context.stats.delivered());
    report.delivered_in_all = context.stats.delivered();
    report.set_resource_use(before, after, read.count);
    report.phases = vec![stored, read];
    fleet.stop(&mut report).await?;
    // There is no defined order among retained messages of different topics.
    report.out_of_order = None;
    remove_all(context, &plan).await?;
    Ok(report)
}

fn plan(context: &Context) -> Plan {
    let root = context.root();
    let topics = (0..context.args.pairs)
        .map(|index| format!("{root}/{index}"))
        .collect();
    let subscriber = SubscriberPlan {
        filters: vec![format!("{root}/#")],
        sources: 0..context.args.pairs,
    };
    Plan::broadcast(topics, subscriber, context.args.subscribers)
}

/// Waits for the last message of each publisher, since QoS 0 has no acknowledgement of storage.
async fn await_last_stored(context: &Context, plan: &Plan) -> anyhow::Result<()> {
    let last = context.args.messages.saturating_sub(1);
    let filters: Vec<_> = plan
        .topics
        .iter()
        .map(|topic| format!("{topic}/{last}"))
        .collect();
    let mut client = Client::connect(&context.target(0), &context.identity('r', 0, false)).await?;
    client.queue_subscribe(&filters, QoS::AtMostOnce)?;
    client.flush().await?;
    let mut missing = filters.len();
    while missing > 0 {
        let packet = tokio::time::timeout(context.args.loss_timeout(), client.receive()).await;
        let packet = packet.context("timeout while waiting for the last retained messages to be stored")?;
        if let mqtt_codec::Packet::Publish(_) = packet? {
            missing -= 1;
        }
    }
    client.disconnect().await
}

/// Removes the retained messages by publishing empty ones. [MQTT-3.3.1-6]
async fn remove_all(context: &Context, plan: &Plan) -> anyhow::Result<()> {
    let mut client = Client::connect(&context.target(0), &context.identity('r', 0, false)).await?;
    for topic in &plan.topics {
        for number in 0..context.args.messages {
            let topic = TopicName::parse(ByteString::from(format!("{topic}/{number}")))
                .expect("the same topic was published to");
            client.queue_publish(
                &Publication::new(topic, Bytes::new()),
                QoS::AtMostOnce,
                true,
                None,
            );
        }
        client.flush().await?;
    }
    client.disconnect().await
}
