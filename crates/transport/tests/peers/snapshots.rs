//! Snapshots arrive complete, or are refused.

use bytes::Bytes;
use cluster_proto::{NodeId, SnapshotHeader, failed};
use parking_lot::Mutex;
use transport::{PeerError, Received};

use crate::fake::{AMPLE, Fake, Running, networks, peers};

#[tokio::test]
async fn a_snapshot_arrives_unchanged() {
    for (one, two, address) in networks() {
        let fake = Fake::new(NodeId(2));
        let server = Running::start(&*two, address, &fake, &Received::new()).await;
        let peers = peers(one);
        peers.set_address(NodeId(2), &server.address);
        let data: Bytes = (0..(5 << 20) + 3).map(|at: u32| at.to_le_bytes()[1]).collect();
        let (large, empty) = tokio::join!(
            peers.snapshot(NodeId(2), SnapshotHeader::default(), data.clone(), AMPLE),
            peers.snapshot(NodeId(2), SnapshotHeader::default(), Bytes::new(), AMPLE),
        );
        assert!(large.is_ok() && empty.is_ok());
        // Only senders that take turns have an order, which the last test checks.
        let mut arrived = fake.snapshots();
        arrived.sort_by_key(Bytes::len);
        assert!(arrived == [Bytes::new(), data]);
    }
}

#[tokio::test]
async fn a_snapshot_for_another_node_is_refused() {
    for (one, two, address) in networks() {
        let fake = Fake::new(NodeId(2));
        let server = Running::start(&*two, address, &fake, &Received::new()).await;
        let peers = peers(one);
        peers.set_address(NodeId(3), &server.address);
        let data = Bytes::from(vec![0; 20 << 20]);
        let refused = peers
            .snapshot(NodeId(3), SnapshotHeader::default(), data, AMPLE)
            .await;
        let Err(PeerError::Failed(refused)) = refused else {
            panic!("not refused: {refused:?}")
        };
        assert_eq!(refused.reason(), failed::Reason::Refused);
        assert!(fake.snapshots().is_empty());
    }
}

#[tokio::test]
async fn a_snapshot_is_read_after_earlier_ones_have_arrived() {
    for (one, two, address) in networks() {
        let fake = Fake::new(NodeId(2));
        let server = Running::start(&*two, address, &fake, &Received::new()).await;
        let peers = peers(one);
        peers.set_address(NodeId(2), &server.address);
        let arrived_before = Mutex::new(Vec::new());
        let send = async || {
            let _turn = peers.snapshot_turn(NodeId(2)).await?;
            arrived_before.lock().push(fake.snapshots().len());
            let data = Bytes::from_static(b"state");
            peers
                .snapshot(NodeId(2), SnapshotHeader::default(), data, AMPLE)
                .await
        };
        let (first, second, third) = tokio::join!(send(), send(), send());
        assert!(first.is_ok() && second.is_ok() && third.is_ok());
        assert_eq!(arrived_before.into_inner(), [0, 1, 2]);
    }
}
