//! A list of everything in the configured TLS files that can expire or be refused.

use std::cmp::Reverse;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use config::Config;
use pem_file::{Defect, PemError, PemFile, Validity, date, names_host};
use rustls_pki_types::CertificateDer;

use crate::net::peer_net;

const DAY_S: i64 = 86_400;
/// Warnings begin this long before an expiry.
const WARNING_S: i64 = 21 * DAY_S;
/// Certificates that are valid for no longer than this are renewed by a program.
const SHORT_LIVED_S: i64 = 7 * DAY_S;
/// Name of the connections between nodes, where a listener's name is expected.
const PEERS: &str = "peers";

/// The purpose of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A link of the chain that this node presents.
    Certificate,
    /// A CA that this node trusts.
    Authority,
    /// A list of revoked client certificates.
    RevocationList,
}

impl Kind {
    /// The value of a metric's label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Authority => "authority",
            Self::RevocationList => "revocation_list",
        }
    }

    fn noun(self) -> &'static str {
        match self {
            Self::Certificate => "certificate",
            Self::Authority => "CA",
            Self::RevocationList => "revocation list",
        }
    }
}

/// The urgency of an entry. The numbers are the values of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// Nothing to do.
    Valid = 0,
    /// The certificate expires soon. An expired CA stays at this level: nodes still trust it.
    Expiring = 1,
    /// New connections fail.
    Unusable = 2,
}

/// A certificate or revocation list.
#[derive(Debug, Clone)]
pub struct Entry {
    /// Name of the listener, or `peers`, or `admin`.
    pub listener: String,
    /// The use of the file, such as `listener mqtts` or `cluster authority`.
    pub used_by: String,
    /// The purpose of the entry.
    pub kind: Kind,
    /// The file that contains it.
    pub file: PathBuf,
    /// The name and the validity period.
    pub validity: Validity,
    /// The defects of the whole file, which are kept in its first entry.
    defects: Vec<Defect>,
    /// The certificate that a listener presents, which is kept in the first entry of its chain.
    presented: Option<CertificateDer<'static>>,
}

/// The most urgent entry of a file, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The urgency, which is never `Valid`.
    pub status: Status,
    /// A short text that stays the same while the condition lasts.
    pub title: String,
    /// The file, the problem and the remedy.
    pub text: String,
}

/// All entries of the configured files.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The entries, in the order of the configuration and of each file.
    pub entries: Vec<Entry>,
}

impl Entry {
    /// The urgency at a time in seconds since 1970.
    pub fn status(&self, now_s: i64) -> Status {
        let Validity {
            not_before_s,
            not_after_s,
            ..
        } = self.validity;
        let lifetime_s = not_after_s.saturating_sub(not_before_s);
        // A fixed period would warn all the time about revocation lists and short-lived
        // certificates.
        let warning_s = if self.kind == Kind::RevocationList || lifetime_s <= SHORT_LIVED_S {
            WARNING_S.min(lifetime_s / 3)
        } else {
            WARNING_S
        };
        let is_expired = self.kind != Kind::Authority && now_s > not_after_s;
        if is_expired || self.is_early(now_s) || !self.defects.is_empty() {
            Status::Unusable
        } else if not_after_s.saturating_sub(now_s) < warning_s {
            Status::Expiring
        } else {
            Status::Valid
        }
    }

    fn is_early(&self, now_s: i64) -> bool {
        self.kind == Kind::Certificate && now_s < self.validity.not_before_s
    }

    /// The reasons for a refusal other than the expiry, each with its remedy.
    pub fn problem(&self, now_s: i64) -> Option<String> {
        let mut problems: Vec<String> = self.defects.iter().map(Defect::to_string).collect();
        if self.is_early(now_s) {
            let start = date(self.validity.not_before_s);
            problems.push(format!(
                "is not valid before {start}: check the clock of this node"
            ));
        }
        (!problems.is_empty()).then(|| problems.join(", and "))
    }

    /// The file, the problem and the remedy of an entry that is not `Valid`.
    pub(super) fn describe(&self, now_s: i64) -> String {
        let has_expired = now_s > self.validity.not_after_s;
        let remedy = match (self.kind, self.listener == PEERS) {
            (Kind::Certificate, true) => "renew it, or nodes cannot open connections to each other",
            (Kind::Certificate, false) => "renew it, or clients refuse to connect",
            (Kind::Authority, _) => "renew it, or remove it if it is no longer in use",
            (Kind::RevocationList, _) => {
                "issue a new one, or all clients of this CA are refused. Remove it if the CA is no longer in use"
            }
        };
        let verb = if has_expired { "expired" } else { "expires" };
        let expiry = format!("{verb} on {}: {remedy}", date(self.validity.not_after_s));
        let state = match self.problem(now_s) {
            Some(problem) if has_expired => format!("{problem}, and {expiry}"),
            Some(problem) => problem,
            None => expiry,
        };
        let file = self.file.display();
        let noun = self.kind.noun();
        format!(
            "{}: {file}: the {noun} {:?} {state}",
            self.used_by, self.validity.name
        )
    }

    fn notice(&self, now_s: i64) -> Notice {
        let state = match self.status(now_s) {
            _ if now_s > self.validity.not_after_s => "has expired",
            Status::Unusable => "is not usable",
            _ => "expires soon",
        };
        Notice {
            status: self.status(now_s),
            title: format!("{} for {} {state}", self.kind.noun(), self.listener),
            text: self.describe(now_s),
        }
    }
}

impl Inventory {
    /// Reads the files that a configuration uses. Blocks.
    pub fn read(config: &Config) -> Self {
        let mut inventory = Self::default();
        for listener in config
            .listeners
            .iter()
            .filter(|listener| listener.protocol.is_encrypted())
        {
            let name = listener.name.as_str();
            if let Some(file) = &listener.cert {
                inventory.add_server(name, format!("listener {name}"), file);
            }
            if let Some(file) = &listener.client_ca {
                inventory.add(name, format!("clients of {name}"), Kind::Authority, file);
            }
            if let Some(file) = &listener.client_crl {
                inventory.add(name, format!("revocations of {name}"), Kind::RevocationList, file);
            }
        }
        if let (Some(files), Some(address)) =
            (peer_net::tls_files(&config.cluster), config.cluster.advertised())
        {
            inventory.add(PEERS, "cluster authority".to_owned(), Kind::Authority, &files.ca);
            let own = inventory.add(PEERS, "cluster".to_owned(), Kind::Certificate, &files.certificate);
            let verify = || {
                let authorities = PemFile::read(&files.ca)?;
                PemFile::read(&files.certificate)?.peer_defects(&authorities, transport::host_of(&address))
            };
            own.defects = verify().unwrap_or_else(unreadable);
        }
        if let Some(file) = &config.admin.cert {
            inventory.add_server("admin", "admin listener".to_owned(), file);
        }
        inventory
    }

    fn add_server(&mut self, listener: &str, used_by: String, file: &Path) {
        let own = self.add(listener, used_by, Kind::Certificate, file);
        let verify = || {
            let chain = PemFile::read(file)?;
            Ok((chain.server_defects()?, chain.certificates()?.into_iter().next()))
        };
        (own.defects, own.presented) = verify().unwrap_or_else(|error| (unreadable(error), None));
    }

    /// Adds the entries of a file, and returns the first. An unreadable file is one entry.
    fn add(&mut self, listener: &str, used_by: String, kind: Kind, file: &Path) -> &mut Entry {
        let validities = PemFile::read(file).and_then(|content| match kind {
            Kind::Certificate => content.certificate_validities(),
            Kind::Authority => content.authority_validities(),
            Kind::RevocationList => content.revocation_list_validities(),
        });
        let entry = |validity, defects| Entry {
            listener: listener.to_owned(),
            used_by: used_by.clone(),
            kind,
            file: file.to_owned(),
            validity,
            defects,
            presented: None,
        };
        let first = self.entries.len();
        match validities {
            Ok(validities) => self
                .entries
                .extend(validities.into_iter().map(|one| entry(one, Vec::new()))),
            Err(error) => {
                let unknown = Validity {
                    name: String::new(),
                    not_before_s: 0,
                    not_after_s: i64::MAX,
                };
                self.entries.push(entry(unknown, unreadable(error)));
            }
        }
        &mut self.entries[first]
    }

    /// One notice for each use of a file that needs attention, the most urgent first.
    pub fn notices(&self, now_s: i64) -> Vec<Notice> {
        let urgency = |entry: &&Entry| (Reverse(entry.status(now_s)), entry.validity.not_after_s);
        let files = self.entries.chunk_by(|one, next| one.used_by == next.used_by);
        let mut worst: Vec<&Entry> = files
            .filter_map(|entries| entries.iter().min_by_key(urgency))
            .collect();
        worst.retain(|entry| entry.status(now_s) != Status::Valid);
        worst.sort_by_key(urgency);
        worst.into_iter().map(|entry| entry.notice(now_s)).collect()
    }

    /// This node's own certificates with a kind of problem that the same chain did not have before.
    /// Authorities and revocation lists never count: refusing their reload would keep revoked
    /// certificates trusted.
    pub(super) fn worse_than(&self, before: &Self, now_s: i64) -> Vec<&Entry> {
        let is_worse = |entry: &&Entry| {
            let chain = || before.entries.iter().filter(|old| old.used_by == entry.used_by);
            let is_known = |defect: &Defect| {
                let mut known = chain().flat_map(|old| &old.defects);
                known.any(|old| discriminant(old) == discriminant(defect))
            };
            let is_expired = |link: &Entry| now_s > link.validity.not_after_s;
            !entry.defects.iter().all(is_known)
                || (is_expired(entry) && !chain().any(is_expired))
                || (entry.is_early(now_s) && !chain().any(|old| old.is_early(now_s)))
        };
        let own = self
            .entries
            .iter()
            .filter(|entry| entry.kind == Kind::Certificate);
        own.filter(is_worse).collect()
    }

    /// Listeners whose certificate no longer covers hosts that it named before, with these hosts.
    pub(super) fn lost_hosts(&self, before: &Self) -> Vec<(&Entry, Vec<String>)> {
        let lost = |entry: &Entry| {
            let new = entry.presented.as_ref()?;
            let old = before.entries.iter().find(|old| old.used_by == entry.used_by)?;
            let named = pem_file::CertificateFields::parse(new)?.hosts;
            let mut hosts = pem_file::CertificateFields::parse(old.presented.as_ref()?)?.hosts;
            hosts.retain(|host| !named.contains(host) && !names_host(new, host));
            (!hosts.is_empty()).then_some(hosts)
        };
        self.entries
            .iter()
            .filter_map(|entry| Some((entry, lost(entry)?)))
            .collect()
    }
}

fn unreadable(error: PemError) -> Vec<Defect> {
    vec![Defect::Invalid(error.reason)]
}
