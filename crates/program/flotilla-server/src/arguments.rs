//! The flags of `start` and `check-config`. Values are kept as typed; the `config` module validates
//! them together with the other sources.

use std::path::PathBuf;

use clap::Args;
use clap::builder::FalseyValueParser;

#[derive(Debug, Args)]
#[expect(missing_docs, reason = "a comment here would replace the command's help")]
pub struct CheckConfigArguments {
    #[command(flatten)]
    pub(crate) flags: ConfigFlags,
    /// Print the reference of all configuration keys in Markdown instead.
    #[arg(long)]
    pub(crate) reference: bool,
}

/// Flags take precedence over environment variables (FLOTILLA__SECTION__KEY), those over the file,
/// and the file over the defaults.
#[derive(Debug, Clone, Default, Args)]
pub struct ConfigFlags {
    /// Configuration file (TOML). Default: ./flotilla.toml, or else /etc/flotilla/flotilla.toml, if
    /// it exists.
    #[arg(long, value_name = "FILE", env = "FLOTILLA_CONFIG")]
    pub config: Option<PathBuf>,
    /// Do not search for a configuration file. One named by --config or FLOTILLA_CONFIG is still
    /// read.
    #[arg(long, env = "FLOTILLA_NO_CONFIG", value_parser = FalseyValueParser::new())]
    pub no_config: bool,
    /// Display name of the node.
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Directory for the node's data.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Listen for MQTT over TCP (repeatable).
    #[arg(long, value_name = "ADDR")]
    pub mqtt: Vec<String>,
    /// Listen for MQTT over TLS (repeatable).
    #[arg(long, value_name = "ADDR")]
    pub mqtts: Vec<String>,
    /// Listen for MQTT over WebSocket (repeatable).
    #[arg(long, value_name = "ADDR")]
    pub ws: Vec<String>,
    /// Listen for MQTT over WebSocket with TLS (repeatable).
    #[arg(long, value_name = "ADDR")]
    pub wss: Vec<String>,
    /// Certificate chain (PEM) for --mqtts, --wss, and TLS listeners without a certificate of their
    /// own.
    #[arg(long, value_name = "FILE")]
    pub cert: Option<String>,
    /// Private key (PEM) of the certificate.
    #[arg(long, value_name = "FILE")]
    pub key: Option<String>,
    /// Directory of `flotilla certs`, for TLS listeners and connections between nodes that have no
    /// certificate of their own. Its clients may log in with their certificates.
    #[arg(long, value_name = "DIR")]
    pub certs: Option<PathBuf>,
    /// HTTP address of health checks, metrics, API and dashboard. Default: 127.0.0.1:9100, or the
    /// next free port.
    #[arg(long, value_name = "ADDR")]
    pub admin: Option<String>,
    /// Listen for connections from other nodes, usually on port 7883.
    #[arg(long, value_name = "ADDR")]
    pub peer: Option<String>,
    /// Address at which other nodes reach this one.
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// Nodes to form a cluster with, or members of the cluster to join, separated by commas.
    #[arg(long, value_name = "ADDR,ADDR,...")]
    pub seeds: Option<String>,
    /// A new cluster admits no client, and runs no integration or timer, until `flotilla ctl restore`
    /// has filled it. A node with data ignores this flag.
    #[arg(long)]
    pub await_restore: bool,
    /// For tests: allow anonymous clients and unencrypted connections from other machines, also
    /// between nodes.
    #[arg(long)]
    pub insecure: bool,
    /// Directories whose files may be missing. Only `prepare-upgrade` has any.
    #[arg(skip)]
    pub pending: Vec<String>,
}
