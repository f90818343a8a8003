//! The commands and flags of `flotilla certs`, and the checks of names and hosts.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use config::TimeSpan;
use rustls_pki_types::DnsName;

use terminal::Output;

/// Longest common name. (RFC 5280 appendix A.1)
const NAME_BYTES_MAX: usize = 64;
const DAYS_MAX: i64 = 36_500;

/// The command line of `flotilla certs`.
#[derive(Debug, Args)]
pub struct CertsArguments {
    /// Directory of the certificates and keys.
    #[arg(long, value_name = "DIR", default_value = "certs", global = true)]
    pub(super) dir: PathBuf,
    #[command(subcommand)]
    pub(super) command: CertsCommand,
}

#[derive(Debug, Subcommand)]
pub(super) enum CertsCommand {
    /// Create an authority and certificates for the server, nodes and clients. Run it again to add
    /// more: existing authorities and keys are kept.
    #[command(visible_alias = "add")]
    Create(CreateArguments),
    /// List the certificates with their expiry. Exit code 3: one has expired or cannot be read.
    List {
        /// Output format.
        #[arg(long, value_name = "FORMAT", default_value = "table")]
        output: Output,
    },
    /// Extend the validity of certificates. Running nodes load the new files by themselves.
    Renew(RenewArguments),
    /// Put all certificates of a client on the revocation list, and remove its files.
    Revoke {
        /// Names of the clients.
        #[arg(value_name = "CLIENT", required = true)]
        clients: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(super) struct CreateArguments {
    /// Host names or IP addresses that clients connect to. The server certificate also names
    /// localhost, this machine and the hosts of the nodes.
    #[arg(long = "host", value_name = "HOST", num_args = 1.., value_delimiter = ',', value_parser = host)]
    pub(super) hosts: Vec<String>,
    /// Nodes of a cluster: the name as in `start --node`, and the hosts at which other nodes reach
    /// it. Default host: the name.
    #[arg(long = "node", value_name = "NAME[=HOST,...]", num_args = 1.., value_parser = node)]
    pub(super) nodes: Vec<NodeHosts>,
    /// Clients. The name becomes the client's user name.
    #[arg(long = "client", value_name = "NAME", num_args = 1.., value_delimiter = ',', value_parser = name)]
    pub(super) clients: Vec<String>,
    /// File with further clients: one name per line, or CSV or JSON as for `ctl users import`.
    #[arg(long, value_name = "FILE")]
    pub(super) clients_from: Option<PathBuf>,
    /// Validity of new certificates. New authorities are valid for 20 years, or this long if that
    /// is more.
    #[arg(long, default_value_t = 365, value_parser = value_parser!(i64).range(1..=DAYS_MAX))]
    pub(super) days: i64,
}

#[derive(Debug, Args)]
pub(super) struct RenewArguments {
    /// Certificates as `certs list` names them. Default: all but the authorities `ca` and
    /// `nodes-ca`.
    #[arg(value_name = "NAME")]
    pub(super) names: Vec<String>,
    /// Renew only certificates that expire within this time, such as `30d`.
    #[arg(long, value_name = "DURATION")]
    pub(super) within: Option<TimeSpan>,
    /// Validity from now on. Default: as many days as each certificate had before.
    #[arg(long, value_parser = value_parser!(i64).range(1..=DAYS_MAX))]
    pub(super) days: Option<i64>,
    /// Replace the private keys, too. Not possible for authorities.
    #[arg(long)]
    pub(super) new_keys: bool,
}

/// A value of `--node`.
#[derive(Debug, Clone)]
pub(super) struct NodeHosts {
    pub(super) name: String,
    pub(super) hosts: Vec<String>,
}

fn node(text: &str) -> Result<NodeHosts, String> {
    let (node, hosts) = text.split_once('=').unwrap_or((text, text));
    if node.contains(',') || hosts.contains('=') {
        return Err("separate nodes by spaces: --node node-1 node-2".to_owned());
    }
    Ok(NodeHosts {
        name: name(node)?,
        hosts: hosts.split(',').map(host).collect::<Result<_, _>>()?,
    })
}

/// Checks the name of a node or client, which becomes a file name and a common name.
pub(super) fn name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= NAME_BYTES_MAX
        && text.starts_with(char::is_alphanumeric)
        && text.chars().all(|c| c.is_alphanumeric() || "-_.:@".contains(c));
    is_valid.then(|| text.to_owned()).ok_or_else(|| {
        format!(
            "{text:?} is not a valid name: start with a letter or digit, and use at most \
             {NAME_BYTES_MAX} bytes of letters, digits and - _ . : @"
        )
    })
}

/// Checks a host, and returns it in the form in which it is read back from a certificate.
pub(super) fn host(text: &str) -> Result<String, String> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return if address.is_unspecified() {
            Err(format!(
                "nobody can connect to {address}: use the machine's name or address"
            ))
        } else {
            Ok(address.to_string())
        };
    }
    match DnsName::try_from(text.strip_prefix("*.").unwrap_or(text)) {
        Ok(_) => Ok(text.trim_end_matches('.').to_ascii_lowercase()),
        Err(_) => Err(format!(
            "{text:?} is not a host: write an IP address or an ASCII name without scheme and port, such \
             as mqtt.example"
        )),
    }
}
