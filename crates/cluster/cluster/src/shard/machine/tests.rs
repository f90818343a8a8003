//! Tests of a shard's state machine: notices to other nodes, and growth between checkpoints.

use std::sync::Arc;

use cluster_proto::raft::{LogId, entry::Payload};
use cluster_proto::{
    Append, Connect, NodeId, Publication, ShardEntry, ShardId, Subscribe, Subscription, Will,
    shard_command::Command,
};
use cluster_state::Effect;
use parking_lot::Mutex;
use prost::Message;
use tempfile::TempDir;

use super::{RemoteOwners, Shard, ShardContext};
use crate::base::Config;
use crate::node::Cluster;
use crate::raft::conformance_tests::Nobody;
use crate::raft::{Applied, Machine};
use crate::time::SystemClock;

/// Records the notices of a leader.
#[derive(Default)]
struct Told(Mutex<Vec<(NodeId, Arc<str>)>>);

impl RemoteOwners for Told {
    fn leads(&self, _: ShardId) -> bool {
        true
    }

    fn queues_grew(&self, _: ShardId, sessions: Vec<(NodeId, Arc<str>)>) {
        self.0.lock().extend(sessions);
    }

    fn is_alone(&self) -> bool {
        false
    }
}

/// Starts a single node with one shard. Keep the directory until the node is dropped.
pub(super) async fn single_shard() -> (TempDir, Cluster) {
    let files = tempfile::tempdir().unwrap();
    let config = Config {
        data_dir: files.path().to_path_buf(),
        shards: 1,
        ..Config::default()
    };
    let cluster = Cluster::start(config, Arc::new(SystemClock::default()), Arc::new(Nobody)).await;
    (files, cluster.unwrap())
}

fn apply(shard: &Shard, index: u64, command: Command) {
    apply_all(shard, index, vec![command]);
}

fn apply_all(shard: &Shard, index: u64, commands: Vec<Command>) {
    let entry = ShardEntry {
        commands: commands.into_iter().map(crate::shard::command).collect(),
        ..ShardEntry::default()
    };
    let place = Applied {
        log_id: LogId {
            index,
            ..LogId::default()
        },
        membership: None,
    };
    shard.apply(place, Some(entry.encode_to_vec().into())).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_sends_notices_from_its_first_entry_on() {
    let (_files, cluster) = single_shard().await;
    let told = Arc::new(Told::default());
    let node = ShardContext {
        remote_owners: told.clone(),
        ..cluster.shards().context.clone()
    };
    let group = 9;
    let shard = Shard::open(
        ShardId(0),
        group,
        node,
        cluster.shards().log.group(group).unwrap(),
    )
    .unwrap();
    shard.enable_effects(false);
    let connect = Command::Connect(Connect {
        client: "far".into(),
        node: 2,
        session_expiry_s: 60,
        ..Connect::default()
    });
    apply(&shard, 1, connect);

    let client: Arc<str> = "far".into();
    shard.deliver(vec![Effect::QueueGrew {
        client: client.clone(),
        node: 2,
        epoch: 1,
    }]);

    assert_eq!(*told.0.lock(), [(NodeId(2), client)]);
}

/// Applies the entry of a client that connects with a will of this size.
fn connect_with_will(shard: &Shard, index: u64, bytes: usize) {
    let publication = Publication {
        payload: vec![7; bytes].into(),
        ..Publication::default()
    };
    let connect = Connect {
        client: "sensor".into(),
        session_expiry_s: 60,
        will: Some(Will {
            publication: Some(publication),
            delay_s: 60,
            ..Will::default()
        }),
        ..Connect::default()
    };
    apply(shard, index, Command::Connect(connect));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_growth_since_the_last_checkpoint_is_unsaved() {
    let (_files, cluster) = single_shard().await;
    let shards = cluster.shards();
    let log = shards.log.group(9).unwrap();
    let open = || Shard::open(ShardId(0), 9, shards.context.clone(), log.clone()).unwrap();
    let shard = open();
    connect_with_will(&shard, 1, 1_000);
    connect_with_will(&shard, 2, 1_000);
    assert_eq!(shard.unsaved_growth(), 1_000, "replaced data counts once");
    shard.prepare_checkpoint().unwrap();
    connect_with_will(&shard, 3, 1_200);
    assert_eq!(shard.unsaved_growth(), 1_200, "the checkpoint is not written yet");
    shard.checkpoint().unwrap();
    assert_eq!(shard.unsaved_growth(), 200);
    assert_eq!(open().unsaved_growth(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_has_left_its_queue_needs_no_room_for_a_checkpoint() {
    const PICTURE_BYTES: u64 = 100_000;
    let (_files, cluster) = single_shard().await;
    let shards = cluster.shards();
    let log = shards.log.group(9).unwrap();
    let shard = Shard::open(ShardId(0), 9, shards.context.clone(), log).unwrap();
    let clean_start = Command::Connect(Connect {
        client: "recorder".into(),
        clean_start: true,
        session_expiry_s: 60,
        ..Connect::default()
    });
    let subscribe = Subscribe {
        client: "recorder".into(),
        epoch: 1,
        subscriptions: vec![Subscription {
            filter: "pictures".into(),
            qos: 1,
            ..Subscription::default()
        }],
    };
    let append = Append {
        publication: Some(Publication {
            topic: "pictures".into(),
            payload: vec![7; PICTURE_BYTES as usize].into(),
            qos: 1,
            ..Publication::default()
        }),
        ..Append::default()
    };
    apply(&shard, 1, clean_start.clone());
    apply(&shard, 2, Command::Subscribe(subscribe));
    apply(&shard, 3, Command::Append(append));
    assert!(shard.unwritten_bytes() > PICTURE_BYTES);

    apply(&shard, 4, clean_start);

    assert!(shard.unwritten_bytes() < PICTURE_BYTES / 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_stamps_its_entries_with_the_protocol() {
    let (_files, cluster) = single_shard().await;
    let tick = crate::shard::command(Command::Tick(cluster_proto::Tick::default()));
    cluster.shards().request(ShardId(0), tick).await.unwrap();
    let log = cluster.shards().replicas().next().unwrap().log.clone();
    let last = log.state().last.unwrap().index;
    let payload = log.entries(last..last + 1).unwrap().pop().unwrap().payload;
    let Some(Payload::Normal(entry)) = payload else {
        panic!("{payload:?}");
    };
    assert_eq!(ShardEntry::decode(entry).unwrap().protocol, crate::PROTOCOL);
}

/// More messages than are listed at once.
const LONG_QUEUE: u64 = 70_000;

/// Applies the entries 1 to 3, which give `recorder` a long queue.
fn fill_long_queue(shard: &Shard) {
    let connect = Connect {
        client: "recorder".into(),
        session_expiry_s: 60,
        ..Connect::default()
    };
    let subscribe = Subscribe {
        client: "recorder".into(),
        epoch: 1,
        subscriptions: vec![Subscription {
            filter: "t".into(),
            qos: 1,
            ..Subscription::default()
        }],
    };
    apply(shard, 1, Command::Connect(connect));
    apply(shard, 2, Command::Subscribe(subscribe));
    let append = Command::Append(Append {
        publication: Some(Publication {
            topic: "t".into(),
            qos: 1,
            ..Publication::default()
        }),
        ..Append::default()
    });
    apply_all(shard, 3, vec![append; LONG_QUEUE as usize]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_long_queue_is_small_in_memory_and_complete() {
    let (_files, cluster) = single_shard().await;
    let shards = cluster.shards();
    let open = |group| {
        Shard::open(
            ShardId(0),
            group,
            shards.context.clone(),
            shards.log.group(group).unwrap(),
        )
        .unwrap()
    };
    let sender = open(9);
    fill_long_queue(&sender);
    sender.prepare_checkpoint().unwrap();
    let needed = sender.disk.lock().prepared.as_ref().unwrap().needed.clone();
    assert!(sender.read(|state| state.live_messages_up_to(3).eq(needed)));
    sender.checkpoint().unwrap();

    let snapshot = super::snapshot::read_state(&sender.disk.lock()).unwrap();
    let bytes = snapshot.encoded_len() + size_of_val(&snapshot.records[..]);
    assert!((bytes as u64) < 40 * LONG_QUEUE, "{bytes}");
    let receiver = open(10);
    receiver.install(snapshot, None).unwrap();
    assert_eq!(receiver.totals().queued_messages, LONG_QUEUE);
    let digest = cluster_state::ShardState::digest;
    assert_eq!(receiver.read(digest), sender.read(digest));

    // Deleting stored messages brings the next checkpoint closer, although its entry is short.
    let end = cluster_proto::EndSession {
        client: "recorder".into(),
        ..Default::default()
    };
    apply(&receiver, 4, Command::EndSession(end));
    assert!(receiver.log_bytes() > 100 * LONG_QUEUE);
}
