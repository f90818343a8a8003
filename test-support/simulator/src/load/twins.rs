//! Connections with the same client id, through random nodes. Once a connection has its CONNACK,
//! the one before gets no answer any more.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Error, Result, anyhow};
use harness::{Client, ConnectOptions};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::{World, connect};

const PAUSE: Duration = Duration::from_millis(500);
/// Time in which an open connection answers a ping.
const ANSWERED_TIMEOUT: Duration = Duration::from_millis(50);

/// The task ends at the first violation.
pub(super) struct Twins(JoinSet<Error>);

impl Twins {
    pub(super) fn start(world: &Arc<World>, name: u64) -> Self {
        let mut task = JoinSet::new();
        task.spawn(take_over(world.clone(), format!("twin {name}")));
        Self(task)
    }

    pub(super) fn judge(mut self) -> Result<()> {
        self.0.try_join_next().map_or(Ok(()), |broken| Err(broken?))
    }
}

async fn take_over(world: Arc<World>, client_id: String) -> Error {
    let mut previous: Option<(usize, Client)> = None;
    let mut round = 0;
    loop {
        sleep(PAUSE).await;
        round += 1;
        let node = world.any_node();
        let options = ConnectOptions::v5(&client_id).persistent_if(round % 4 < 2);
        let Ok((latest, _)) = connect(node, options).await else {
            continue;
        };
        if let Some((before, mut client)) = previous.replace((node, latest))
            && let Ok(Ok(())) = timeout(ANSWERED_TIMEOUT, client.ping()).await
        {
            let now_ms = world.elapsed_ms();
            return anyhow!("at {now_ms} ms, node {before} serves a client that node {node} has taken over");
        }
    }
}
