//! Wrong access rules are in force throughout the load. A device subscribes before that, and never
//! again: it relies on Session Present. Once the rules are corrected, it must get all its
//! messages in order, including those that were denied meanwhile.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::proto::{ChangeAccess, RulesChange};
use harness::{ConnectOptions, Message};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::{World, connect, connect_at_last};

/// The device reconnects after this time.
const VISIT: Duration = Duration::from_secs(2);
const ATTEMPTS_MAX: usize = 20;

pub(super) struct Mistake {
    world: Arc<World>,
    /// The device's client id and topic.
    name: String,
    visits: JoinSet<()>,
}

impl Mistake {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let name = format!("mistaken-{name}");
        let mut device = connect_at_last(world.any_node(), session(&name)).await?;
        ensure!(!device.subscribe(&name, 1).await?.is_error());
        device.disconnect().await?;
        let mut sender =
            connect_at_last(world.any_node(), ConnectOptions::v5(format!("{name} calling"))).await?;
        ensure!(
            !sender
                .publish(Message::new(&name, "early").qos(1))
                .await?
                .is_error()
        );
        sender.disconnect().await?;
        set_rules(
            world,
            Some(format!(
                "deny subscribe {name} client={name}\nallow all #\nallow subscribe $SYS/#\n"
            )),
        )
        .await?;
        let (mut visits, visiting) = (JoinSet::new(), (world.clone(), name.clone()));
        visits.spawn(async move {
            let (world, name) = visiting;
            loop {
                let _connection = connect(world.any_node(), session(&name)).await;
                sleep(VISIT).await;
            }
        });
        Ok(Self {
            world: world.clone(),
            name,
            visits,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        self.visits.shutdown().await;
        let (world, name) = (&self.world, &self.name);
        let mut sender =
            connect_at_last(world.any_node(), ConnectOptions::v5(format!("{name} calling"))).await?;
        let mut device = connect_at_last(world.any_node(), session(name)).await?;
        ensure!(
            device.connack().session_present,
            "wrong rules have ended a session"
        );
        sender.publish(Message::new(name, "denied").qos(1)).await?;
        // The mark shows that the connection has passed the denied message.
        let mark = format!("{name}/mark");
        ensure!(!device.subscribe(&mark, 1).await?.is_error());
        sender.publish(Message::new(&mark, "mark").qos(1)).await?;
        ensure!(
            device.receive().await?.publication.payload() == "mark",
            "a denied message arrived"
        );
        set_rules(world, None).await?;
        sender.publish(Message::new(name, "allowed").qos(1)).await?;
        for expected in ["early", "denied", "allowed"] {
            let received = device
                .receive()
                .await
                .context("wrong rules have cost a subscription")?;
            let payload = received.publication.payload();
            ensure!(
                payload == expected,
                "wrong rules have cost a message: {payload:?} came before {expected:?}"
            );
        }
        Ok(())
    }
}

fn session(name: &str) -> ConnectOptions {
    ConnectOptions::v5(name).persistent()
}

/// Replaces the cluster's rules. `None`: it has none.
async fn set_rules(world: &World, text: Option<String>) -> Result<()> {
    let change = ChangeAccess {
        request: world.elapsed_ms(),
        rules: Some(RulesChange { text, revision: None }),
        ..ChangeAccess::default()
    };
    for _ in 0..ATTEMPTS_MAX {
        let change = change.clone();
        let changed = world.command(world.any_node(), async |cluster| {
            cluster.ops().change_access(change).await
        });
        if matches!(changed.await, Ok(Ok(()))) {
            return Ok(());
        }
        sleep(VISIT).await;
    }
    anyhow::bail!("the rules could not be changed")
}
