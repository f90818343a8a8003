//! A gateway subscribes to many filters of a few forms, and leaves. The cluster finds patterns that
//! cover nearly all filters of the other features, whose routes move while they run. At the end, a
//! message for the gateway must still find its session from every node. One pattern is made by a
//! passing client, and is removed again in a long run.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message, subscription_options};

use crate::{World, connect_at_last, wait_until};

/// `N` stands for a text that differs between the filters.
const FORMS: [&str; 5] = ["N", "N/#", "N/N", "N/N/#", "N/N/N"];
/// The form of the passing client. The gateway has one such filter.
const PASSING_FORM: &str = "passing/N/with/four levels";
/// Enough filters for a pattern.
const FILTERS: usize = 64;
const FOUND_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Patterns {
    world: Arc<World>,
    gateway: String,
}

impl Patterns {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (world, gateway) = (world.clone(), format!("gateway {name}"));
        let mut client = connect_at_last(world.any_node(), ConnectOptions::v5(&gateway).persistent()).await?;
        for form in FORMS {
            subscribe_to_many(&mut client, &form.replace('N', &format!("{gateway} N"))).await?;
        }
        client.subscribe(&PASSING_FORM.replace('N', &gateway), 1).await?;
        client.disconnect().await?;
        let options = ConnectOptions::v5(format!("{gateway} passing")).session_expiry(5);
        let mut passing = connect_at_last(world.any_node(), options).await?;
        subscribe_to_many(&mut passing, PASSING_FORM).await?;
        passing.disconnect().await?;
        Ok(Self { world, gateway })
    }

    pub(super) async fn judge(self) -> Result<()> {
        let (world, gateway) = (&self.world, &self.gateway);
        let nodes = world.installed();
        let has_copies = |node: &usize| world.setup(*node).replication_factor > 1;
        if nodes.len() > 1 && nodes.iter().all(has_copies) {
            patterns_are_found(world, FORMS.len()).await?;
        }
        let mut sent = Vec::new();
        for node in nodes {
            let mut publisher =
                connect_at_last(node, ConnectOptions::v5(format!("{gateway} calling"))).await?;
            let topics = (0..8).map(|number| format!("{gateway} {}", 8 * node + number - 8));
            for topic in topics.chain([PASSING_FORM.replace('N', gateway)]) {
                let reason = publisher.publish(Message::new(&topic, "hello").qos(1)).await?;
                ensure!(
                    reason as u8 == 0,
                    "node {node} has no keyed route for {topic}: {reason:?}"
                );
                sent.push(topic);
            }
        }
        let mut client = connect_at_last(world.any_node(), ConnectOptions::v5(gateway).persistent()).await?;
        for topic in sent {
            let message = client
                .receive()
                .await
                .with_context(|| format!("{topic} is lost"))?;
            ensure!(message.publication.topic().as_str() == topic, "{topic} is lost");
        }
        Ok(())
    }
}

/// Subscribes with QoS 1 to enough filters for a pattern, each with its number in place of `N`.
pub async fn subscribe_to_many(client: &mut Client, form: &str) -> Result<()> {
    let filters: Vec<String> = (0..FILTERS)
        .map(|number| form.replace('N', &number.to_string()))
        .collect();
    let filters: Vec<_> = filters
        .iter()
        .map(|filter| (filter.as_str(), subscription_options(1)))
        .collect();
    let codes = client.subscribe_many(&filters, None).await?.reason_codes;
    ensure!(
        codes.iter().all(|code| *code as u8 == 1),
        "not granted: {codes:?}"
    );
    Ok(())
}

/// Waits until all nodes have at least this many patterns.
pub async fn patterns_are_found(world: &World, count: usize) -> Result<()> {
    let has_them = |node| {
        world
            .cluster(node)
            .is_some_and(|cluster| cluster.routes().patterns().all().len() >= count)
    };
    wait_until("the patterns are found", FOUND_TIMEOUT, || {
        world.installed().into_iter().all(has_them)
    })
    .await
}
