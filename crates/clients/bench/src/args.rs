//! Command line options of the load generator, and their validation.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use mqtt_codec::{ProtocolVersion, QoS};

use crate::payload;

/// Most topics of all publishers that use several. The generator keeps each in memory.
const TOPICS_MAX: usize = 10_000_000;

/// Command line of `flotilla bench`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Scenario to run.
    #[arg(value_enum, default_value_t = Scenario::Pairs)]
    pub scenario: Scenario,
    /// Broker address HOST:PORT. Successive connections use several addresses, separated by commas,
    /// in turn.
    #[arg(short, long, value_delimiter = ',', default_value = "127.0.0.1:1883")]
    pub address: Vec<String>,
    /// Number of publishers with one subscriber each (pairs, wildcards, offline), or of publishers
    /// of retained messages.
    #[arg(long, default_value_t = 10)]
    pub pairs: usize,
    /// Number of subscribers that each publisher addresses in turn (pairs, offline).
    #[arg(long, default_value_t = 1)]
    pub devices: usize,
    /// Number of topics of each subscriber, which its publisher uses in turn. Each has a filter of
    /// its own (pairs, offline).
    #[arg(long, default_value_t = 1)]
    pub topics: usize,
    /// Let one more client subscribe to this many new filters per second, and unsubscribe again
    /// (pairs, fan-in, fan-out, wildcards, workers).
    #[arg(long)]
    pub churn: Option<f64>,
    /// Number of publishers (fan-in, workers, backlog).
    #[arg(long, default_value_t = 100)]
    pub publishers: usize,
    /// Number of subscribers (fan-out, retained, rollout).
    #[arg(long, default_value_t = 100)]
    pub subscribers: usize,
    /// Number of members of the shared subscription (workers, backlog).
    #[arg(long, default_value_t = 4)]
    pub workers: usize,
    /// Give each worker an ordinary subscription to a part of the publishers, for comparison
    /// (workers, backlog).
    #[arg(long)]
    pub unshared: bool,
    /// Run only one phase, for example to restart the broker in between (backlog). Both phases need
    /// the same options; requires --run.
    #[arg(long, value_enum, requires = "run")]
    pub phase: Option<BacklogPhase>,
    /// Number of idle connections (idle), or of concurrent clients (connect-cycle, takeover,
    /// subscribe).
    #[arg(long)]
    pub connections: Option<usize>,
    /// QoS of messages and subscriptions: 0, 1 or 2.
    #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Payload size in bytes, including 16 bytes for the sequence number and the time of sending.
    #[arg(long, default_value_t = 100)]
    pub payload: usize,
    /// Total messages per second of all publishers, or cycles per second of all clients. Default:
    /// as fast as --window or the broker allows.
    #[arg(long)]
    pub rate: Option<f64>,
    /// Messages that a publisher may have in flight. A message is in flight until all its
    /// subscribers have received it.
    #[arg(short, long, default_value_t = 100)]
    pub window: usize,
    /// Duration of the measurement in seconds.
    #[arg(short, long, default_value_t = 10.0)]
    pub seconds: f64,
    /// Duration of the warm-up before the measurement in seconds, under the same load.
    #[arg(long, default_value_t = 2.0)]
    pub warm_up: f64,
    /// Use persistent sessions for subscribers (clean session 0, or a session expiry interval).
    /// The workers of a backlog always have them; there it applies to the bystanders.
    #[arg(long)]
    pub persistent: bool,
    /// Messages per publisher (offline, retained, backlog).
    #[arg(long, default_value_t = 1000)]
    pub messages: u64,
    /// Additional subscriptions per connection that match no published message (wildcards, idle).
    #[arg(long, default_value_t = 0)]
    pub filters: usize,
    /// MQTT version.
    #[arg(short, long, value_enum, default_value_t = Protocol::V3_1_1)]
    pub protocol: Protocol,
    /// Connect with TLS; requires --ca or --insecure-tls.
    #[arg(long)]
    pub tls: bool,
    /// PEM file with the CA certificates that the broker is verified against; implies --tls.
    #[arg(long)]
    pub ca: Option<PathBuf>,
    /// Accept any broker certificate; implies --tls.
    #[arg(long, conflicts_with = "ca")]
    pub insecure_tls: bool,
    /// User name.
    #[arg(long)]
    pub username: Option<String>,
    /// Password.
    #[arg(long, requires = "username")]
    pub password: Option<String>,
    /// Prefix of the client identifiers, and first level of the topics.
    #[arg(long, default_value = "bench")]
    pub prefix: String,
    /// Name of the run in client identifiers, and second level of the topics. Default: random.
    #[arg(long)]
    pub run: Option<String>,
    /// Keep alive in seconds; 0 for none.
    #[arg(long, default_value_t = 60)]
    pub keep_alive: u16,
    /// Local addresses to connect from in turn, if one address does not have enough ports.
    #[arg(long, value_delimiter = ',')]
    pub bind: Vec<std::net::IpAddr>,
    /// Number of threads for the connections.
    #[arg(long, default_value_t = 1)]
    pub threads: usize,
    /// Seconds without progress after which messages in flight count as lost.
    #[arg(long, default_value_t = 5.0)]
    pub loss_timeout: f64,
    /// Process IDs of the broker on this machine, separated by commas. Their total CPU time and
    /// resident memory are measured as well.
    #[arg(long, value_delimiter = ',')]
    pub pid: Vec<u32>,
    /// Print the result as JSON.
    #[arg(long)]
    pub json: bool,
    /// Print no progress lines.
    #[arg(long)]
    pub quiet: bool,
}

/// Load scenario.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Publishers with one subscriber each, on separate topics.
    Pairs,
    /// Many publishers and one subscriber.
    FanIn,
    /// One publisher and many subscribers.
    FanOut,
    /// Like pairs, but the subscribers use `+` and `#` and have further filters that do not match.
    Wildcards,
    /// Connections without messages.
    Idle,
    /// Clients that repeatedly connect, subscribe, publish with QoS 1, and disconnect.
    ConnectCycle,
    /// Clients that repeatedly connect to the next address while their previous connection is still
    /// open.
    Takeover,
    /// Clients that repeatedly subscribe to a new filter.
    Subscribe,
    /// A persistent subscriber that moves to the next address whenever its connection ends, and a
    /// publisher at the last address.
    Failover,
    /// Messages that are queued for disconnected subscribers, and delivered when these reconnect.
    Offline,
    /// Retained messages that are stored, and then read by new subscribers.
    Retained,
    /// One message for many persistent subscribers: while they are connected, while they are away,
    /// and as a retained message.
    Rollout,
    /// Many publishers and a few connected workers behind a shared subscription.
    Workers,
    /// Messages that wait for the absent workers of a shared subscription, and are read when these
    /// return. Two other clients measure their longest pause.
    Backlog,
}

/// Phase of the backlog scenario.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum BacklogPhase {
    /// The workers subscribe and leave, and the publishers write. The backlog stays in the broker.
    Write,
    /// The workers return and read the backlog.
    Read,
}

impl Scenario {
    /// Whether the same clients publish and receive for the whole run.
    pub(crate) fn is_steady(self) -> bool {
        matches!(
            self,
            Self::Pairs | Self::FanIn | Self::FanOut | Self::Wildcards | Self::Workers
        )
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = clap::ValueEnum::to_possible_value(self).ok_or(fmt::Error)?;
        f.write_str(value.get_name())
    }
}

/// MQTT version, named by its usual number.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// MQTT 3.1.
    #[value(name = "3.1", alias = "3")]
    V3_1,
    /// MQTT 3.1.1.
    #[value(name = "3.1.1", alias = "4")]
    V3_1_1,
    /// MQTT 5.0.
    #[value(name = "5", alias = "5.0")]
    V5,
}

impl Protocol {
    pub(crate) fn version(self) -> ProtocolVersion {
        match self {
            Self::V3_1 => ProtocolVersion::V3_1,
            Self::V3_1_1 => ProtocolVersion::V3_1_1,
            Self::V5 => ProtocolVersion::V5,
        }
    }
}

impl Args {
    /// Checks the options before any connection is opened.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(!self.address.is_empty(), "--address must not be empty");
        ensure!(
            self.payload >= payload::HEAD_LENGTH,
            "--payload must be at least {}, for the sequence number and the time of sending",
            payload::HEAD_LENGTH
        );
        ensure!(
            (1..=65_535).contains(&self.window),
            "--window must be between 1 and 65535"
        );
        ensure!(
            self.rate.into_iter().chain(self.churn).all(|rate| rate > 0.0),
            "--rate and --churn must be more than 0"
        );
        ensure!(
            self.seconds > 0.0 && self.warm_up >= 0.0 && self.loss_timeout > 0.0,
            "durations must be positive"
        );
        ensure!(
            self.pairs
                .min(self.publishers)
                .min(self.subscribers)
                .min(self.workers)
                .min(self.threads)
                .min(self.devices)
                .min(self.topics)
                > 0,
            "counts must be at least 1"
        );
        ensure!(self.subscribers < 65_535, "--subscribers must be below 65535");
        ensure!(self.connections != Some(0), "--connections must be at least 1");
        self.check_scenario()?;
        ensure!(
            self.run
                .as_ref()
                .is_none_or(|run| !run.is_empty() && !run.contains(['+', '#', '/', '\0'])),
            "--run must be one level of a topic name"
        );
        ensure!(
            !self.prefix.is_empty() && !self.prefix.contains(['+', '#', '\0']),
            "--prefix must be a valid topic name"
        );
        let uses_tls = self.uses_tls();
        ensure!(
            !uses_tls || self.ca.is_some() || self.insecure_tls,
            "--tls needs --ca FILE or --insecure-tls"
        );
        Ok(())
    }

    fn check_scenario(&self) -> anyhow::Result<()> {
        let scenario = self.scenario;
        ensure!(
            !(matches!(scenario, Scenario::Offline | Scenario::Backlog) && self.qos == 0),
            "the {scenario} scenario needs --qos 1 or 2: QoS 0 messages are not queued"
        );
        ensure!(
            scenario != Scenario::Rollout || self.qos == 1,
            "the rollout scenario needs --qos 1"
        );
        ensure!(
            scenario == Scenario::Backlog || self.phase.is_none(),
            "--phase applies only to the backlog scenario"
        );
        ensure!(
            !self.unshared || matches!(scenario, Scenario::Workers | Scenario::Backlog),
            "--unshared applies only to the workers and backlog scenarios"
        );
        let topics = self.devices.saturating_mul(self.topics);
        ensure!(
            topics == 1 || matches!(scenario, Scenario::Pairs | Scenario::Offline),
            "--devices and --topics apply only to the pairs and offline scenarios"
        );
        ensure!(
            topics == 1 || self.pairs.saturating_mul(topics) <= TOPICS_MAX,
            "--pairs × --devices × --topics must be at most {TOPICS_MAX}"
        );
        ensure!(
            self.churn.is_none() || scenario.is_steady(),
            "--churn does not apply to the {scenario} scenario"
        );
        Ok(())
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.tls || self.ca.is_some() || self.insecure_tls
    }

    pub(crate) fn qos(&self) -> QoS {
        QoS::try_from(self.qos).unwrap_or(QoS::ExactlyOnce)
    }

    pub(crate) fn loss_timeout(&self) -> Duration {
        Duration::from_secs_f64(self.loss_timeout)
    }
}
