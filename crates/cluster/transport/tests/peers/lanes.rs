//! Lanes deliver every message once and in order, even if connections are lost.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cluster_proto::{ForwardMessage, NodeId};
use memory_net::{MemoryNet, MemoryNode};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncReadExt, copy, duplex, split};
use transport::{
    BoxFuture, Channel, Incoming, Io, LANE_BYTES_MAX, LANE_BYTES_REFUSED, MESSAGE_BYTES_MAX, Net, PeerError,
    Peers, Received,
};

use crate::fake::{AMPLE, Fake, Running, in_memory, message, networks, pair, peers, question, wait_for};

const LANE: u32 = 3;

#[tokio::test]
async fn messages_arrive_in_order_and_are_acknowledged() {
    for network in networks() {
        let (fake, _server, peers) = pair(network).await;
        let done = Done::default();
        for number in 0..2000 {
            done.forward(&peers, number..number + 1);
        }
        done.forward(&peers, 2000..5000);
        wait_for("all acknowledgements", || done.count() == 2001).await;
        assert_eq!(fake.forwarded(), (0..5000).collect::<Vec<u64>>());
        assert!(done.all_ok());
        let lane = &peers.stats()[0].lanes[LANE as usize];
        assert!(lane.connected && lane.messages == 0 && lane.bytes == 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cutting_the_link_under_load_loses_and_repeats_nothing() {
    let seed = rand::random();
    println!("seed {seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let net = MemoryNet::default();
    let (fake, _server, peers) = pair(in_memory(&net)).await;
    let done = Done::default();
    let (mut sent, mut batches) = (0, 0);
    for _ in 0..40 {
        for _ in 0..random.random_range(1..200) {
            let next = sent + random.random_range(1..40);
            done.forward(&peers, sent..next);
            sent = next;
            batches += 1;
            if random.random_bool(0.1) {
                tokio::task::yield_now().await;
            }
        }
        if random.random() {
            let so_far = fake.forwarded().len();
            wait_for("a message to arrive", || {
                fake.forwarded().len() > so_far || done.count() == batches
            })
            .await;
        }
        net.cut("one:1", "two:1");
        net.heal("one:1", "two:1");
    }
    wait_for("all acknowledgements", || done.count() == batches).await;
    assert!(done.all_ok());
    let forwarded = fake.forwarded();
    assert_eq!(forwarded.len() as u64, sent, "seed {seed}");
    assert!(forwarded.iter().copied().eq(0..sent), "out of order, seed {seed}");
}

/// A network whose connections break after a few kilobytes, and the number of connections so far.
struct Breaking(MemoryNode, AtomicUsize);

impl Net for Breaking {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Io>>> {
        Box::pin(async move {
            self.1.fetch_add(1, Ordering::Relaxed);
            let (near, relay) = duplex(4096);
            let (from_near, mut to_near) = split(relay);
            let (mut from_far, mut to_far) = split(self.0.connect(address).await?);
            let mut from_near = from_near.take(16 << 10);
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy(&mut from_near, &mut to_far) => {}
                    _ = copy(&mut from_far, &mut to_near) => {}
                }
            });
            Ok(Box::new(near) as Box<dyn Io>)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Incoming>>> {
        self.0.listen(address)
    }
}

#[tokio::test(start_paused = true)]
async fn a_lane_that_opens_and_breaks_leaves_the_calls_connected() {
    let net = MemoryNet::default();
    let _server = Running::start(&net.at("two:1"), "two:1", &Fake::new(NodeId(2)), &Received::new()).await;
    let breaking = Arc::new(Breaking(net.at("one:1"), AtomicUsize::new(0)));
    let peers = peers(breaking.clone());
    peers.set_address(NodeId(2), "two:1");
    assert!(
        peers
            .call(NodeId(2), Channel::Signals, question(1), AMPLE)
            .await
            .is_ok()
    );
    let done = Done::default();
    assert!(
        peers
            .forward(NodeId(2), LANE, vec![message(0, 64 << 10)], done.next())
            .is_ok()
    );
    // These attempts and their back-off take longer than a lane may fail to open.
    wait_for("many attempts", || breaking.1.load(Ordering::Relaxed) > 20).await;
    assert_eq!(done.count(), 0);
    assert!(peers.stats()[0].raft.connected);
}

#[tokio::test]
async fn a_restarted_receiver_gets_all_unacknowledged_messages() {
    let net = MemoryNet::default();
    let (before, server, peers) = pair(in_memory(&net)).await;
    let done = Done::default();
    done.forward(&peers, 0..50);
    wait_for("the first acknowledgement", || done.count() == 1).await;
    net.cut("one:1", "two:1");
    server.stop().await;
    done.forward(&peers, 50..80);
    done.forward(&peers, 80..90);
    let after = Fake::new(NodeId(2));
    let _server = Running::start(&net.at("two:1"), "two:1", &after, &Received::new()).await;
    net.heal("one:1", "two:1");
    wait_for("the other acknowledgements", || done.count() == 3).await;
    assert_eq!(before.forwarded(), (0..50).collect::<Vec<u64>>());
    assert_eq!(after.forwarded(), (50..90).collect::<Vec<u64>>());
}

#[tokio::test]
async fn a_node_that_is_removed_and_added_again_starts_a_new_series() {
    let (one, two, address) = networks()[0].clone();
    let fake = Fake::new(NodeId(2));
    let _server = Running::start(&*two, address, &fake, &Received::new()).await;
    let peers = peers(one);
    let done = Done::default();
    for round in 1..=3 {
        peers.set_address(NodeId(2), address);
        done.forward(&peers, 0..10);
        wait_for("the acknowledgement", || done.count() == round).await;
        peers.forget(NodeId(2));
    }
    assert_eq!(
        fake.forwarded().len(),
        30,
        "messages of a later series were taken for repeated ones"
    );
    assert!(done.all_ok());
}

#[tokio::test]
async fn a_full_lane_returns_messages_and_removing_its_node_fails_with_gone() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    peers.set_address(NodeId(2), "two:1");
    let done = Done::default();
    let mut taken = 0;
    let back = loop {
        let sent = peers.forward(NodeId(2), LANE, vec![message(taken, 1 << 20)], done.next());
        if let Err(back) = sent {
            break back;
        }
        taken += 1;
        let expected = taken * (1 << 20) >= LANE_BYTES_MAX as u64;
        assert_eq!(peers.is_congested(NodeId(2), LANE), expected, "after {taken} MiB");
    };
    assert_eq!(back.len(), 1);
    assert_eq!(done.outcomes(), [Err(PeerError::Busy)]);
    assert_eq!(taken * (1 << 20), LANE_BYTES_REFUSED as u64);
    assert!(
        !peers.is_congested(NodeId(2), LANE - 1),
        "another lane is congested"
    );
    peers.forget(NodeId(2));
    assert_eq!(done.count() as u64, 1 + taken);
    assert!(
        done.outcomes()[1..]
            .iter()
            .all(|outcome| *outcome == Err(PeerError::Gone))
    );
    done.forward(&peers, 0..1);
    assert_eq!(done.outcomes().last(), Some(&Err(PeerError::Gone)));
}

#[tokio::test]
async fn one_large_message_does_not_congest_a_lane() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    peers.set_address(NodeId(2), "two:1");
    let done = Done::default();
    let large = message(0, 2 * LANE_BYTES_MAX);
    assert!(peers.forward(NodeId(2), LANE, vec![large], done.next()).is_ok());
    assert!(!peers.is_congested(NodeId(2), LANE));
    assert!(
        peers
            .forward(NodeId(2), LANE, vec![message(1, 10)], done.next())
            .is_ok()
    );
}

#[tokio::test]
async fn dropping_the_peers_fails_all_waiting_batches() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    peers.set_address(NodeId(2), "two:1");
    let done = Done::default();
    done.forward(&peers, 0..1);
    drop(peers);
    assert_eq!(done.outcomes(), [Err(PeerError::Gone)]);
}

#[tokio::test]
async fn a_refused_lane_is_retried_until_it_is_accepted() {
    let net = MemoryNet::default();
    let (other, meant) = (Fake::new(NodeId(9)), Fake::new(NodeId(2)));
    let server = Running::start(&net.at("two:1"), "two:1", &other, &Received::new()).await;
    let _server = Running::start(&net.at("three:1"), "three:1", &meant, &Received::new()).await;
    let peers = peers(Arc::new(net.at("one:1")));
    peers.set_address(NodeId(2), "two:1");
    let done = Done::default();
    done.forward(&peers, 0..5);
    // More refusals than the node has streams, so that the lane has met one.
    let refusals = || other.misdirected.load(std::sync::atomic::Ordering::Relaxed);
    wait_for("the wrong node to refuse", || refusals() > 8).await;
    assert_eq!(done.count(), 0);
    peers.set_address(NodeId(2), "three:1");
    wait_for("the right node to acknowledge", || done.count() == 1).await;
    assert!(other.forwarded().is_empty());
    assert_eq!(meant.forwarded(), [0, 1, 2, 3, 4]);
    server.stop().await;
}

#[tokio::test]
async fn an_oversized_message_fails_without_blocking_the_lane() {
    let (fake, _server, peers) = pair(in_memory(&MemoryNet::default())).await;
    let done = Done::default();
    let sent = peers.forward(
        NodeId(2),
        LANE,
        vec![message(0, MESSAGE_BYTES_MAX + 1)],
        done.next(),
    );
    assert!(sent.is_ok());
    assert!(matches!(done.outcomes()[..], [Err(PeerError::TooLarge(_))]));
    let sent = peers.forward(NodeId(2), LANE, vec![message(1, 6 << 20)], done.next());
    assert!(sent.is_ok());
    wait_for("the other acknowledgement", || done.count() == 2).await;
    assert_eq!(fake.forwarded(), [1]);
}

/// Outcomes of batches.
#[derive(Clone, Default)]
struct Done {
    count: Arc<AtomicUsize>,
    outcomes: Arc<Mutex<Vec<Result<(), PeerError>>>>,
}

impl Done {
    fn next(&self) -> transport::ForwardDone {
        let done = self.clone();
        Box::new(move |outcome| {
            done.outcomes.lock().push(outcome);
            done.count.fetch_add(1, Ordering::SeqCst);
        })
    }

    fn forward(&self, peers: &Peers, numbers: Range<u64>) {
        let messages: Vec<ForwardMessage> = numbers.map(|number| message(number, 100)).collect();
        let sent = peers.forward(NodeId(2), LANE, messages, self.next());
        assert!(sent.is_ok(), "the lane is full");
    }

    fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    fn outcomes(&self) -> Vec<Result<(), PeerError>> {
        self.outcomes.lock().clone()
    }

    fn all_ok(&self) -> bool {
        self.outcomes.lock().iter().all(Result::is_ok)
    }
}
