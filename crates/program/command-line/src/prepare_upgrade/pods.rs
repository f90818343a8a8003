//! Finds the running pods through DNS, and greets their nodes with the certificate of a node.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use broker::config::Cluster;
use cluster::proto::{HelloRequest, HelloResponse, Introduction, Resize};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;
use transport::{BoxFuture, Incoming, Io, Net, PeerError, Peers, TcpNet, TlsFiles, TlsSettings, host_of};

use crate::arguments::PrepareUpgradeArguments;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Long enough for a node to ask the leaders of its shards before it leaves.
const HELLO_TIMEOUT: Duration = Duration::from_secs(15);
/// The texts of glibc and musl for a name that does not exist. Rust gives them no error kind.
const NO_SUCH_NAME: [&str; 3] = ["not known", "No address associated", "does not resolve"];

/// The state of the pods at one time.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) answers: Vec<PodAnswer>,
    /// The error of a pod that accepts connections, but no greeting.
    pub(super) rejection: Option<String>,
    /// The number of pods in DNS. `None`: DNS has failed.
    pub(super) pods: Option<usize>,
    /// No member answers, and DNS may have the first pod that the upgrade removes.
    pub(super) has_surplus_name: bool,
}

/// The answer of one pod's node.
pub(super) struct PodAnswer {
    pub(super) address: SocketAddr,
    pub(super) node: Introduction,
    pub(super) hello: HelloResponse,
}

/// Whether DNS says that the StatefulSet has no running pod.
pub(super) async fn are_absent(arguments: &PrepareUpgradeArguments) -> bool {
    is_unknown(&arguments.service).await && is_unknown(&first_surplus_host(arguments)).await
}

fn first_surplus_host(arguments: &PrepareUpgradeArguments) -> String {
    format!(
        "{}-{}.{}",
        arguments.stateful_set, arguments.pods, arguments.service
    )
}

async fn is_unknown(host: &str) -> bool {
    resolve(host).await.is_some_and(|found| found.is_empty())
}

/// The addresses of a host. `None`: DNS has failed.
async fn resolve(host: &str) -> Option<BTreeSet<IpAddr>> {
    // The final dot skips the search domains, whose servers may be out of reach.
    match lookup_host((format!("{host}."), 0)).await {
        Ok(found) => Some(found.map(|address| address.ip()).collect()),
        Err(error) if NO_SUCH_NAME.iter().any(|text| error.to_string().contains(text)) => {
            Some(BTreeSet::new())
        }
        Err(_) => None,
    }
}

/// The client for the nodes of one StatefulSet.
pub(super) struct Greeter<'a> {
    arguments: &'a PrepareUpgradeArguments,
    port: u16,
    /// `None`: the certificate comes with the upgrade, so no node can be asked.
    peers: Option<Peers>,
}

impl<'a> Greeter<'a> {
    pub(super) fn new(arguments: &'a PrepareUpgradeArguments, config: &Cluster) -> anyhow::Result<Self> {
        let port = config.listen.context("cluster.listen is not set")?.port();
        let service = format!("{}:{port}", arguments.service);
        let net = network(config).map(|tcp| ServiceNet { tcp, service });
        let peers = net.map(|net| Peers::new(Arc::new(net), Arc::new(Introduction::default)));
        Ok(Self {
            arguments,
            port,
            peers,
        })
    }

    /// Greets all pods, and changes nothing.
    pub(super) async fn survey(&self) -> Survey {
        let found = resolve(&self.arguments.service).await;
        let addresses = found.iter().flatten().map(|ip| SocketAddr::new(*ip, self.port));
        let mut survey = self.greet_all(addresses, None).await;
        survey.pods = found.as_ref().map(BTreeSet::len);
        // Only as a last resort: DNS would cache that the pod is missing, and delay a scale-up.
        if !survey.answers.iter().any(|answer| answer.node.founded) {
            survey.has_surplus_name = !is_unknown(&first_surplus_host(self.arguments)).await;
        }
        survey
    }

    /// Tells the new size to the nodes that have answered, and returns their new answers.
    pub(super) async fn announce(&self, before: Survey, resize: Resize) -> Survey {
        let addresses = before.answers.iter().map(|answer| answer.address);
        let answers = self.greet_all(addresses, Some(resize)).await.answers;
        Survey { answers, ..before }
    }

    async fn greet_all(&self, addresses: impl Iterator<Item = SocketAddr>, resize: Option<Resize>) -> Survey {
        let mut survey = Survey::default();
        let Some(peers) = &self.peers else {
            return survey;
        };
        let greetings: JoinSet<_> = addresses
            .map(|address| greet(peers.clone(), address, resize))
            .collect();
        // A cached address may belong to a pod of another release by now.
        let domain = format!(".{}", self.arguments.service);
        for greeting in greetings.join_all().await {
            match greeting {
                Ok(Some(answer)) if host_of(&answer.node.address).ends_with(&domain) => {
                    survey.answers.push(answer)
                }
                Ok(_) => {}
                Err(error) => survey.rejection = Some(error.to_string()),
            }
        }
        survey
    }
}

/// Greets one pod. `None`: its node is not running, hangs or stops.
async fn greet(
    peers: Peers,
    address: SocketAddr,
    resize: Option<Resize>,
) -> Result<Option<PodAnswer>, PeerError> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    if !connected.is_ok_and(|stream| stream.is_ok()) {
        return Ok(None);
    }
    let request = HelloRequest {
        resize,
        ..HelloRequest::default()
    };
    match peers.hello(&address.to_string(), request, HELLO_TIMEOUT).await {
        Ok(mut hello) => Ok(hello
            .introduction
            .take()
            .map(|node| PodAnswer { address, node, hello })),
        Err(PeerError::Late | PeerError::NotRunning(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The network of a node with this valid configuration. `None`: its files are pending.
fn network(config: &Cluster) -> Option<TcpNet> {
    if !config.tls.is_complete() {
        return Some(TcpNet::plain());
    }
    let files = TlsFiles {
        ca: config.tls.ca.clone()?,
        certificate: config.tls.certificate.clone()?,
        key: config.tls.key.clone()?,
    };
    TlsSettings::read(&files).ok().map(TcpNet::tls)
}

/// Connects to IP addresses, and expects a certificate for the headless service, as seeds do.
struct ServiceNet {
    tcp: TcpNet,
    service: String,
}

impl Net for ServiceNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(self.tcp.connect_as(address, &self.service))
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>> {
        self.tcp.listen(address)
    }
}
