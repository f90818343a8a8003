//! A node sends one snapshot at a time to each peer.

use cluster_proto::NodeId;
use futures_util::FutureExt;

use crate::fake::{networks, peers};

#[tokio::test]
async fn a_snapshot_waits_for_the_earlier_one_to_the_same_node() {
    for (one, _, address) in networks() {
        let peers = peers(one);
        peers.set_address(NodeId(2), address);
        peers.set_address(NodeId(3), address);
        let first = peers.snapshot_turn(NodeId(2)).await.unwrap();
        assert!(peers.snapshot_turn(NodeId(2)).now_or_never().is_none());
        assert!(peers.snapshot_turn(NodeId(3)).await.is_ok());
        drop(first);
        assert!(peers.snapshot_turn(NodeId(2)).await.is_ok());
    }
}
