//! Mutual TLS between peers: one authority, and certificates that change while a node runs.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cluster_proto::{ForwardMessage, NodeId};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use transport::{
    BoxFuture, Channel, Incoming, Io, LANES, Net, PeerError, Peers, Received, TcpNet, TlsFiles, TlsSettings,
};

use crate::fake::{AMPLE, Fake, Running, answer, peers, question};

#[tokio::test]
async fn peers_with_certificates_of_their_authority_connect() {
    let authority = Authority::new();
    let (one, two) = (authority.node("localhost"), authority.node("localhost"));
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&two.net(), "127.0.0.1:0", &fake, &Received::new()).await;
    assert_eq!(ask(&known(one.net(), &server), 1).await, Ok(answer(1)));
}

#[tokio::test]
async fn a_certificate_of_another_authority_is_refused_on_both_sides() {
    let (authority, foreign) = (Authority::new(), Authority::new());
    let ours = authority.node("localhost");
    let theirs = foreign.node("localhost");
    // The pretender has the certificate of our authority, which is public, but its own is from
    // another one.
    let pretender = authority.node("localhost");
    std::fs::copy(&theirs.files.certificate, &pretender.files.certificate).unwrap();
    std::fs::copy(&theirs.files.key, &pretender.files.key).unwrap();

    let fake = Fake::new(NodeId(2));
    for (client, server) in [
        (&ours, &theirs),
        (&theirs, &ours),
        (&pretender, &ours),
        (&ours, &pretender),
    ] {
        let server = Running::start(&server.net(), "127.0.0.1:0", &fake, &Received::new()).await;
        let refused = ask(&known(client.net(), &server), 1).await;
        assert!(matches!(refused, Err(PeerError::Unreachable(_))), "{refused:?}");
        let plain = ask(&known(TcpNet::plain(), &server), 1).await;
        assert!(matches!(plain, Err(PeerError::Unreachable(_))), "{plain:?}");
    }
    assert!(fake.calls().is_empty());
}

#[tokio::test]
async fn a_certificate_must_name_the_host_of_the_address() {
    let authority = Authority::new();
    let (one, two) = (authority.node("localhost"), authority.node("elsewhere.example"));
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&two.net(), "127.0.0.1:0", &fake, &Received::new()).await;
    let refused = ask(&known(one.net(), &server), 1).await;
    assert!(matches!(refused, Err(PeerError::Unreachable(_))), "{refused:?}");
}

#[tokio::test]
async fn a_peer_at_a_last_seen_address_must_have_a_certificate_for_its_name() {
    let authority = Authority::new();
    let (one, two) = (authority.node("one.example"), authority.node("two.example"));
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&two.net(), "127.0.0.1:0", &fake, &Received::new()).await;
    let net = one.net();
    let at = server.address.parse().unwrap();
    for (name, is_right) in [("two.example:7883", true), ("three.example:7883", false)] {
        let connected = net.connect_at(at, name).unwrap().await;
        assert_eq!(connected.is_ok(), is_right, "{name}");
    }
}

#[tokio::test]
async fn a_caller_may_only_use_addresses_that_its_certificate_names() {
    let authority = Authority::new();
    let two = authority.node("localhost");
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&two.net(), "127.0.0.1:0", &fake, &Received::new()).await;
    for (certificate, address, covers) in [
        ("one.example", "one.example:7883", true),
        ("one.example", "two.example:7883", false),
        ("one.example", "10.0.0.1:7883", false),
        ("10.0.0.1", "10.0.0.1:7883", true),
        ("10.0.0.1", "10.0.0.2:7883", false),
        ("::1", "[::1]:7883", true),
        // One certificate for all nodes, as made by the Helm chart.
        ("*.nodes.example", "flotilla-2.nodes.example:7883", true),
        ("*.nodes.example", "flotilla-2.others.example:7883", false),
        ("one.example", "", false),
    ] {
        fake.expect_from(address);
        let asked = ask(&known(authority.node(certificate).net(), &server), 1).await;
        if covers {
            assert_eq!(asked, Ok(answer(1)), "{certificate}, {address}")
        } else {
            assert!(
                matches!(&asked, Err(PeerError::Failed(failed)) if failed.detail == "not its certificate"),
                "{certificate}, {address}: {asked:?}"
            )
        }
    }
}

/// Whether a connection between two nodes stays open when one of them trusts only `kept`.
async fn stays_open(client: &Node, server: &Node, is_client_reloaded: bool, kept: &Authority) -> bool {
    let client_net = client.net();
    let server_net = server.net();
    let mut incoming = server_net.listen("127.0.0.1:0").await.unwrap();
    let address = incoming.local_address().replace("127.0.0.1", "localhost");
    let (dialled, accepted) = tokio::join!(client_net.connect(&address), incoming.accept());
    let dialled = dialled.unwrap();
    let accepted = accepted.unwrap().0;
    let (node, net, mut own, mut other) = if is_client_reloaded {
        (client, client_net, dialled, accepted)
    } else {
        (server, server_net, accepted, dialled)
    };
    assert_eq!(net.replace(node.settings()), None, "nothing has changed");
    node.trust(&[kept]);
    let closed = net.replace(node.settings());
    other.write_u8(7).await.unwrap();
    let is_open = timeout(AMPLE, own.read_u8()).await.unwrap().is_ok();
    assert_eq!(own.write_u8(7).await.is_ok(), is_open);
    assert_eq!(closed, Some(usize::from(!is_open)));
    is_open
}

#[tokio::test]
async fn removing_an_authority_closes_its_connections_in_both_directions_and_no_others() {
    let (old, new) = (Authority::new(), Authority::new());
    for is_client_reloaded in [true, false] {
        for (authority, expected) in [(&old, false), (&new, true)] {
            let own = new.node("localhost");
            let other = authority.node("localhost");
            own.trust(&[&old, &new]);
            other.trust(&[&old, &new]);
            let (client, server) = if is_client_reloaded {
                (&own, &other)
            } else {
                (&other, &own)
            };
            let is_open = stays_open(client, server, is_client_reloaded, &new).await;
            assert_eq!(is_open, expected, "client reloaded: {is_client_reloaded}");
        }
    }
}

/// A server whose authority is replaced stands for one whose certificate has expired: it keeps its
/// open connections, and the client refuses new ones.
struct Refusing {
    client: TcpNet,
    server: Running,
    net: TcpNet,
    next: Node,
}

impl Refusing {
    async fn start() -> Self {
        let authority = Authority::new();
        let (net, next) = (
            authority.node("localhost").net(),
            Authority::new().node("localhost"),
        );
        next.trust(&[&authority]);
        Self {
            client: authority.node("localhost").net(),
            server: Running::start(&net, "127.0.0.1:0", &Fake::new(NodeId(2)), &Received::new()).await,
            net,
            next,
        }
    }

    fn refuse_new_connections(&self) {
        assert_eq!(self.net.replace(self.next.settings()), Some(0));
    }
}

fn publish(peers: &Peers, lane: u32) -> oneshot::Receiver<Result<(), PeerError>> {
    let (done, result) = oneshot::channel();
    let done = Box::new(move |outcome| drop(done.send(outcome)));
    assert!(
        peers
            .forward(NodeId(2), lane, vec![ForwardMessage::default()], done)
            .is_ok()
    );
    result
}

async fn until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(AMPLE, waiting).await.unwrap();
}

#[tokio::test]
async fn idle_lanes_deliver_after_new_connections_are_refused() {
    let link = Refusing::start().await;
    let peers = known(link.client.clone(), &link.server);
    assert_eq!(ask(&peers, 1).await, Ok(answer(1)));
    until(|| {
        let stats = &peers.stats()[0];
        stats.raft.connected && stats.bulk.connected && stats.lanes.iter().all(|lane| lane.connected)
    })
    .await;
    link.refuse_new_connections();
    for lane in 0..LANES {
        assert_eq!(timeout(AMPLE, publish(&peers, lane)).await, Ok(Ok(Ok(()))));
    }
}

#[tokio::test]
async fn a_lane_that_cannot_connect_makes_the_peer_unreachable_for_calls() {
    /// Opens streams only on demand.
    struct OnDemand(TcpNet);
    impl Net for OnDemand {
        fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Io>>> {
            self.0.connect(address)
        }
        fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Incoming>>> {
            self.0.listen(address)
        }
    }
    let link = Refusing::start().await;
    let peers = known(OnDemand(link.client.clone()), &link.server);
    assert_eq!(ask(&peers, 1).await, Ok(answer(1)));
    link.refuse_new_connections();
    assert_eq!(ask(&peers, 2).await, Ok(answer(2)));
    let _waiting = publish(&peers, 0);
    until(|| !peers.stats()[0].data.connected).await;
    let refused = ask(&peers, 3).await;
    assert!(matches!(refused, Err(PeerError::Unreachable(_))), "{refused:?}");
}

#[tokio::test]
async fn an_expired_certificate_cannot_resume_an_earlier_session() {
    let authority = Authority::new();
    let (one, two) = (authority.node("localhost"), authority.node("localhost"));
    #[allow(clippy::disallowed_methods, reason = "certificates expire by the wall clock")]
    let now = SystemTime::now();
    let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let ends = Duration::from_secs(3);
    let has_ended = Instant::now() + ends + Duration::from_secs(1);
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = date_time_ymd(1970, 1, 1) + now + ends;
    authority.write_as(params, one.folder.path());
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&two.net(), "127.0.0.1:0", &fake, &Received::new()).await;
    // The same network is used again, because it may have stored a session ticket of the first
    // connection.
    let net: Arc<dyn Net> = Arc::new(one.net());
    let asked = async |number| {
        let peers = peers(Arc::clone(&net));
        peers.set_address(NodeId(2), &server.address.replace("127.0.0.1", "localhost"));
        ask(&peers, number).await
    };
    assert_eq!(asked(1).await, Ok(answer(1)));
    tokio::time::sleep_until(has_ended).await;
    let refused = asked(2).await;
    assert!(matches!(refused, Err(PeerError::Unreachable(_))), "{refused:?}");
}

async fn ask(peers: &Peers, number: u64) -> Result<cluster_proto::call_response::Body, PeerError> {
    peers
        .call(NodeId(2), Channel::Data, question(number), AMPLE)
        .await
}

/// Peers that know the server by a host name.
fn known(net: impl Net, server: &Running) -> Peers {
    let peers = peers(Arc::new(net));
    peers.set_address(NodeId(2), &server.address.replace("127.0.0.1", "localhost"));
    peers
}

struct Authority {
    certificate: rcgen::Certificate,
    issuer: Issuer<'static, KeyPair>,
}

/// A node's files.
struct Node {
    folder: TempDir,
    files: TlsFiles,
}

impl Node {
    fn net(&self) -> TcpNet {
        TcpNet::tls(self.settings())
    }

    fn settings(&self) -> TlsSettings {
        TlsSettings::read(&self.files).unwrap()
    }

    fn trust(&self, authorities: &[&Authority]) {
        let pems = authorities.iter().map(|authority| authority.certificate.pem());
        std::fs::write(&self.files.ca, pems.collect::<String>()).unwrap();
    }
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        Self {
            certificate,
            issuer: Issuer::new(params, key),
        }
    }

    fn node(&self, host: &str) -> Node {
        let folder = TempDir::new().unwrap();
        let files = TlsFiles {
            ca: folder.path().join("ca.pem"),
            certificate: folder.path().join("node.pem"),
            key: folder.path().join("node.key"),
        };
        self.write(host, folder.path());
        Node { folder, files }
    }

    fn write(&self, host: &str, folder: &Path) {
        self.write_as(CertificateParams::new([host.to_owned()]).unwrap(), folder);
    }

    fn write_as(&self, params: CertificateParams, folder: &Path) {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(folder.join("ca.pem"), self.certificate.pem()).unwrap();
        std::fs::write(folder.join("node.pem"), certificate.pem()).unwrap();
        std::fs::write(folder.join("node.key"), key.serialize_pem()).unwrap();
    }
}
