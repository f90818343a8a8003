//! `[cluster]`: addresses, discovery and failure detection of the nodes.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::section::Problem;
use super::{Config, TimeSpan};

/// Default port for connections between nodes.
pub const PEER_PORT: u16 = 7883;

/// Prefix of a seed that stands for all addresses of a host name.
const LOOKED_UP: &str = "dns:";
/// Minimum time between the end of a node's lease and its declaration as down; allows for clocks
/// that run at different speeds.
pub const DOWN_MARGIN: Duration = Duration::from_secs(1);

section! {
    /// Other nodes. A node without `listen` is a cluster of one. A node with `listen` and without
    /// seeds founds a cluster that others can join.
    pub struct Cluster {
        /// Address for connections from other nodes, such as `0.0.0.0:7883`. Not set: no other
        /// nodes.
        #[marks(PerNode)]
        listen: Option<SocketAddr> = None;
        /// Address (`host:port`) at which other nodes reach this one. A host name is resolved for
        /// each connection. Default: `listen`, unless that is a wildcard address.
        #[marks(PerNode)]
        advertise: Option<String> = None;
        /// Nodes to form a cluster with, or to join: `host:port` for one node, `dns:host:port` for
        /// all addresses of a name, such as a headless service. All nodes of a new cluster need the
        /// same list.
        #[marks(PerNode)]
        seeds: Vec<String> = Vec::new();
        /// Number of nodes that form a new cluster. 0: the number of seeds. Required with a `dns:`
        /// seed. It has no effect once the cluster exists, and can then be changed without a
        /// restart.
        #[marks(PerNode)]
        expect: u16 = 0, 0 => 1000;
        /// A new cluster waits for a restore: it admits no client, and runs no integration or timer.
        /// An empty node joins no open cluster. A node with data ignores this key.
        #[marks(PerNode)]
        await_restore: bool = false;
        /// Certificates between nodes: `[cluster.tls]`.
        tls: ClusterTls = ClusterTls::default();
        /// Allows plain text between nodes beyond loopback: everybody who reaches the address can
        /// read and change all data.
        insecure: bool = false;
        /// Replicas of each shard; fewer while the cluster has fewer nodes. A majority of them has
        /// to be available.
        #[marks(MustAgree)]
        replication_factor: u16 = 3, 1 => 9;
        /// Maximum number of voters in the Raft group for the cluster's membership; an odd number.
        /// Further nodes are learners.
        #[marks(MustAgree)]
        meta_voters_max: u16 = 5, 1 => 9;
        /// Time without contact with a majority after which a node stops serving. Its client
        /// connections pause, and are closed if it is cut off or declared down.
        #[marks(MustAgree)]
        lease_timeout: TimeSpan = TimeSpan::from_secs(3), TimeSpan::from_secs(1) => TimeSpan::from_secs(60);
        /// Time without contact after which a node is declared down: others can take over its
        /// sessions, and the cluster no longer waits for it. At least one second more than
        /// `lease_timeout`.
        #[marks(MustAgree)]
        down_after: TimeSpan = TimeSpan::from_secs(5), TimeSpan::from_secs(2) => TimeSpan::from_secs(600);
        /// Time after which the replicas of a node that is down are created on other nodes.
        #[marks(MustAgree)]
        replace_after: TimeSpan = TimeSpan::from_secs(600), TimeSpan::from_secs(10) => TimeSpan::from_days(30);
        /// Failure domain of the node, such as `eu-west-1a`. Replicas of a shard are placed in
        /// different zones where possible.
        #[marks(PerNode)]
        zone: String = String::new();
        /// Machine that the node shares with others. Replicas and votes prefer different machines,
        /// after different zones. Empty: a machine of its own.
        #[marks(PerNode)]
        machine: String = String::new();
        /// Server Reference in the DISCONNECT with 0x9C (use another server) that clients get from
        /// a drained node. Empty: none.
        #[marks(PerNode)]
        server_reference: String = String::new();
        /// Addresses to connect to in place of advertised ones, such as `{ "10.0.0.2:7883" =
        /// "127.0.0.1:4002" }`: for nodes behind address translation, and for tests.
        #[marks(PerNode)]
        peer_overrides: BTreeMap<String, String> = BTreeMap::new();
        /// Keys, sections and blocks that may differ between nodes without an alarm, such as
        /// `["limits.connections_max", "listeners.internal"]`. An entry on one node counts for all.
        #[marks(Reloadable, PerNode)]
        may_differ: Vec<String> = Vec::new();
    }
}

section! {
    /// Mutual TLS between nodes; `docs/guides/certificates.md` explains the files. Without this section,
    /// connections between nodes are not encrypted.
    pub struct ClusterTls {
        /// CA certificates in PEM that the certificates of other nodes are verified against.
        #[marks(PublicFile)]
        ca: Option<PathBuf> = None;
        /// Certificate chain of this node in PEM, for the host in `advertise`, valid for server and
        /// client authentication.
        #[marks(PerNode)]
        certificate: Option<PathBuf> = None;
        /// Private key of the certificate in PEM.
        #[marks(PerNode)]
        key: Option<PathBuf> = None;
    }
}

impl Cluster {
    /// The address announced to other nodes; `None` if the node accepts no connections from others.
    pub fn advertised(&self) -> Option<String> {
        let listen = self.listen?;
        Some(self.advertise.clone().unwrap_or_else(|| listen.to_string()))
    }

    /// Number of nodes that form a new cluster.
    pub fn expected_nodes(&self) -> usize {
        match self.expect {
            0 => self.seeds.len().max(1),
            expect => usize::from(expect),
        }
    }

    /// The address to connect to for a node that advertises `advertised`.
    pub fn dialled<'a>(&'a self, advertised: &'a str) -> &'a str {
        self.peer_overrides
            .get(advertised)
            .map_or(advertised, String::as_str)
    }

    /// Warnings about connections between nodes, logged at each start.
    pub fn risks(&self) -> Vec<&'static str> {
        match self.listen {
            Some(listen) if !listen.ip().is_loopback() && !self.tls.is_complete() => {
                vec![
                    "connections between nodes are not encrypted, and anybody who reaches this address can \
                     join the cluster",
                ]
            }
            _ => Vec::new(),
        }
    }

    /// Checks everything beyond the bounds of single keys.
    pub(super) fn check(&self, problems: &mut Vec<Problem>) {
        self.tls.check(problems);
        self.check_addresses(problems);
        self.check_seeds(problems);
        self.check_times(problems);
        for path in self.may_differ.iter().filter(|path| !names_settings(path)) {
            let message =
                format!("`{path}` is no key or section: write it as `flotilla ctl config compare` does");
            problems.push(Problem::new("cluster.may_differ", message));
        }
        if self.meta_voters_max.is_multiple_of(2) {
            let message = format!("{} is even: set an odd number", self.meta_voters_max);
            problems.push(Problem::new("cluster.meta_voters_max", message));
        }
        if self.server_reference.contains(char::is_control) {
            let message = "contains a control character, which MQTT does not allow";
            problems.push(Problem::new("cluster.server_reference", message));
        }
    }

    fn check_addresses(&self, problems: &mut Vec<Problem>) {
        if let Some(advertise) = &self.advertise {
            check_host_port("cluster.advertise", advertise, problems);
        }
        for address in self.peer_overrides.iter().flat_map(|(from, to)| [from, to]) {
            check_host_port("cluster.peer_overrides", address, problems);
        }
        let Some(listen) = self.listen else {
            if !self.seeds.is_empty() {
                let message = format!(
                    "seeds are set, but other nodes cannot connect to this node: add `listen = \
                     \"127.0.0.1:{PEER_PORT}\"` to [cluster] (flag --peer)"
                );
                problems.push(Problem::new("cluster.listen", message));
            }
            return;
        };
        if listen.ip().is_unspecified() && self.advertise.is_none() {
            let message = format!(
                "other nodes cannot connect to {listen}: add `advertise = \"this-host:{}\"` to [cluster] \
                 (flag --advertise)",
                listen.port()
            );
            problems.push(Problem::new("cluster.advertise", message));
        }
        if !listen.ip().is_loopback() && !self.tls.is_complete() && !self.insecure {
            let message = format!(
                "connections between nodes on {listen} are not encrypted, so that others on the network can \
                 read and forge them: fill in [cluster.tls], listen on 127.0.0.1, or add `insecure = true` \
                 to [cluster] (flag --insecure)"
            );
            problems.push(Problem::new("cluster.listen", message));
        }
    }

    fn check_seeds(&self, problems: &mut Vec<Problem>) {
        let mut seen = HashSet::new();
        for (index, seed) in self.seeds.iter().enumerate() {
            let path = format!("cluster.seeds[{index}]");
            check_host_port(&path, seed.strip_prefix(LOOKED_UP).unwrap_or(seed), problems);
            if !seen.insert(seed) {
                problems.push(Problem::new(path, format!("duplicate seed `{seed}`")));
            }
        }
        let single = self.seeds.iter().filter(|seed| !seed.starts_with(LOOKED_UP));
        let single = single.count();
        if self.expect == 0 && single < self.seeds.len() {
            let message = "is required with a `dns:` seed: set the number of nodes that form the cluster, \
                           such as `expect = 3`, in [cluster]";
            problems.push(Problem::new("cluster.expect", message));
        }
        if self.expect > 0 && usize::from(self.expect) < single {
            let message = format!("{} is less than the {single} seeds", self.expect);
            problems.push(Problem::new("cluster.expect", message));
        }
    }

    fn check_times(&self, problems: &mut Vec<Problem>) {
        if self.down_after.get() < self.lease_timeout.get() + DOWN_MARGIN {
            let message = format!(
                "{} is less than lease_timeout ({}) plus one second: a node could be declared down while it \
                 still serves clients",
                self.down_after, self.lease_timeout
            );
            problems.push(Problem::new("cluster.down_after", message));
        }
        if self.replace_after <= self.down_after {
            let message = format!(
                "{} is not longer than down_after ({})",
                self.replace_after, self.down_after
            );
            problems.push(Problem::new("cluster.replace_after", message));
        }
    }
}

impl ClusterTls {
    /// Whether connections between nodes are encrypted.
    pub fn is_complete(&self) -> bool {
        self.files().iter().all(|(_, file)| file.is_some())
    }

    /// Each file with its key.
    pub fn files(&self) -> [(&'static str, Option<&PathBuf>); 3] {
        [
            ("ca", self.ca.as_ref()),
            ("certificate", self.certificate.as_ref()),
            ("key", self.key.as_ref()),
        ]
    }

    /// Checks that either all three files are set or none.
    fn check(&self, problems: &mut Vec<Problem>) {
        if self.files().iter().all(|(_, file)| file.is_none()) {
            return;
        }
        for (key, _) in self.files().iter().filter(|(_, file)| file.is_none()) {
            let message = format!(
                "is missing: set all of `ca`, `certificate` and `key`, or none; add `{key} = \"{key}.pem\"` \
                 to [cluster.tls]"
            );
            problems.push(Problem::new(format!("cluster.tls.{key}"), message));
        }
    }
}

/// Whether a path names a section or a key. Other nodes may have blocks that this one lacks.
fn names_settings(path: &str) -> bool {
    Config::reference().iter().any(|section| {
        let rest = path
            .strip_prefix(section.name)
            .and_then(|rest| rest.strip_prefix('.'));
        let has_blocks = matches!(section.name, "listeners" | "streams" | "integrations");
        let is_inside = |rest: &str| has_blocks || section.keys.iter().any(|key| key.name == rest);
        path == section.name || rest.is_some_and(is_inside)
    })
}

/// Accepts `host:port`, `1.2.3.4:port` and `[::1]:port`. Host names are not resolved here, but for
/// each connection.
fn check_host_port(path: &str, value: &str, problems: &mut Vec<Problem>) {
    let valid = match value.parse::<SocketAddr>() {
        Ok(address) => address.port() != 0 && !address.ip().is_unspecified(),
        Err(_) => value.rsplit_once(':').is_some_and(|(host, port)| {
            let host_valid = host
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
            !host.is_empty() && host_valid && port.parse::<u16>().is_ok_and(|port| port != 0)
        }),
    };
    if !valid {
        let message =
            format!("`{value}` is not a valid address: write host:port, such as `node-1:{PEER_PORT}`");
        problems.push(Problem::new(path, message));
    }
}

#[cfg(test)]
mod tests {
    use super::super::section::Section;
    use super::*;

    fn problems_of(change: impl FnOnce(&mut Cluster)) -> Vec<String> {
        let mut cluster = Cluster {
            listen: Some(SocketAddr::from(([127, 0, 0, 1], PEER_PORT))),
            ..Cluster::default()
        };
        change(&mut cluster);
        let mut problems = Vec::new();
        cluster.check_bounds("cluster", &mut problems);
        cluster.check(&mut problems);
        problems.iter().map(Problem::to_string).collect()
    }

    fn wildcard() -> Option<SocketAddr> {
        Some(SocketAddr::from(([0, 0, 0, 0], PEER_PORT)))
    }

    #[test]
    fn addresses_need_host_and_port() {
        for (value, valid) in [
            ("node-1.flotilla:7883", true),
            ("10.0.0.1:7883", true),
            ("[::1]:7883", true),
            ("host", false),
            (":7883", false),
            ("host:0", false),
            ("10.0.0.1:0", false),
            ("0.0.0.0:7883", false),
            ("host:99999", false),
            ("http://host:1", false),
        ] {
            for problems in [
                problems_of(|cluster| cluster.advertise = Some(value.into())),
                problems_of(|cluster| cluster.seeds = vec![value.into()]),
                problems_of(|cluster| cluster.peer_overrides = [("a:1".into(), value.into())].into()),
            ] {
                assert_eq!(problems.is_empty(), valid, "{value}: {problems:?}");
            }
        }
    }

    #[test]
    fn wildcard_address_needs_advertise() {
        let problems = problems_of(|cluster| {
            cluster.listen = wildcard();
            cluster.insecure = true;
        });
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].starts_with("cluster.advertise: other nodes cannot connect to 0.0.0.0:7883"));
        assert!(
            problems[0].contains("`advertise = \"this-host:7883\"`"),
            "{problems:?}"
        );
    }

    #[test]
    fn plain_text_beyond_loopback_needs_insecure() {
        let open = |cluster: &mut Cluster| {
            cluster.listen = wildcard();
            cluster.advertise = Some("node-1:7883".into());
        };
        let problems = problems_of(open);
        assert!(
            problems[0].starts_with("cluster.listen: connections between nodes"),
            "{problems:?}"
        );
        assert!(problems[0].contains("`insecure = true`"), "{problems:?}");
        let problems = problems_of(|cluster| {
            open(cluster);
            cluster.insecure = true;
            assert_eq!(cluster.risks().len(), 1);
        });
        assert_eq!(problems, [""; 0]);
        let problems = problems_of(|cluster| {
            open(cluster);
            let file = || Some(PathBuf::from("a.pem"));
            (cluster.tls.ca, cluster.tls.certificate, cluster.tls.key) = (file(), file(), file());
            assert_eq!(cluster.risks(), [""; 0]);
        });
        assert_eq!(problems, [""; 0]);
    }

    #[test]
    fn tls_needs_ca_certificate_and_key() {
        let problems = problems_of(|cluster| cluster.tls.certificate = Some("node.pem".into()));
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(
            problems[0].starts_with("cluster.tls.ca: is missing"),
            "{problems:?}"
        );
        assert!(
            problems[1].contains("add `key = \"key.pem\"` to [cluster.tls]"),
            "{problems:?}"
        );
    }

    #[test]
    fn seeds_need_listen_and_must_match_expect() {
        let seeds = |seeds: &[&str]| seeds.iter().map(|seed| (*seed).to_owned()).collect::<Vec<_>>();
        let problems = problems_of(|cluster| {
            cluster.listen = None;
            cluster.seeds = seeds(&["a:1"]);
        });
        assert!(
            problems[0].starts_with("cluster.listen: seeds are set"),
            "{problems:?}"
        );
        let problems = problems_of(|cluster| cluster.seeds = seeds(&["a:1", "b:1", "a:1"]));
        assert_eq!(problems, ["cluster.seeds[2]: duplicate seed `a:1`"]);
        let problems = problems_of(|cluster| cluster.seeds = seeds(&["dns:nodes:7883"]));
        assert!(problems[0].contains("`expect = 3`"), "{problems:?}");
        let problems = problems_of(|cluster| {
            cluster.seeds = seeds(&["dns:nodes:7883"]);
            cluster.expect = 3;
            assert_eq!(cluster.expected_nodes(), 3);
        });
        assert_eq!(problems, [""; 0]);
        let problems = problems_of(|cluster| {
            cluster.seeds = seeds(&["a:1", "b:1"]);
            cluster.expect = 1;
        });
        assert_eq!(problems, ["cluster.expect: 1 is less than the 2 seeds"]);
    }

    #[test]
    fn down_after_exceeds_lease_timeout() {
        for (lease, down, valid) in [
            (3000, 5000, true),
            (3000, 4000, true),
            (3000, 3999, false),
            (5000, 5000, false),
        ] {
            let problems = problems_of(|cluster| {
                cluster.lease_timeout = TimeSpan::from_millis(lease);
                cluster.down_after = TimeSpan::from_millis(down);
            });
            assert_eq!(problems.is_empty(), valid, "{lease} {down}: {problems:?}");
        }
        let problems = problems_of(|cluster| {
            cluster.down_after = TimeSpan::from_secs(60);
            cluster.replace_after = TimeSpan::from_secs(60);
            cluster.meta_voters_max = 4;
        });
        assert_eq!(problems.len(), 2, "{problems:?}");
    }

    #[test]
    fn peer_overrides_replace_advertised_addresses() {
        let mut cluster = Cluster::default();
        assert_eq!(cluster.advertised(), None);
        cluster.listen = Some(SocketAddr::from(([127, 0, 0, 1], PEER_PORT)));
        assert_eq!(cluster.advertised().as_deref(), Some("127.0.0.1:7883"));
        cluster.peer_overrides = [("a:1".to_owned(), "b:2".to_owned())].into();
        assert_eq!((cluster.dialled("a:1"), cluster.dialled("c:1")), ("b:2", "c:1"));
    }
}
