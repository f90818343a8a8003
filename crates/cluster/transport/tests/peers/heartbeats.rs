//! Repeated heartbeats: those of many groups share one call to each node.

use std::sync::Arc;

use cluster_proto::{AppendEntries, HeartbeatsRepeated, NodeId, call_response};
use futures_util::future::join_all;
use memory_net::MemoryNet;
use transport::{PeerError, Peers, Received};

use crate::fake::{AMPLE, Fake, Running, peers, wait_for};

async fn follower(net: &MemoryNet, peers: &Peers, node: u64) -> (Arc<Fake>, Running) {
    let fake = Fake::new(NodeId(node));
    let address = format!("node-{node}:1");
    let server = Running::start(&net.at(&address), &address, &fake, &Received::new()).await;
    peers.set_address(NodeId(node), &address);
    (fake, server)
}

async fn repeat(peers: Peers, node: u64, group: u64) -> Result<bool, PeerError> {
    let heartbeat = AppendEntries {
        group,
        ..AppendEntries::default()
    };
    peers.repeat_heartbeat(NodeId(node), heartbeat, AMPLE).await
}

#[tokio::test]
async fn heartbeats_share_one_call_to_each_node_and_get_their_own_answers() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    let ((two, _two), (three, _three)) = (follower(&net, &peers, 2).await, follower(&net, &peers, 3).await);
    let node_of = |group| if group < 20 { 2 } else { 3 };
    let answers = join_all((0..30).map(|group| repeat(peers.clone(), node_of(group), group))).await;
    let expected: Vec<_> = (0..30).map(|group| Ok(group % 2 == 0)).collect();
    assert_eq!(answers, expected);
    assert_eq!((two.calls(), three.calls()), (vec![20], vec![10]));
}

/// Otherwise the leader would count its lease from a time after the follower's promise.
#[tokio::test]
async fn a_heartbeat_neither_joins_nor_waits_for_a_call_that_was_sent_before() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    let (two, _server) = follower(&net, &peers, 2).await;
    two.hold(true);
    let earlier = tokio::spawn(repeat(peers.clone(), 2, 4));
    wait_for("the first call to arrive", || two.held() == 1).await;
    two.hold(false);
    assert_eq!(repeat(peers.clone(), 2, 4).await, Ok(true));
    assert_eq!(two.calls(), [1, 1]);
    assert!(!earlier.is_finished());
}

#[tokio::test]
async fn a_silent_or_unknown_node_does_not_delay_the_heartbeats_to_others() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    let ((two, _two), _three) = (follower(&net, &peers, 2).await, follower(&net, &peers, 3).await);
    two.hold(true);
    let silent = tokio::spawn(repeat(peers.clone(), 2, 0));
    let others = join_all([3, 4].map(|node| repeat(peers.clone(), node, 0))).await;
    assert_eq!(others, [Ok(true), Err(PeerError::Gone)]);
    assert!(!silent.is_finished());
}

#[tokio::test]
async fn an_answer_with_another_number_of_heartbeats_confirms_none() {
    let net = MemoryNet::default();
    let peers = peers(Arc::new(net.at("one:1")));
    let (two, _server) = follower(&net, &peers, 2).await;
    two.hold(true);
    let both = tokio::spawn(join_all([0, 2].map(|group| repeat(peers.clone(), 2, group))));
    wait_for("the call to arrive", || two.held() == 1).await;
    let accepted = vec![true];
    let (_, reply) = two.take_held().remove(0);
    reply.send(call_response::Body::HeartbeatsRepeated(HeartbeatsRepeated {
        accepted,
    }));
    let answers = both.await.unwrap();
    assert!(answers.iter().all(Result::is_err), "{answers:?}");
}
