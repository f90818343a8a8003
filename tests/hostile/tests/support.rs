//! Shared parts of the tests with hostile clients: a broker under attack and a well-behaved client
//! beside it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Broker, BrokerOptions, Bystander, ConnectOptions, number_from_env, wait_for};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// Longest time from a PUBLISH to the client's own copy and the PUBACK, on a busy machine.
const SERVED_TIMEOUT: Duration = Duration::from_secs(5);
/// Environment variable with another limit in milliseconds. `cargo xtask hostile` sets it for a
/// machine that runs nothing else.
const SERVED_WITHIN_MS: &str = "FLOTILLA_SERVED_WITHIN_MS";
/// Time in which the broker must close an offending connection, in addition to configured timeouts.
pub(crate) const CLOSED_TIMEOUT: Duration = Duration::from_secs(10);
/// Most memory that an attack may leave allocated.
const LEFT_MAX: u64 = 64 << 20;
/// Time in which freed memory must leave the process.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Rounds in which the bystander must be served before and after an attack.
const ROUNDS: u64 = 10;

/// A running broker, and a bystander that publishes to itself all the time.
pub(crate) struct Scene {
    /// Broker under attack.
    pub(crate) broker: Broker,
    bystander: Bystander,
    resident_before: u64,
}

impl Scene {
    /// Starts a broker with this configuration, and the bystander.
    ///
    /// # Errors
    /// The broker does not start.
    pub(crate) async fn begin(config: &str) -> Result<Scene> {
        Scene::begin_with(BrokerOptions {
            config: Some(config.to_owned()),
            ..BrokerOptions::default()
        })
        .await
    }

    /// Like `begin`, with any options.
    ///
    /// # Errors
    /// The broker does not start.
    pub(crate) async fn begin_with(options: BrokerOptions) -> Result<Scene> {
        let broker = tokio::task::block_in_place(|| Broker::start(options))?;
        let bystander = connect_bystander(&broker).await?;
        let mut scene = Scene {
            resident_before: 0,
            broker,
            bystander,
        };
        scene.serve_on().await?;
        scene.resident_before = scene.resident()?;
        Ok(scene)
    }

    /// Restarts the broker on its data. The bystander reconnects first.
    ///
    /// # Errors
    /// The broker does not start.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        tokio::task::block_in_place(|| self.broker.restart())?;
        self.bystander = connect_bystander(&self.broker).await?;
        self.serve_on().await?;
        self.resident_before = self.resident()?;
        Ok(())
    }

    /// Waits until the bystander has been served for some more rounds.
    ///
    /// # Errors
    /// A round took too long, now or earlier.
    pub(crate) async fn serve_on(&mut self) -> Result<()> {
        self.bystander.rounds_more(ROUNDS).await
    }

    /// Describes how often the bystander was served since the last start, and its longest wait.
    pub(crate) fn seen(&self) -> String {
        let (rounds, worst) = self.bystander.seen();
        format!("the bystander was served {rounds} times; its longest wait was {worst:?}")
    }

    /// Checks that the attack did no harm. Call it when the attack's connections are closed.
    ///
    /// # Errors
    /// The broker has ended, the bystander was not served in time, or memory is still allocated.
    pub(crate) async fn ends_well(self) -> Result<()> {
        self.ends_well_leaving(0).await
    }

    /// Like `ends_well`, for a large attack that may leave `left` bytes allocated.
    ///
    /// # Errors
    /// As for `ends_well`.
    pub(crate) async fn ends_well_leaving(mut self, left: u64) -> Result<()> {
        self.serve_on().await?;
        ensure!(self.broker.is_running(), "the broker has ended");
        let allowed = self.resident_before + LEFT_MAX.max(left);
        let mut resident = 0;
        let settled = async || {
            resident = self.resident().unwrap_or(u64::MAX);
            resident <= allowed
        };
        let settled = wait_for(settled, SETTLE_TIMEOUT).await;
        let (before, after) = (self.resident_before >> 20, resident >> 20);
        settled.with_context(|| format!("resident memory rose from {before} to {after} MiB"))?;
        let (rounds, worst) = self.bystander.seen();
        println!(
            "the bystander was served {rounds} times; its longest wait was {worst:?}; resident memory: {before} MiB before, {after} MiB after"
        );
        Ok(())
    }

    /// Value of a metric by name and labels. A name alone gives the sum over all labels, and a
    /// missing metric 0.
    ///
    /// # Errors
    /// The admin listener does not answer.
    pub(crate) fn metric(&self, name: &str) -> Result<f64> {
        let metrics = tokio::task::block_in_place(|| self.broker.admin_get("/metrics"))?;
        let values = metrics.lines().filter_map(|line| {
            let labels = line.strip_prefix(name)?;
            let (labels, value) = labels.split_at_checked(labels.find(' ')?)?;
            (labels.is_empty() || labels.starts_with('{')).then_some(value.trim())
        });
        values.map(|value| Ok(value.parse::<f64>()?)).sum()
    }

    /// Waits until a metric has reached this value. A client can see that it was closed before the
    /// broker counts it.
    ///
    /// # Errors
    /// The metric stays below the value.
    pub(crate) async fn reaches(&self, name: &str, wanted: usize) -> Result<()> {
        let mut value = 0.0;
        let reached = async || {
            value = self.metric(name).unwrap_or(0.0);
            value >= wanted as f64
        };
        let reached = wait_for(reached, CLOSED_TIMEOUT).await;
        reached.with_context(|| format!("{name} is {value} and should reach {wanted}"))
    }

    /// Resident memory of the broker in bytes.
    ///
    /// # Errors
    /// The broker is not running.
    pub(crate) fn resident(&self) -> Result<u64> {
        harness::resident(self.broker.pid())
    }

    /// Highest resident memory since the broker started, as the kernel reports it.
    ///
    /// # Errors
    /// The broker is not running.
    pub(crate) fn resident_peak(&self) -> Result<u64> {
        harness::resident_peak(self.broker.pid())
    }
}

async fn connect_bystander(broker: &Broker) -> Result<Bystander> {
    let options = ConnectOptions::v5("bystander").keep_alive(10);
    Bystander::connect(broker.mqtt_addr(), options, served_within()?).await
}

/// Longest time that a well-behaved client may wait.
///
/// # Errors
/// The environment variable is not a number.
pub(crate) fn served_within() -> Result<Duration> {
    let given = number_from_env(SERVED_WITHIN_MS)?;
    Ok(given.map_or(SERVED_TIMEOUT, Duration::from_millis))
}

/// Opens many connections and sends the same bytes on each.
///
/// # Errors
/// A connection cannot be opened.
pub(crate) async fn crowd(address: SocketAddr, count: usize, first: &[u8]) -> Result<Vec<TcpStream>> {
    let mut streams = Vec::with_capacity(count);
    for _ in 0..count {
        let mut stream = TcpStream::connect(address).await?;
        // The broker may close the connection at once.
        stream.write_all(first).await.ok();
        streams.push(stream);
    }
    Ok(streams)
}

/// Reads until the broker has closed all these connections.
///
/// # Errors
/// A connection is still open after this time.
pub(crate) async fn all_closed<S: AsyncRead + Unpin>(streams: &mut [S], within: Duration) -> Result<()> {
    let deadline = Instant::now() + within;
    let mut buffer = vec![0; 64 * 1024];
    for (number, stream) in streams.iter_mut().enumerate() {
        loop {
            match timeout_at(deadline, stream.read(&mut buffer)).await {
                Ok(Ok(0) | Err(_)) => break,
                Ok(Ok(_)) => {}
                Err(_) => bail!("connection {number} was still open after {within:?}"),
            }
        }
    }
    Ok(())
}
