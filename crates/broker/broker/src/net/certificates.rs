//! The certificates, authorities and revocation lists that a node uses: their expiry, and whether
//! the other side of a connection accepts them.
//!
//! A start accepts every problem, because the clock may be wrong, and the other listeners may still
//! work. A reload must not add a problem to one of the node's own certificates.

mod inventory;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arc_swap::ArcSwap;
use cluster::proto::CertificateNotice;
use config::Config;
use pem_file::PemError;
use tracing::{info, warn};
use transport::{TcpNet, TlsFiles, TlsSettings};

use super::peer_net;
pub use inventory::{Entry, Inventory, Kind, Notice, Status};

/// Maximum number of notices that a node reports to the others.
const NOTICES_MAX: usize = 8;

/// The TLS files of a running node, as last loaded.
pub struct Certificates {
    /// The configuration at the start. A reload changes the content of the files, not their names.
    config: Config,
    peers: TcpNet,
    in_use: ArcSwap<Inventory>,
}

/// Files that were read and verified, and are not in use yet.
pub struct VerifiedFiles {
    inventory: Inventory,
    peers: Option<TlsSettings>,
}

/// The reason why changed files cannot be used.
#[derive(Debug)]
pub struct RenewalError {
    /// Each problem with its file and its remedy.
    pub problems: String,
    /// Time at which a certificate becomes valid, in seconds since 1970.
    pub retry_at_s: Option<i64>,
}

impl From<PemError> for RenewalError {
    fn from(error: PemError) -> Self {
        Self {
            problems: error.to_string(),
            retry_at_s: None,
        }
    }
}

impl Certificates {
    /// Reads the files for the first time. Blocks.
    pub(crate) fn open(config: &Config) -> Result<Self, PemError> {
        let peers = read_peers(peer_net::tls_files(&config.cluster))?;
        Ok(Self {
            config: config.clone(),
            peers: peers.map_or_else(TcpNet::plain, TcpNet::tls),
            in_use: ArcSwap::from_pointee(Inventory::read(config)),
        })
    }

    /// The network for connections between nodes. It always uses the files that were applied last.
    pub(crate) fn peers(&self) -> TcpNet {
        self.peers.clone()
    }

    /// The files as last loaded.
    pub fn in_use(&self) -> Arc<Inventory> {
        self.in_use.load_full()
    }

    /// The most urgent notices, for the alarms of all nodes.
    pub(crate) fn notices(&self) -> Vec<CertificateNotice> {
        let notices = self.in_use().notices(now_s()).into_iter().take(NOTICES_MAX);
        let encode = |notice: Notice| CertificateNotice {
            is_unusable: notice.status == Status::Unusable,
            title: notice.title,
            text: notice.text,
        };
        notices.map(encode).collect()
    }

    /// Reads the files again, without applying them; `apply` does that. Blocks.
    ///
    /// # Errors
    /// A certificate has a problem that the one in use does not have.
    pub fn read_again(&self, now_s: i64) -> Result<VerifiedFiles, RenewalError> {
        let peers = read_peers(peer_net::tls_files(&self.config.cluster))?;
        let inventory = Inventory::read(&self.config);
        let worse = inventory.worse_than(&self.in_use(), now_s);
        if worse.is_empty() {
            return Ok(VerifiedFiles { inventory, peers });
        }
        let problems: Vec<String> = worse.iter().map(|entry| entry.describe(now_s)).collect();
        let starts = worse.iter().map(|entry| entry.validity.not_before_s);
        Err(RenewalError {
            problems: problems.join("; "),
            retry_at_s: starts.filter(|start_s| *start_s > now_s).max(),
        })
    }

    /// Uses the files of `read_again`. Closes connections to nodes that are no longer trusted.
    pub fn apply(&self, VerifiedFiles { inventory, peers }: VerifiedFiles) {
        for (entry, hosts) in inventory.lost_hosts(&self.in_use()) {
            warn!(listener = entry.listener, file = %entry.file.display(), ?hosts,
                "the new certificate lacks hosts of the previous one: clients that connect to them refuse it");
        }
        self.in_use.store(Arc::new(inventory));
        if let Some(connections_closed) = peers.and_then(|settings| self.peers.replace(settings)) {
            info!(target: "audit", event = "certificates", connections_closed, "peer certificates reloaded");
        }
    }
}

fn read_peers(files: Option<TlsFiles>) -> Result<Option<TlsSettings>, PemError> {
    files.as_ref().map(TlsSettings::read).transpose()
}

/// The time by which TLS verifies certificates, in seconds since 1970: the system's clock.
pub fn now_s() -> i64 {
    rustls_pki_types::UnixTime::now().as_secs().cast_signed()
}
