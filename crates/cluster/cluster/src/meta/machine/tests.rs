//! Tests of the meta group's checkpoints while entries are applied.

use std::thread;

use cluster_proto::{
    ChangeRoutes, Found, Join, Member, NodeDown, RouteChange, meta_command::Command,
    route_change::Destination as To,
};
use storage::SledKv;

use super::*;
use crate::raft::conformance_tests::open_meta;

const NODE: u64 = 2;
const ENTRIES: u64 = 300;

/// A cluster's first commands, then changes of routes to a shard and to a node that repeatedly dies
/// and returns.
fn command(index: u64) -> Command {
    let join = |incarnation| {
        Command::Join(Join {
            member: Some(Member {
                node: NODE,
                incarnation,
                ..Member::default()
            }),
        })
    };
    let change = |number: u64| RouteChange {
        filter: format!("t/{}", (index * 31 + number) % 5_000),
        destination: Some(match number % 2 {
            0 => To::Node(NODE),
            _ => To::Shard(3),
        }),
        added: !(index + number).is_multiple_of(5),
        version: index,
        ..RouteChange::default()
    };
    match index {
        1 => Command::Found(Found {
            awaits_restore: false,
            cluster_id: "one".into(),
            shards: 16,
        }),
        2 => join(1),
        index if index % 50 == 0 => Command::NodeDown(NodeDown {
            node: NODE,
            incarnation: index,
            ..NodeDown::default()
        }),
        index if index % 50 == 1 => join(index),
        _ => Command::ChangeRoutes(ChangeRoutes {
            changes: (0..100).map(change).collect(),
            ..ChangeRoutes::default()
        }),
    }
}

fn apply(meta: &Meta, index: u64) {
    let log_id = proto::LogId { leader: None, index };
    let command = MetaCommand {
        command: Some(command(index)),
    };
    let entry = Applied {
        log_id,
        membership: None,
    };
    let response = meta.apply(entry, Some(command.encode_to_vec().into())).unwrap();
    assert!(response.meta.unwrap().accepted, "entry {index}");
}

#[test]
fn a_concurrent_checkpoint_matches_the_state_after_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let kv = Arc::new(SledKv::open(&dir.path().join("state"), 1 << 20).unwrap());
    let meta = open_meta(kv.clone());
    let other = tempfile::tempdir().unwrap();
    let reference = open_meta(Arc::new(
        SledKv::open(&other.path().join("state"), 1 << 20).unwrap(),
    ));
    thread::scope(|scope| {
        let applying = scope.spawn(|| (1..=ENTRIES).for_each(|index| apply(&meta, index)));
        let mut reached = 0;
        while reached < ENTRIES {
            let is_over = applying.is_finished();
            let index = meta.checkpoint().unwrap().log_id.map_or(0, |id| id.index);
            (reached + 1..=index).for_each(|index| apply(&reference, index));
            reached = index;
            assert_eq!(open_meta(kv.clone()).digest(), reference.digest());
            assert!(!is_over || reached == ENTRIES);
        }
    });
}
