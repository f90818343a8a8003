//! Connections to other nodes as configured in `[cluster]`: TLS, address overrides, and DNS names
//! that stand for several nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use cluster::PeerConfig;
use config::{Cluster, Config, Problem};
use transport::{BoxFuture, Incoming, Io, Net, TcpNet, TlsFiles, TlsSettings};

/// Prefix of a seed that stands for all addresses of a host name.
const DNS_PREFIX: &str = "dns:";
/// Separator between such a seed and the index of one of its addresses.
const INDEX_SEPARATOR: char = '#';
/// Number of addresses of a host name that are tried in a round.
const ADDRESSES_PER_ROUND: usize = 16;

/// TCP connections that follow the settings in `[cluster]`.
struct PeerNet {
    tcp: TcpNet,
    config: Cluster,
}

/// Peer settings of the node; `None` if it does not connect to others.
pub(crate) fn peer_config(config: &Config, tcp: TcpNet) -> Option<PeerConfig> {
    let cluster = &config.cluster;
    let listen = cluster.listen?;
    let advertise = cluster.advertised()?;
    let net = PeerNet {
        tcp,
        config: cluster.clone(),
    };
    Some(PeerConfig {
        net: Arc::new(net),
        listen: listen.to_string(),
        advertise,
        seeds: cluster.seeds.iter().flat_map(|seed| expand_seed(seed)).collect(),
        expect: cluster.expected_nodes(),
        replication_factor: usize::from(cluster.replication_factor),
        meta_voters_max: usize::from(cluster.meta_voters_max),
        lease: cluster.lease_timeout.get(),
        down_after: cluster.down_after.get(),
        replace_after: cluster.replace_after.get(),
    })
}

/// The problem with the files in `[cluster.tls]` that would prevent a start, if there is one.
pub(crate) fn file_problem(cluster: &Cluster) -> Option<Problem> {
    let error = TlsSettings::read(&tls_files(cluster)?).err()?;
    let mut files = cluster.tls.files().into_iter();
    let key = files.find(|(_, named)| *named == Some(&error.path));
    let key = key.map_or("ca", |(key, _)| key);
    Some(Problem::new(format!("cluster.tls.{key}"), error.to_string()))
}

/// The files in `[cluster.tls]`; `None` if the node has no TLS connections to others.
pub(super) fn tls_files(cluster: &Cluster) -> Option<TlsFiles> {
    cluster.listen?;
    Some(TlsFiles {
        ca: cluster.tls.ca.clone()?,
        certificate: cluster.tls.certificate.clone()?,
        key: cluster.tls.key.clone()?,
    })
}

/// Expands a `dns:` seed into one seed for each address to try. The name is resolved again for
/// every connection, so the number of seeds is fixed: it is the same on every node, however many
/// addresses the name has at the time.
fn expand_seed(seed: &str) -> Vec<String> {
    if seed.starts_with(DNS_PREFIX) {
        (0..ADDRESSES_PER_ROUND)
            .map(|index| format!("{seed}{INDEX_SEPARATOR}{index}"))
            .collect()
    } else {
        vec![seed.to_owned()]
    }
}

/// The host name and the address index of a seed made by `expand_seed`.
fn parse_expanded(seed: &str) -> Option<(&str, usize)> {
    let (name, index) = seed.strip_prefix(DNS_PREFIX)?.rsplit_once(INDEX_SEPARATOR)?;
    Some((name, index.parse().ok()?))
}

/// The address at an index, counted again from the start if there are fewer addresses.
fn address_at<T>(mut addresses: Vec<T>, index: usize) -> Option<T>
where
    T: Ord,
{
    addresses.sort();
    addresses.dedup();
    match addresses.len() {
        0 => None,
        count => Some(addresses.swap_remove(index % count)),
    }
}

impl PeerNet {
    async fn dial(&self, address: &str) -> io::Result<Box<dyn Io>> {
        let Some((name, index)) = parse_expanded(address) else {
            return self.tcp.connect_as(self.config.dialled(address), address).await;
        };
        let found = address_at(sockets::resolve(name).await?, index);
        let found = found.ok_or_else(|| io::Error::other(format!("host name {name} has no addresses")))?;
        let found = found.to_string();
        self.tcp.connect_as(self.config.dialled(&found), name).await
    }
}

impl Net for PeerNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(self.dial(address))
    }

    fn connect_at<'a>(
        &'a self,
        at: SocketAddr,
        address: &'a str,
    ) -> Option<BoxFuture<'a, io::Result<Box<dyn Io>>>> {
        // With an address override, the node does not listen at the address that its connections
        // come from.
        let is_direct = self.config.dialled(address) == address;
        if is_direct {
            self.tcp.connect_at(at, address)
        } else {
            None
        }
    }

    fn has_certificates(&self) -> bool {
        self.tcp.has_certificates()
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>> {
        self.tcp.listen(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_seed_expands_to_all_addresses() {
        let seeds = expand_seed("dns:nodes:7883");
        let dialled: Vec<_> = seeds
            .iter()
            .filter_map(|seed| address_at(vec!["c", "a", "b", "a"], parse_expanded(seed)?.1))
            .collect();
        assert_eq!(dialled[..4], ["a", "b", "c", "a"]);
        assert!(
            seeds
                .iter()
                .all(|seed| parse_expanded(seed).unwrap().0 == "nodes:7883")
        );
        assert_eq!(expand_seed("node-1:7883"), ["node-1:7883"]);
        assert_eq!(parse_expanded("node-1:7883"), None);
    }

    #[test]
    fn name_without_addresses_has_no_address() {
        assert_eq!(address_at(Vec::<u8>::new(), 3), None);
    }
}
