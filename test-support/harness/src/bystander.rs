//! The bystander: a well-behaved client that publishes to itself all the time and records how long
//! it waits.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::{Client, ConnectOptions, Message};

const PAUSE: Duration = Duration::from_millis(10);

/// A bystander that runs in a task of its own, until this value is dropped.
pub struct Bystander {
    seen: Arc<Mutex<Seen>>,
    task: JoinHandle<Result<()>>,
}

#[derive(Default)]
struct Seen {
    rounds: u64,
    longest: Duration,
}

impl Bystander {
    /// Connects, and subscribes to `CLIENT_ID/own`. In each round, the bystander's own message and
    /// its PUBACK must arrive `within` this time.
    pub async fn connect(address: SocketAddr, options: ConnectOptions, within: Duration) -> Result<Self> {
        let topic = format!("{}/own", options.connect.client_id);
        let mut client = Client::connect(address, options).await?;
        client.subscribe(&topic, 1).await?;
        let seen = Arc::default();
        let task = tokio::spawn(publish_to_itself(client, topic, within, Arc::clone(&seen)));
        Ok(Self { seen, task })
    }

    /// Number of rounds, and the longest one.
    pub fn seen(&self) -> (u64, Duration) {
        let seen = lock(&self.seen);
        (seen.rounds, seen.longest)
    }

    /// Waits for the end of the current round. Returns the longest round since the last call.
    pub async fn take_longest(&mut self) -> Result<Duration> {
        self.rounds_more(1).await?;
        Ok(std::mem::take(&mut lock(&self.seen).longest))
    }

    /// Waits for more rounds; an error if a round took too long, now or earlier.
    pub async fn rounds_more(&mut self, rounds: u64) -> Result<()> {
        let wanted = self.seen().0 + rounds;
        while self.seen().0 < wanted {
            if self.task.is_finished() {
                let ended = (&mut self.task).await.context("the bystander's task")?;
                ended.context("the bystander was not served")?;
                bail!("the bystander has ended");
            }
            // Each round has its own timeout.
            sleep(PAUSE).await;
        }
        Ok(())
    }
}

impl Drop for Bystander {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn publish_to_itself(
    mut client: Client,
    topic: String,
    within: Duration,
    seen: Arc<Mutex<Seen>>,
) -> Result<()> {
    for round in 1_u64.. {
        let started = Instant::now();
        let text = round.to_string();
        let one = async {
            client.publish(Message::new(&topic, &text).qos(1)).await?;
            client.receive().await
        };
        let late = || format!("round {round} took longer than {within:?}");
        let publish = timeout(within, one).await.with_context(late)??;
        ensure!(publish.publication.payload() == text.as_bytes(), "{publish:?}");
        note(&seen, round, started.elapsed());
        sleep(PAUSE).await;
    }
    Ok(())
}

fn note(seen: &Mutex<Seen>, round: u64, took: Duration) {
    let mut seen = lock(seen);
    seen.rounds = round;
    seen.longest = seen.longest.max(took);
}

fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(PoisonError::into_inner)
}
