//! A peer whose IP address changed while DNS still returns the old one is found at the address that
//! it connects from.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use cluster_proto::NodeId;
use memory_net::{MemoryNet, MemoryNode};
use transport::{BoxFuture, Channel, Incoming, Io, Net, PeerError, Peers, Received};

use crate::fake::{AMPLE, Fake, Running, answer, peers, question, wait_for};

const OLD: &str = "10.0.0.2:7883";
const NEW: &str = "10.0.0.9:7883";
/// Node 2's address.
const NAME: &str = "node-2.peers:7883";

/// A network whose DNS keeps returning the old address of node 2.
struct StaleNames(MemoryNode);

impl Net for StaleNames {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        self.0.connect(if address == NAME { OLD } else { address })
    }

    fn connect_at<'a>(
        &'a self,
        at: SocketAddr,
        _address: &'a str,
    ) -> Option<BoxFuture<'a, io::Result<Box<dyn Io>>>> {
        Some(Box::pin(async move { self.0.connect(&at.to_string()).await }))
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>> {
        self.0.listen(address)
    }
}

/// A network in which connections to the old address time out instead of being refused.
struct SilentNames(StaleNames);

impl Net for SilentNames {
    fn connect<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Io>>> {
        Box::pin(std::future::pending())
    }

    fn connect_at<'a>(
        &'a self,
        at: SocketAddr,
        address: &'a str,
    ) -> Option<BoxFuture<'a, io::Result<Box<dyn Io>>>> {
        self.0.connect_at(at, address)
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Incoming>>> {
        self.0.listen(address)
    }
}

/// The peers of node 1, which know node 2 by its name.
fn node_1(net: &MemoryNet) -> Peers {
    let peers = peers(Arc::new(StaleNames(net.at("10.0.0.1:7883"))));
    peers.set_address(NodeId(2), NAME);
    peers
}

/// Repeats a call until it is answered, because calls fail during the back-off.
async fn ask(peers: &Peers) -> Result<(), PeerError> {
    let asked = async {
        while peers.call(NodeId(2), Channel::Signals, question(1), AMPLE).await != Ok(answer(1)) {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(AMPLE, asked)
        .await
        .map_err(|_| PeerError::Late)
}

#[tokio::test]
async fn a_moved_peer_is_found_when_its_old_address_refuses_connections() {
    let net = MemoryNet::default();
    let fake = Fake::new(NodeId(2));
    let before = Running::start(&net.at(OLD), OLD, &fake, &Received::new()).await;
    let peers = node_1(&net);
    ask(&peers).await.unwrap();

    before.stop().await;
    let _after = Running::start(&net.at(NEW), NEW, &fake, &Received::new()).await;
    let lost = peers.call(NodeId(2), Channel::Data, question(2), AMPLE).await;
    assert!(lost.is_err(), "the name resolves to the new address");

    peers.saw(NodeId(2), "10.0.0.9:40123");
    ask(&peers).await.unwrap();
    peers.give_up(NodeId(2));
    ask(&peers).await.unwrap();
}

#[tokio::test]
async fn a_moved_peer_is_found_when_another_node_has_its_old_address() {
    let net = MemoryNet::default();
    let (fake, other) = (Fake::new(NodeId(2)), Fake::new(NodeId(3)));
    let _moved = Running::start(&net.at(NEW), NEW, &fake, &Received::new()).await;
    let _other = Running::start(&net.at(OLD), OLD, &other, &Received::new()).await;
    let peers = node_1(&net);
    let refused = peers.call(NodeId(2), Channel::Data, question(1), AMPLE).await;
    assert!(matches!(refused, Err(PeerError::Failed(_))), "{refused:?}");

    peers.saw(NodeId(2), "10.0.0.9:40123");
    ask(&peers).await.unwrap();
    assert!(other.calls().is_empty());
}

#[tokio::test]
async fn a_moved_peer_that_cannot_connect_is_found_through_a_third_node() {
    let net = MemoryNet::default();
    let (moved, asking) = (Fake::new(NodeId(2)), Fake::new(NodeId(3)));
    let _moved = Running::start(&net.at(NEW), NEW, &moved, &Received::new()).await;
    let server = Running::start(&net.at(OLD), OLD, &asking, &Received::new()).await;
    let witness = node_1(&net);
    witness.saw(NodeId(2), "10.0.0.9:40123");
    witness.set_address(NodeId(3), &server.address);
    witness
        .call(NodeId(3), Channel::Signals, question(1), AMPLE)
        .await
        .unwrap();

    let restarted = node_1(&net);
    let mut heard = asking.heard.lock().clone();
    restarted.heard_of(&heard);
    // An outdated report replaces nothing.
    heard[0].from = OLD.to_owned();
    restarted.heard_of(&heard);
    ask(&restarted).await.unwrap();
}

#[tokio::test]
async fn connecting_switches_to_a_new_address_as_soon_as_it_is_seen() {
    let net = MemoryNet::default();
    let fake = Fake::new(NodeId(2));
    let _moved = Running::start(&net.at(NEW), NEW, &fake, &Received::new()).await;
    let peers = peers(Arc::new(SilentNames(StaleNames(net.at("10.0.0.1:7883")))));
    peers.set_address(NodeId(2), NAME);
    // Shorter than the timeout of one attempt to connect.
    let within = std::time::Duration::from_secs(4);
    let asked = tokio::spawn(peers.call(NodeId(2), Channel::Signals, question(1), within));
    tokio::task::yield_now().await;
    peers.saw(NodeId(2), "10.0.0.9:40123");
    assert_eq!(asked.await.unwrap(), Ok(answer(1)));
}

#[tokio::test]
async fn the_address_of_an_accepted_peer_is_recorded() {
    let net = MemoryNet::default();
    let fake = Fake::new(NodeId(2));
    let server = Running::start(&net.at(NEW), NEW, &fake, &Received::new()).await;
    let peers = peers(Arc::new(net.at("10.0.0.1:7883")));
    peers.set_address(NodeId(2), &server.address);
    ask(&peers).await.unwrap();
    wait_for("its address to be recorded", || {
        fake.seen() == [(1, "10.0.0.1:7883".to_owned())]
    })
    .await;

    peers.set_address(NodeId(3), &server.address);
    let refused = peers.call(NodeId(3), Channel::Data, question(1), AMPLE).await;
    assert!(refused.is_err());
    assert_eq!(fake.seen().len(), 1, "the address of a refused peer was recorded");
}
