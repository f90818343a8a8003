//! A cluster never fills itself. Three nodes on small, unequal volumes get one kind of data until
//! they refuse it. They are killed, start again with all of it, delete it, and store again.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::{Acknowledgement, Packet, ReasonCode};
use serde_json::Value;
use test_cluster::*;
use tokio::task::block_in_place;

use crate::small_disk::SmallDisk;

const DISKS_MIB: [u64; 3] = [160, 128, 192];
/// The smallest disk takes at least this much data. The rest is for the log and the reserve.
const STORED_MIN: usize = 24 << 20;
/// More than any of the disks can hold.
const STORED_MAX: usize = 200 << 20;
/// The size of each item. Wills and filters cannot be larger than 64 KiB.
const ITEM: usize = 60_000;
/// The largest size of properties that a receipt repeats.
const RECEIPT: usize = 15_000;
/// A refusal is final if it lasts this long. A node also refuses for a moment after a burst, and a
/// checkpoint may free some room.
const REFUSED_FOR: Duration = Duration::from_secs(5);
const WITHIN: Duration = Duration::from_secs(60);
const GROUP: &str = "$share/workers/orders";

/// No other limit refuses anything first.
const CONFIG: &str = "
[mqtt]
delayed_messages = true
receipts = ['commands/#']
[limits]
topic_bytes_max = 65535
[queues]
disk_bytes_max = '10GiB'
bytes_max = '1GiB'
";

#[derive(Clone, Copy, Debug)]
enum Kind {
    Queues,
    WithoutPubrel,
    Retained,
    Timers,
    Wills,
    Receipts,
    Subscriptions,
    DeadLetters,
}

impl Kind {
    /// Its `kind` in `flotilla_room_used_bytes`, and the size of an item.
    fn shown_as(self) -> (&'static str, usize) {
        match self {
            Self::Queues | Self::WithoutPubrel => ("queues", ITEM),
            Self::Receipts => ("queues", RECEIPT),
            Self::Retained => ("retained", ITEM),
            Self::Timers => ("timers", ITEM),
            Self::Wills | Self::Subscriptions => ("sessions", ITEM),
            Self::DeadLetters => ("streams", ITEM),
        }
    }

    /// The command that deletes all items.
    fn deletion(self) -> String {
        match self {
            Self::Retained => "retained delete --filter 'state/#'".to_owned(),
            Self::Timers => "timers cancel --filter 'alarms/#'".to_owned(),
            Self::DeadLetters => format!("shares dead-letters discard {GROUP} --all"),
            _ => "sessions delete --prefix device-".to_owned(),
        }
    }

    /// Stores one item through a node. Returns false if it was refused.
    async fn store(self, cluster: &Cluster, number: usize) -> Result<bool> {
        let node = number % 3;
        let device = ConnectOptions::v5(format!("device-{number}")).persistent();
        let item = |topic: &str| Message::new(topic, vec![7; ITEM]).qos(1);
        let message = match self {
            Self::Queues => {
                let topic = format!("files/{}", number % 20);
                let device = ConnectOptions::v5(format!("device-{}", number % 20)).persistent();
                if !leave_subscribed(cluster, node, device, &topic).await? {
                    return Ok(false);
                }
                item(&topic)
            }
            Self::WithoutPubrel => {
                return leave_unreleased(cluster, node, device, item("nobody").qos(2)).await;
            }
            Self::Retained => item(&format!("state/{number}")).retain(),
            Self::Timers => item(&format!("$delayed/3600/alarms/{number}")),
            Self::Wills => {
                let device = device.delayed_will(item("gone"), 3600);
                return Ok(admitted(cluster, node, device).await?.is_some());
            }
            Self::Receipts => {
                let back_end = ConnectOptions::v5("device-back-end").persistent();
                if !leave_subscribed(cluster, node, back_end, "$SYS/receipts/#").await? {
                    return Ok(false);
                }
                let command = Message::new("commands/nobody", "open").qos(1);
                command.user_property("note", &"x".repeat(RECEIPT))
            }
            Self::Subscriptions => {
                let filter = format!("{number}/{}", "x".repeat(ITEM));
                return leave_subscribed(cluster, node, device, &filter).await;
            }
            Self::DeadLetters => return make_dead_letter(cluster, node, item("orders")).await,
        };
        is_accepted(client(cluster, node, "office").await?.publish(message).await?)
    }
}

fn is_accepted(code: ReasonCode) -> Result<bool> {
    ensure!(!code.is_error() || code == ReasonCode::QuotaExceeded, "{code:?}");
    Ok(!code.is_error())
}

/// Connects a client. Returns `None` if it is refused for lack of room.
async fn admitted(cluster: &Cluster, node: usize, options: ConnectOptions) -> Result<Option<Client>> {
    let mut client = Client::open(cluster.mqtt_addr(node)).await?;
    client.send_connect(options).await?;
    let code = client.expect_connack().await?.reason_code;
    Ok(is_accepted(code)?.then_some(client))
}

async fn leave_subscribed(
    cluster: &Cluster,
    node: usize,
    options: ConnectOptions,
    filter: &str,
) -> Result<bool> {
    // With room for one message in flight, a returning device gets little of its queue.
    let Some(mut client) = admitted(cluster, node, options.receive_maximum(1)).await? else {
        return Ok(false);
    };
    let code = client.subscribe(filter, 1).await?;
    client.disconnect().await?;
    is_accepted(code)
}

async fn leave_unreleased(
    cluster: &Cluster,
    node: usize,
    options: ConnectOptions,
    message: Message,
) -> Result<bool> {
    let Some(mut client) = admitted(cluster, node, options).await? else {
        return Ok(false);
    };
    let packet_id = client.send_publish(message).await?.context("no packet id")?;
    is_accepted(client.expect_pubrec(packet_id).await?.reason_code)
}

async fn make_dead_letter(cluster: &Cluster, node: usize, message: Message) -> Result<bool> {
    if !is_accepted(client(cluster, node, "office").await?.publish(message).await?)? {
        return Ok(false);
    }
    let mut worker = client(cluster, node, "worker").await?;
    subscribe(&mut worker, GROUP, 1).await?;
    let packet_id = worker.expect_publish().await?.packet_id.context("no packet id")?;
    let refusal = Acknowledgement::new(packet_id, ReasonCode::PayloadFormatInvalid);
    worker.send(&Packet::PubAck(refusal)).await?;
    worker.disconnect().await?;
    Ok(true)
}

/// The cluster is declared first, so it ends before its disks are unmounted.
struct SmallCluster {
    cluster: Cluster,
    _disks: Vec<SmallDisk>,
}

impl SmallCluster {
    fn start() -> Result<Self> {
        let mut cluster = Cluster::prepare(ClusterOptions::of(3, CONFIG))?;
        let mount = |node| SmallDisk::mount(&cluster.data_dir(node), DISKS_MIB[node]);
        let disks = (0..3).map(mount).collect::<Result<_>>()?;
        block_in_place(|| cluster.launch_all(WITHIN))?;
        Ok(Self {
            cluster,
            _disks: disks,
        })
    }

    fn ctl(&self, line: &str) -> Result<String> {
        block_in_place(|| harness::ctl(self.cluster.admin_addr(0), line, ""))
    }

    /// Stores items until they are refused. Returns the number of accepted ones.
    async fn fill(&self, kind: Kind) -> Result<usize> {
        let mut accepted = 0;
        while accepted * kind.shown_as().1 < STORED_MAX {
            let mut stored = Ok(false);
            let is_not_refused = async || {
                stored = kind.store(&self.cluster, accepted).await;
                !matches!(stored, Ok(false))
            };
            if wait_for(is_not_refused, REFUSED_FOR).await.is_err() {
                return Ok(accepted);
            }
            stored.with_context(|| self.ctl("overview").unwrap_or_default())?;
            accepted += 1;
        }
        bail!("{accepted} items were accepted, more than the disks hold")
    }

    /// Kills all nodes and starts them. Each must have this many bytes of a kind afterwards.
    async fn restart_with(&mut self, kind: &str, bytes: usize) -> Result<()> {
        let cluster = &mut self.cluster;
        for node in cluster.all() {
            let is_serving = cluster.is_running(node) && cluster.is_ready(node);
            ensure!(is_serving, "node {node} has stopped: {}", cluster.log(node));
        }
        for node in cluster.all() {
            cluster.kill9(node);
        }
        block_in_place(|| cluster.launch_all(WITHIN))?;
        let series = format!("flotilla_room_used_bytes{{resource=\"disk\",kind=\"{kind}\"}}");
        for node in cluster.all() {
            let stored = || cluster.metric(node, &series).unwrap_or_default();
            let is_whole = wait_for(async || stored() >= bytes as f64, WITHIN).await;
            is_whole.with_context(|| format!("node {node} has {} of {bytes} bytes", stored()))?;
        }
        Ok(())
    }

    /// Waits until all nodes have got much of their room back, and stores some items. The first
    /// megabytes are not enough, since freeing the rest takes room for a moment.
    async fn store_again(&self, kind: Kind) -> Result<()> {
        let cluster = &self.cluster;
        let has_room = |node| {
            let left = cluster.metric(node, "flotilla_room_left_bytes{resource=\"disk\"}");
            cluster.metric(node, "flotilla_room_refusing").ok() == Some(0.0)
                && left.is_ok_and(|bytes| bytes > (STORED_MIN / 2) as f64)
        };
        let is_free = wait_for(async || cluster.all().into_iter().all(has_room), WITHIN).await;
        is_free.with_context(|| self.ctl("overview").unwrap_or_default())?;
        for number in 0..30 {
            let is_stored = kind.store(cluster, number).await?;
            let overview = || cluster.admin_get(1, "/api/v1/overview").unwrap_or_default();
            ensure!(
                is_stored,
                "item {number} was refused: {}{}",
                self.ctl("refusals")?,
                overview()
            );
        }
        Ok(())
    }
}

async fn fill_restart_and_delete(kind: Kind) -> Result<()> {
    let mut small = SmallCluster::start()?;
    small.ctl(&format!("shares declare {GROUP}"))?;
    let accepted = small.fill(kind).await?;
    let (shown_as, size) = kind.shown_as();
    // A filter takes four times its length on disk: once in its shard, and three times as a route.
    let copies = if matches!(kind, Kind::Subscriptions) { 4 } else { 1 };
    ensure!(
        accepted * size * copies >= STORED_MIN,
        "refused after only {accepted} items: {}{}",
        small.ctl("refusals")?,
        small.cluster.admin_get(1, "/api/v1/overview")?
    );
    small.restart_with(shown_as, accepted * size).await?;
    small.ctl(&kind.deletion())?;
    small.store_again(kind).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn queues_of_absent_devices_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::Queues).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn messages_without_pubrel_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::WithoutPubrel).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn retained_messages_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::Retained).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn timers_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::Timers).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn wills_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::Wills).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn receipts_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::Receipts).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn subscriptions_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::Subscriptions).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn dead_letters_stop_no_node() -> Result<()> {
    fill_restart_and_delete(Kind::DeadLetters).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn the_restore_of_a_larger_cluster_stops_no_node() -> Result<()> {
    let large = block_in_place(|| Broker::start(BrokerOptions::alone()))?;
    let mut office = Client::connect(large.mqtt_addr(), ConnectOptions::v5("office")).await?;
    for number in 0..(DISKS_MIB[1] << 20) / ITEM as u64 {
        let state = Message::new(&format!("state/{number}"), vec![b'x'; ITEM]);
        office.publish(state.qos(1).retain()).await?;
    }
    let mut small = SmallCluster::start()?;
    let file = small.cluster.files().join("backup").display().to_string();
    block_in_place(|| harness::ctl(large.admin_addr(), &format!("backup '{file}'"), ""))?;
    drop(large);

    let refusal = small
        .ctl(&format!("restore '{file}'"))
        .err()
        .context("it fitted")?;
    ensure!(
        refusal.to_string().contains("disk has too little room"),
        "{refusal}"
    );
    small.restart_with("retained", STORED_MIN).await?;
    small.ctl(&Kind::Retained.deletion())?;
    small.store_again(Kind::Retained).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn connected_devices_are_served_while_absent_ones_are_above_their_share() -> Result<()> {
    let small = SmallCluster::start()?;
    let cluster = &small.cluster;
    let absent = ConnectOptions::v5("device-0").persistent();
    ensure!(leave_subscribed(cluster, 0, absent, "commands/all").await?);
    small.fill(Kind::Queues).await?;
    let refused = |node| cluster.metric(node, "flotilla_rate_limited_total{kind=\"fair_share\"}");
    let refused_before = [refused(0)?, refused(1)?];
    let mut here = persistent(cluster, 1, "here").await?;
    subscribe(&mut here, "commands/all", 1).await?;
    let mut office = client(cluster, 2, "office").await?;
    subscribe(&mut office, "$SYS/receipts/dropped/#", 1).await?;

    // Checkpoints may have made some room, which the first messages take.
    let command = "x".repeat(4 * ITEM);
    let receipt = loop {
        publish(&mut office, "commands/all", &command, 1).await?;
        expect_text(&mut here, &command).await?;
        if let Some(receipt) = office.receive_all().await?.pop() {
            break serde_json::from_slice::<Value>(&receipt.publication.payload())?;
        }
    };
    ensure!(
        receipt["receiver"] == "device-0" && receipt["reason"] == "no_room",
        "{receipt}"
    );

    let only_for_absent = || Message::new("files/0", &command);
    let mut exact = persistent(cluster, 0, "exact").await?;
    while is_accepted(exact.publish(only_for_absent().qos(2)).await?)? {}
    let mut old = Client::connect(cluster.mqtt_addr(1), ConnectOptions::v311("old")).await?;
    while old.publish(only_for_absent().qos(1)).await.is_ok() {}
    for node in [0, 1] {
        ensure!(
            refused(node)? > refused_before[node],
            "node {node} has refused for another reason"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_full_cluster_accepts_what_adds_nothing() -> Result<()> {
    let small = SmallCluster::start()?;
    let cluster = &small.cluster;
    small.ctl("streams declare log log --bytes-max 1MiB --partitions 1")?;
    let mut office = client(cluster, 0, "logger").await?;
    let item = "x".repeat(ITEM);
    for _ in 0..40 {
        publish(&mut office, "log", &item, 1).await?;
    }
    office.publish(Message::new("lamp", "on").qos(1).retain()).await?;
    small.fill(Kind::Retained).await?;

    ensure!(is_accepted(
        office
            .publish(Message::new("lamp", "off").qos(1).retain())
            .await?
    )?);
    for _ in 0..100 {
        publish(&mut office, "log", &item, 1)
            .await
            .context("a rotating stream")?;
        publish(&mut office, "nobody", &item, 1)
            .await
            .context("a message that nobody stores")?;
    }
    ensure!(
        Kind::Retained.store(cluster, 0).await?,
        "a replacement was refused"
    );
    let with_will = ConnectOptions::v5("sensor").will(Message::new("gone", "offline").qos(1));
    ensure!(
        admitted(cluster, 1, with_will).await?.is_some(),
        "a small will was refused"
    );
    small.ctl("bans add --client intruder")?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn timers_that_multiply_beyond_the_disks_fire_as_their_receivers_make_room() -> Result<()> {
    const DEVICES: usize = 40;
    const TIMERS: usize = 200;
    let mut small = SmallCluster::start()?;
    let device = |number| ConnectOptions::v5(format!("device-{number}")).persistent();
    for number in 0..DEVICES {
        ensure!(leave_subscribed(&small.cluster, 0, device(number), "alarms/#").await?);
    }
    let mut office = client(&small.cluster, 0, "office").await?;
    for number in 0..TIMERS {
        publish(
            &mut office,
            &format!("$delayed/5/alarms/{number}"),
            &"x".repeat(ITEM),
            1,
        )
        .await?;
    }
    let is_full = async || small.cluster.metric(0, "flotilla_room_refusing").ok() == Some(2.0);
    wait_for(is_full, WITHIN).await?;
    small.restart_with("queues", STORED_MIN).await?;

    let mut readers = tokio::task::JoinSet::new();
    for number in 0..DEVICES {
        let mut reader = Client::connect(small.cluster.mqtt_addr(number % 3), device(number)).await?;
        readers.spawn(async move {
            let mut topics = BTreeSet::new();
            while topics.len() < TIMERS {
                // The next timers may wait for room for longer than one `receive` does.
                if let Ok(alarm) = reader.receive().await {
                    topics.insert(alarm.publication.topic().as_str().to_owned());
                } else {
                    reader.ping().await?;
                }
            }
            anyhow::Ok(())
        });
    }
    let results = tokio::time::timeout(3 * WITHIN, readers.join_all()).await;
    let results = results.with_context(|| small.ctl("overview").unwrap_or_default())?;
    results.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn an_import_of_too_many_users_stops_no_node() -> Result<()> {
    let mut small = SmallCluster::start()?;
    let name = |number: usize| format!("{number:0200}");
    let rows: String = (0..400_000)
        .map(|number| format!("{},{number:032}\n", name(number)))
        .collect();
    let file = small.cluster.files().join("users.csv");
    std::fs::write(&file, format!("name,password\n{rows}"))?;
    let import = format!("users import --fast-hash '{}'", file.display());
    let refusal = small.ctl(&import).err().context("they fitted")?;
    ensure!(
        refusal.to_string().contains("the disk is nearly full"),
        "{refusal}"
    );

    small.restart_with("users", 1 << 20).await?;
    let admin = small.cluster.admin_addr(0);
    block_in_place(|| harness::ctl(admin, &format!("users passwd {}", name(0)), "another password"))?;
    small.ctl(&format!("users remove {} {}", name(1), name(2)))?;
    let device = ConnectOptions::v5("device").credentials(&name(0), b"another password");
    ensure!(admitted(&small.cluster, 0, device).await?.is_some());
    Ok(())
}
