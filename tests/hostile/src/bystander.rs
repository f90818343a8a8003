//! The bystander: a well-behaved client that publishes to itself all the time and records how long
//! it waits.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Client, ConnectOptions, Message, number_from_env};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

/// Longest time from a PUBLISH to the client's own copy and the PUBACK, on a busy machine.
const SERVED_TIMEOUT: Duration = Duration::from_secs(5);
/// Environment variable with another limit in milliseconds. `cargo xtask hostile` sets it for a
/// machine that runs nothing else.
const SERVED_WITHIN_MS: &str = "FLOTILLA_SERVED_WITHIN_MS";
const TOPIC: &str = "bystander/own";
const PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct Bystander {
    seen: Arc<Mutex<(u64, Duration)>>,
    task: JoinHandle<Result<()>>,
}

impl Bystander {
    pub(crate) async fn connect(address: SocketAddr) -> Result<Self> {
        let mut client = Client::connect(address, ConnectOptions::v5("bystander").keep_alive(10)).await?;
        client.subscribe(TOPIC, 1).await?;
        let seen = Arc::default();
        let task = tokio::spawn(yield_turn(client, Arc::clone(&seen)));
        Ok(Self { seen, task })
    }

    /// Number of rounds, and the longest one.
    pub(crate) fn seen(&self) -> (u64, Duration) {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn rounds_more(&mut self, rounds: u64) -> Result<()> {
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

/// Longest time that a well-behaved client may wait.
///
/// # Errors
/// The environment variable is not a number.
pub fn served_within() -> Result<Duration> {
    let given = number_from_env(SERVED_WITHIN_MS)?;
    Ok(given.map_or(SERVED_TIMEOUT, Duration::from_millis))
}

async fn yield_turn(mut client: Client, seen: Arc<Mutex<(u64, Duration)>>) -> Result<()> {
    let within = served_within()?;
    for round in 1_u64.. {
        let started = Instant::now();
        let text = round.to_string();
        let one = async {
            client.publish(Message::new(TOPIC, &text).qos(1)).await?;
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

fn note(seen: &Mutex<(u64, Duration)>, round: u64, took: Duration) {
    let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
    *seen = (round, seen.1.max(took));
}
