//! Messages that wait for absent sessions from the start of a load to its end. Their bodies move to
//! segments and travel in snapshots meanwhile.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use harness::{ConnectOptions, Message};
use promises::{number_of, payload_of};

use crate::{World, connect_at_last};

const SESSIONS: usize = 8;
const MESSAGES: u64 = 5;

pub(super) struct Backlog {
    world: Arc<World>,
    name: u64,
}

impl Backlog {
    pub(super) async fn fill(world: &Arc<World>, name: u64) -> Result<Self> {
        let (world, topic) = (world.clone(), format!("backlog/{name}"));
        for session in 0..SESSIONS {
            let mut client = connect_at_last(world.any_node(), options(name, session)).await?;
            client.subscribe(&topic, 1).await?;
            client.disconnect().await?;
        }
        let mut publisher = connect_at_last(world.any_node(), ConnectOptions::v5(&topic)).await?;
        for number in 0..MESSAGES {
            let reason = publisher
                .publish(Message::new(&topic, payload_of(number)).qos(1))
                .await?;
            ensure!((reason as u8) < 0x80, "{reason:?}");
        }
        Ok(Self { world, name })
    }

    pub(super) async fn judge(self) -> Result<()> {
        for session in 0..SESSIONS {
            let node = self.world.any_node();
            let mut client = connect_at_last(node, options(self.name, session)).await?;
            for number in 0..MESSAGES {
                let lacks =
                    || format!("the backlog of session {session} lacks message {number} on node {node}");
                let message = client.receive().await.with_context(lacks)?;
                ensure!(number_of(&message.publication.payload()) == Some(number), lacks());
            }
        }
        Ok(())
    }
}

fn options(name: u64, session: usize) -> ConnectOptions {
    ConnectOptions::v5(format!("absent {name} {session}")).persistent()
}
