//! Tests of a single node: what survives a kill, a checkpoint and a purge, and which requests are
//! refused.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};

use cluster::proto::{
    Acknowledge, Append, Connect, Publication, SequenceRange, ShardCommand, ShardResponse, Subscribe,
    Subscription, shard_command::Command, shard_response::Response,
};
use cluster::{
    Cluster, Config, Epoch, Fetch, Incarnation, ProposeError, Queued, SessionWaker, ShardId, StartError,
    SystemClock,
};

use crate::common::{Notes, connect, request, subscribe, wait_for};

#[derive(Default)]
struct Waker(tokio::sync::Notify);

impl SessionWaker for Waker {
    fn queue_grew(&self) {
        self.0.notify_one();
    }
}

fn config(dir: &Path) -> Config {
    Config {
        data_dir: dir.to_path_buf(),
        shards: 2,
        checkpoint_interval: Duration::from_secs(3600),
        segment_bytes: 1 << 20,
        ..Config::default()
    }
}

async fn start(config: Config) -> Cluster {
    start_noting(config).await.0
}

async fn start_noting(config: Config) -> (Cluster, Arc<Notes>) {
    let notes = Arc::new(Notes::default());
    (
        Cluster::start(config, Arc::new(SystemClock::default()), notes.clone())
            .await
            .unwrap(),
        notes,
    )
}

fn message(topic: &str, number: usize, bytes: usize) -> ShardCommand {
    let mut payload = format!("{number}:").into_bytes();
    payload.resize(bytes.max(payload.len()), b'x');
    let publication = Publication {
        topic: topic.into(),
        payload: payload.into(),
        qos: 1,
        ..Publication::default()
    };
    let append = Append {
        publication: Some(publication),
        ..Append::default()
    };
    ShardCommand {
        fence: None,
        command: Some(Command::Append(append)),
    }
}

async fn publish(
    cluster: &Cluster,
    client: &str,
    topic: &str,
    numbers: std::ops::Range<usize>,
    bytes: usize,
) {
    for number in numbers {
        let response = cluster
            .shards()
            .request(
                cluster.shards().shard_of_client(client),
                message(topic, number, bytes),
            )
            .await
            .unwrap();
        assert!(
            matches!(response.response, Some(Response::Appended(_))),
            "{response:?}"
        );
    }
}

fn number(queued: &Queued) -> usize {
    let text = String::from_utf8_lossy(&queued.publication.payload);
    text.split(':').next().unwrap().parse().unwrap()
}

/// Fetches the whole queue. Also returns how often it had to wait for bodies to be read from disk.
async fn fetch_all(cluster: &Cluster, client: &str, epoch: Epoch) -> (Vec<Queued>, usize) {
    let waker = Arc::new(Waker::default());
    cluster.shards().attach(client, epoch, waker.clone());
    let (mut all, mut from, mut loads) = (Vec::new(), 0, 0);
    loop {
        match cluster.shards().fetch(client, epoch, from, 50, 1 << 20) {
            Fetch::Ready { messages, .. } if messages.is_empty() => break,
            Fetch::Ready {
                messages,
                next_sequence,
            } => {
                all.extend(messages);
                from = next_sequence;
            }
            Fetch::Loading => {
                loads += 1;
                tokio::time::timeout(Duration::from_secs(10), waker.0.notified())
                    .await
                    .expect("bodies are read");
            }
            Fetch::Gone => panic!("the session does not exist"),
        }
    }
    cluster.shards().detach(client, epoch);
    (all, loads)
}

/// A copy of the data directory, as a kill would leave it. The node goes on writing and renaming
/// files, so a copy counts only if nothing has changed meanwhile.
fn crash_image(dir: &Path) -> tempfile::TempDir {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        match copy_at_rest(dir) {
            Ok(image) => return image,
            Err(error) => assert!(Instant::now() < deadline, "copying the data failed: {error}"),
        }
    }
}

fn copy_at_rest(dir: &Path) -> io::Result<tempfile::TempDir> {
    let image = tempfile::tempdir()?;
    let before = list(dir)?;
    for path in before.keys() {
        let target = image.path().join(path.strip_prefix(dir).unwrap());
        if path.is_dir() {
            fs::create_dir(target)?;
        } else {
            fs::copy(path, target)?;
        }
    }
    if list(dir)? != before {
        return Err(io::Error::other("the files have changed"));
    }
    Ok(image)
}

/// The size and the time of the last change of everything below a directory.
fn list(dir: &Path) -> io::Result<BTreeMap<PathBuf, (u64, SystemTime)>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            found.extend(list(&path)?);
        }
        found.insert(path, (metadata.len(), metadata.modified()?));
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread")]
async fn queued_messages_survive_a_kill_without_a_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(config(dir.path())).await;
    let epoch = connect(&cluster, "durable").await.epoch;
    subscribe(&cluster, "durable", Epoch(epoch), "a/#").await;
    publish(&cluster, "durable", "a/b", 0..40, 100).await;

    let image = crash_image(dir.path());
    let (reopened, notes) = start_noting(config(image.path())).await;

    assert_eq!(
        (reopened.node_id(), reopened.incarnation()),
        (cluster.node_id(), Incarnation(2))
    );
    let info = reopened.sessions().session_info("durable").unwrap();
    assert!(!info.connected, "the earlier incarnation's connections are gone");
    assert_eq!(info.queued_messages, 40);
    let epoch = connect(&reopened, "durable").await.epoch;
    let (queued, _) = fetch_all(&reopened, "durable", Epoch(epoch)).await;
    assert_eq!(
        queued.iter().map(number).collect::<Vec<_>>(),
        (0..40).collect::<Vec<_>>()
    );
    assert_eq!(notes.owners_lost.load(Ordering::Relaxed), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn many_sessions_lose_their_connections_with_a_kill_and_expire_afterwards() {
    const SESSIONS: usize = 700;
    let dir = tempfile::tempdir().unwrap();
    let one_shard = |dir: &Path| Config {
        shards: 1,
        ..config(dir)
    };
    let cluster = start(one_shard(dir.path())).await;
    let connecting = (0..SESSIONS).map(|number| {
        let connect = Connect {
            client: format!("c{number}"),
            node: cluster.node_id().0,
            incarnation: cluster.incarnation().0,
            session_expiry_s: 1,
            ..Connect::default()
        };
        request(&cluster, "", Command::Connect(connect))
    });
    futures_util::future::join_all(connecting).await;
    assert_eq!(cluster.shards().totals().connected, SESSIONS as u64);

    let image = crash_image(dir.path());
    let reopened = start(one_shard(image.path())).await;

    assert_eq!(reopened.shards().totals().connected, 0);
    let expired = async {
        while reopened.shards().totals().sessions > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), expired)
        .await
        .expect("all sessions end");
}

/// Acknowledges messages of the client "durable".
async fn acknowledge_up_to(cluster: &Cluster, epoch: Epoch, last: u64) {
    let acknowledge = Acknowledge {
        holds_denied: None,
        outcomes: Vec::new(),
        client: "durable".into(),
        epoch: epoch.0,
        ranges: vec![SequenceRange { first: 0, last }],
    };
    request(cluster, "durable", Command::Acknowledge(acknowledge)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoints_and_purges_keep_queues_and_bodies_over_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let often = Config {
        checkpoint_interval: Duration::from_millis(150),
        ..config(dir.path())
    };
    let cluster = start(often.clone()).await;
    let epoch = connect(&cluster, "durable").await.epoch;
    subscribe(&cluster, "durable", Epoch(epoch), "a/#").await;
    subscribe(&cluster, "durable", Epoch(epoch), "$share/s/x").await;
    let checkpoints = || fs::read(dir.path().join("state/CHECKPOINTS")).unwrap();
    for round in 0..8 {
        let before = checkpoints();
        publish(&cluster, "durable", "a/b", round * 20..(round + 1) * 20, 100_000).await;
        wait_for("a checkpoint is written", || checkpoints() != before).await;
    }
    acknowledge_up_to(&cluster, Epoch(epoch), 9).await;
    cluster.shutdown().await;
    drop(cluster);

    let (reopened, notes) = start_noting(often).await;

    let epoch = connect(&reopened, "durable").await.epoch;
    let (queued, loads) = fetch_all(&reopened, "durable", Epoch(epoch)).await;
    let numbers: Vec<usize> = queued.iter().map(number).collect();
    let first = numbers[0];
    assert!(
        first == 9 || first == 10,
        "acknowledged messages are deleted: {first}"
    );
    assert_eq!(numbers, (first..160).collect::<Vec<_>>());
    assert!(
        queued
            .iter()
            .all(|queued| queued.publication.payload.len() == 100_000)
    );
    assert!(
        loads > 0,
        "the log of the oldest messages is purged, so they come from segments"
    );
    assert_eq!(notes.members.lock().len(), 1);
}

/// The segment files with message bodies.
fn body_files(dir: &Path) -> Vec<std::path::PathBuf> {
    let files = fs::read_dir(dir.join("segments"))
        .unwrap()
        .map(|file| file.unwrap().path());
    files
        .filter(|file| file.to_string_lossy().contains("-bodies-"))
        .collect()
}

/// Publishes messages and stops after two checkpoints, which spill the bodies of queued messages to
/// segments.
async fn spilled(dir: &Path, messages: usize) {
    let cluster = start(config(dir)).await;
    let epoch = connect(&cluster, "durable").await.epoch;
    subscribe(&cluster, "durable", Epoch(epoch), "t").await;
    publish(&cluster, "durable", "t", 0..messages, 1000).await;
    cluster.shutdown().await;
    drop(cluster);
    // A start with a shutdown writes the second checkpoint.
    start(config(dir)).await.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_reads_the_index_and_no_bodies() {
    let dir = tempfile::tempdir().unwrap();
    spilled(dir.path(), 300).await;
    let file = &body_files(dir.path())[0];
    let mut bytes = fs::read(file).unwrap();
    bytes[..300_000].fill(0);
    fs::write(file, bytes).unwrap();

    let cluster = start(config(dir.path())).await;

    // The start did not need the bodies.
    assert_eq!(
        cluster
            .sessions()
            .session_info("durable")
            .unwrap()
            .queued_messages,
        300
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restarts_do_not_keep_bodies_of_finished_messages_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    spilled(dir.path(), 300).await;
    let cluster = start(config(dir.path())).await;
    let epoch = connect(&cluster, "durable").await.epoch;
    let (queued, loads) = fetch_all(&cluster, "durable", Epoch(epoch)).await;
    assert_eq!((queued.len(), loads > 0), (300, true));
    acknowledge_up_to(&cluster, Epoch(epoch), 249).await;
    cluster.shutdown().await;
    drop(cluster);

    assert!(
        bytes_in(&dir.path().join("segments")) < 60_000,
        "50 of 300 bodies are needed"
    );
    let cluster = start(config(dir.path())).await;
    let epoch = connect(&cluster, "durable").await.epoch;
    let (queued, _) = fetch_all(&cluster, "durable", Epoch(epoch)).await;
    assert_eq!(
        queued.iter().map(number).collect::<Vec<_>>(),
        (250..300).collect::<Vec<_>>()
    );
}

fn bytes_in(folder: &Path) -> u64 {
    let entries = fs::read_dir(folder).unwrap();
    entries
        .map(|entry| entry.unwrap().metadata().map_or(0, |file| file.len()))
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn old_log_files_are_removed_even_without_new_entries() {
    const MIB: u64 = 1 << 20;
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        // Usually all of this happens between two checkpoints.
        checkpoint_interval: Duration::from_secs(2),
        log_file_bytes: MIB,
        log_collect_bytes: 2 * MIB,
        ..config(dir.path())
    };
    let cluster = start(config).await;
    let epoch = connect(&cluster, "durable").await.epoch;
    subscribe(&cluster, "durable", Epoch(epoch), "t").await;
    publish(&cluster, "durable", "t", 0..12, MIB as usize).await;
    acknowledge_up_to(&cluster, Epoch(epoch), 11).await;

    let log = dir.path().join("log");
    wait_for("the log has shrunk", || bytes_in(&log) <= 6 * MIB).await;
}

fn resident_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() >> 10
}

/// Set in a separate process that only measures the start.
const START_ONLY: &str = "FLOTILLA_MEASURE_START";

/// Measures the memory of a long backlog and of a start with it: 200,000 messages of 1,000 bytes
/// for ten sessions.
/// `cargo xtask test --show what_a_long_backlog_costs`
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn what_a_long_backlog_costs() {
    let clients: Vec<String> = (0..10).map(|number| format!("away-{number}")).collect();
    let measured = |dir: &Path| Config {
        shards: 16,
        queue_memory_bytes: 64 << 20,
        checkpoint_interval: Duration::from_millis(500),
        ..config(dir)
    };
    if let Ok(dir) = std::env::var(START_ONLY) {
        let before = Instant::now();
        let cluster = start(measured(Path::new(&dir))).await;
        println!("start: {:?}, {} MiB resident", before.elapsed(), resident_mib());
        assert_eq!(cluster.shards().totals().queued_messages, 200_000);
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(measured(dir.path())).await;
    for client in &clients {
        let epoch = connect(&cluster, client).await.epoch;
        subscribe(&cluster, client, Epoch(epoch), client).await;
    }
    println!("empty: {} MiB resident", resident_mib());
    for round in 0..200 {
        for client in &clients {
            let commands = (0..100)
                .map(|number| message(client, round * 100 + number, 1000))
                .collect();
            let (done, stored) = tokio::sync::oneshot::channel();
            let report = Box::new(move |result: Result<_, _>| done.send(result.is_ok()).unwrap());
            cluster
                .shards()
                .propose_batch(cluster.shards().shard_of_client(client), commands, report);
            assert!(stored.await.unwrap());
        }
    }
    println!("published: {} MiB resident", resident_mib());
    cluster.shutdown().await;
    println!("checkpointed: {} MiB resident", resident_mib());
    drop(cluster);
    for _ in 0..2 {
        let start = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--ignored", "--nocapture", "what_a_long_backlog_costs"])
            .env(START_ONLY, dir.path())
            .status();
        assert!(start.unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bodies_beyond_the_memory_budget_are_read_from_disk_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(Config {
        queue_memory_bytes: 64 << 10,
        ..config(dir.path())
    })
    .await;
    let epoch = connect(&cluster, "slow").await.epoch;
    subscribe(&cluster, "slow", Epoch(epoch), "t").await;
    publish(&cluster, "slow", "t", 0..300, 4000).await;

    let (queued, loads) = fetch_all(&cluster, "slow", Epoch(epoch)).await;

    assert_eq!(
        queued.iter().map(number).collect::<Vec<_>>(),
        (0..300).collect::<Vec<_>>()
    );
    assert!(loads > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_fences_the_earlier_connection() {
    let dir = tempfile::tempdir().unwrap();
    let (cluster, notes) = start_noting(config(dir.path())).await;
    let first = connect(&cluster, "phone").await.epoch;
    let second = connect(&cluster, "phone").await.epoch;

    assert!(second > first);
    assert_eq!(notes.owners_lost.load(Ordering::Relaxed), 1);
    assert!(matches!(
        cluster.shards().fetch("phone", Epoch(first), 0, 10, 1000),
        Fetch::Gone
    ));
    assert!(matches!(
        cluster.shards().fetch("phone", Epoch(second), 0, 10, 1000),
        Fetch::Ready { .. }
    ));
    let stale = Subscribe {
        client: "phone".into(),
        epoch: first,
        subscriptions: vec![Subscription::default()],
    };
    assert!(matches!(
        request(&cluster, "phone", Command::Subscribe(stale)).await,
        Response::Rejected(_)
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_durable_subscription_routes_its_topics_to_its_shard() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(config(dir.path())).await;
    let mut before = cluster.routes().changes().stamp("a/b");
    let epoch = connect(&cluster, "durable").await.epoch;
    subscribe(&cluster, "durable", Epoch(epoch), "a/+").await;

    let shards = ["a/b", "b/b"].map(|topic| cluster.routes().destinations(topic).shards);

    assert_eq!(
        shards,
        [vec![cluster.shards().shard_of_client("durable")], vec![]]
    );
    assert!(!cluster.routes().changes().renew(&mut before, "a/b"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_is_refused_and_so_is_another_number_of_shards() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(config(dir.path())).await;
    let impatient = Config {
        data_dir_wait: Duration::ZERO,
        ..config(dir.path())
    };
    let again = Cluster::start(
        impatient,
        Arc::new(SystemClock::default()),
        Arc::new(Notes::default()),
    )
    .await;
    let Err(StartError::Storage(reason)) = again else {
        panic!("the proposal was not refused")
    };
    assert!(reason.contains("used by another process"), "{reason}");
    cluster.shutdown().await;
    drop(cluster);

    let more = Config {
        shards: 3,
        ..config(dir.path())
    };
    let differs = Cluster::start(more, Arc::new(SystemClock::default()), Arc::new(Notes::default())).await;

    assert!(matches!(
        differs,
        Err(StartError::ShardsDiffer {
            found: 2,
            configured: 3
        })
    ));
}

// The test uses a single thread, so nothing leaves the queue while it is being filled.
#[tokio::test]
async fn a_full_proposal_queue_is_congested_then_busy_and_recovers() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(Config {
        proposal_queue_bytes: 100_000,
        ..config(dir.path())
    })
    .await;
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1000);
    let mut congested = false;
    for number in 0..400 {
        let sender = sender.clone();
        let done = move |result: Result<ShardResponse, ProposeError>| sender.try_send(result).unwrap();
        cluster
            .shards()
            .propose(ShardId(0), message("t", number, 10_000), Box::new(done));
        congested |= cluster.shards().is_congested(ShardId(0));
    }
    drop(sender);
    let mut results = Vec::new();
    while let Some(result) = receiver.recv().await {
        results.push(result);
    }

    assert!(congested);
    assert_eq!(results.len(), 400, "every proposal has an answer");
    assert!(results.iter().any(Result::is_ok));
    assert!(results.contains(&Err(ProposeError::Busy)));
    wait_for("the congestion ends", || {
        !cluster.shards().is_congested(ShardId(0))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_shutdown_proposals_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(config(dir.path())).await;
    cluster.shutdown().await;

    let refused = cluster.shards().request(ShardId(0), message("t", 0, 10)).await;

    assert_eq!(refused, Err(ProposeError::Stopping));
    assert!(!cluster.is_ready());
}
