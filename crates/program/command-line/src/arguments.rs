//! The commands and their flags.

use std::path::PathBuf;

use certs::CertsArguments;
use clap::{Args, Parser, Subcommand};
use ctl::CtlArguments;
use flotilla_server::{CheckConfigArguments, ConfigFlags};
use import::ImportArguments;

use crate::create_secret::CreateSecretArguments;

#[derive(Debug, Parser)]
#[command(
    name = "flotilla",
    version,
    about = "A clustered MQTT broker",
    arg_required_else_help = true
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a node. By default: MQTT on 127.0.0.1:1883, MQTT over WebSocket on 127.0.0.1:8083, data
    /// in ./flotilla-data.
    Start(ConfigFlags),
    /// Check the configuration, and print every value with its source. Takes the flags of `start`.
    CheckConfig(CheckConfigArguments),
    /// Create, list, renew and revoke TLS certificates for the server, nodes and clients.
    Certs(CertsArguments),
    /// Add, change or remove a user in a password file. The password is read from standard input.
    Passwd(PasswdArguments),
    /// Convert the configuration and the sessions of another broker, and list what could not be
    /// converted.
    Import(ImportArguments),
    /// Disaster recovery: form a new cluster from the data of the surviving nodes after a
    /// majority is lost for good. All nodes must be stopped.
    Recover(RecoverArguments),
    /// Inspect and control a running node or its cluster.
    Ctl(CtlArguments),
    /// Publish messages to an MQTT broker. Takes the options of mosquitto_pub.
    Pub(Box<flotilla_client::PubArguments>),
    /// Subscribe to topics and print their messages. Takes the options of mosquitto_sub.
    Sub(Box<flotilla_client::SubArguments>),
    /// Health check of the node on this machine, for container probes. Exit code 0: the node is
    /// ready; 3: it is not.
    Health(HealthArguments),
    /// Test a running cluster from outside: readiness, members, and message delivery between two
    /// connections. Exit code 3: a step failed.
    SmokeTest(SmokeTestArguments),
    /// Hook of the Helm chart: check a configuration against the running pods, and make the nodes
    /// of surplus pods leave the cluster.
    PrepareUpgrade(PrepareUpgradeArguments),
    /// Hook of the Helm chart: create the Kubernetes secret with the certificate of the nodes,
    /// unless it exists.
    CreateSecret(CreateSecretArguments),
    /// Load test: put an MQTT broker under load and measure it.
    Bench(flotilla_bench::Args),
    /// Print the shell completion script: `source <(flotilla completions bash)`.
    Completions {
        /// The shell.
        shell: Shell,
    },
    /// Print the manual page: `flotilla man | man -l -`.
    Man,
}

/// A shell with a completion script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Shell {
    /// GNU Bash.
    Bash,
    /// Z shell.
    Zsh,
    /// Fish.
    Fish,
}

#[derive(Debug, Args)]
pub(crate) struct HealthArguments {
    /// Address or URL of the node's admin listener. `0.0.0.0` and `[::]` stand for this machine.
    #[arg(
        long,
        value_name = "ADDR",
        env = "FLOTILLA_ADMIN",
        default_value = "127.0.0.1:9100"
    )]
    pub(crate) admin: String,
    #[command(flatten)]
    pub(crate) tls: ctl::TlsFlags,
    /// Liveness instead of readiness: check only that the process responds.
    #[arg(long)]
    pub(crate) live: bool,
    /// Startup check: succeed once the node has been ready for the first time.
    #[arg(long, conflicts_with = "live")]
    pub(crate) started: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SmokeTestArguments {
    /// Address or URL of a node's admin listener.
    #[arg(
        long,
        value_name = "ADDR",
        env = "FLOTILLA_ADMIN",
        default_value = "127.0.0.1:9100"
    )]
    pub(crate) admin: String,
    #[command(flatten)]
    pub(crate) tls: ctl::TlsFlags,
    /// File with an API token in its first line. Without it, the check of the members is skipped.
    #[arg(long, value_name = "FILE", env = "FLOTILLA_TOKEN_FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Address of a listener for MQTT over TCP. Without it, the check of message delivery is
    /// skipped.
    #[arg(long, value_name = "ADDR")]
    pub(crate) mqtt: Option<String>,
    /// Topic of the test messages.
    #[arg(long, value_name = "TOPIC", default_value = "flotilla-smoke-test")]
    pub(crate) topic: String,
    /// Directory with the files `username` and `password`. Without it, the client is anonymous, and
    /// the step also succeeds if authentication or access rules reject the client.
    #[arg(long, value_name = "DIR")]
    pub(crate) user_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct PrepareUpgradeArguments {
    /// Configuration file of the pods after the upgrade.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Name of the StatefulSet.
    #[arg(long, value_name = "NAME")]
    pub(crate) stateful_set: String,
    /// Full DNS name of its headless service.
    #[arg(long, value_name = "HOST")]
    pub(crate) service: String,
    /// Number of pods after the upgrade.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) pods: u32,
    /// Number of pods before the upgrade, running or not. A stopped cluster may not get fewer.
    #[arg(long, value_name = "COUNT", env = "PREVIOUS_REPLICA_COUNT")]
    pub(crate) previous_pods: Option<u32>,
    /// Listeners that admit anonymous clients before the upgrade, separated by commas. Default: all.
    #[arg(long, value_name = "NAMES", env = "PREVIOUS_OPEN_LISTENERS")]
    pub(crate) previous_open: Option<String>,
    /// Listeners that the upgrade closes only by default. None of them may have been open.
    #[arg(long, value_name = "NAMES", env = "LISTENERS_CLOSED_BY_DEFAULT")]
    #[arg(value_delimiter = ',')]
    pub(crate) closed_by_default: Vec<String>,
    /// Directory whose files may be missing, since they come with the upgrade (repeatable).
    #[arg(long, value_name = "DIR")]
    pub(crate) pending: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArguments {
    #[command(flatten)]
    pub(crate) flags: ConfigFlags,
    /// Confirm that no other node is running or can ever start again with its old data. Without
    /// this flag, the command only shows what it would do, and exits with code 3.
    #[arg(long)]
    pub(crate) others_are_gone: bool,
    /// Recover from these disks into an empty data directory, without changing them. Each is a data
    /// directory, a file with exports, or - for exports on standard input.
    #[arg(long, value_name = "DISK", num_args = 1..)]
    pub(crate) from: Vec<PathBuf>,
    /// Leave out the timers that are overdue. The lost nodes may have fired them already.
    #[arg(long)]
    pub(crate) drop_overdue_timers: bool,
    /// Write the data directory to standard output, for --from on another machine.
    #[arg(long, conflicts_with_all = ["from", "others_are_gone", "drop_overdue_timers"])]
    pub(crate) export: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PasswdArguments {
    /// The password file, named by `password_file` in [auth]. Created if it does not exist.
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// User name.
    #[arg(value_name = "USER")]
    pub(crate) user: String,
    /// Also store a verifier for SCRAM-SHA-256 authentication.
    #[arg(long, conflicts_with = "delete")]
    pub(crate) scram: bool,
    /// Remove the user.
    #[arg(long)]
    pub(crate) delete: bool,
}
