//! A node whose disk other programs use too, or whose file system hides its end.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions, LIMIT, Message, wait_for};
use mqtt_codec::ReasonCode;
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::block_in_place;

use crate::small_disk::SmallDisk;

const ITEM: usize = 100_000;
const GROUP: &str = "$share/workers/orders";
/// Longer than the interval at which a node probes a disk that has refused a write.
const WITHIN: Duration = Duration::from_secs(40);

/// The node is declared first, so it ends before its disk is unmounted.
struct SharedNode {
    broker: Broker,
    disk: SmallDisk,
    _files: TempDir,
}

impl SharedNode {
    /// `options` are those of tmpfs.
    fn start(options: &str) -> Result<Self> {
        Self::start_on(|at| SmallDisk::mount_with(at, options))
    }

    fn start_on(mount: impl FnOnce(&Path) -> Result<SmallDisk>) -> Result<Self> {
        let files = TempDir::with_prefix("flotilla-test-")?;
        let disk = mount(&files.path().join("data"))?;
        let options = BrokerOptions {
            data_dir: Some(disk.path().to_owned()),
            ..BrokerOptions::alone()
        };
        Ok(Self {
            broker: block_in_place(|| Broker::start(options))?,
            disk,
            _files: files,
        })
    }

    fn ctl(&self, line: &str) -> Result<String> {
        block_in_place(|| harness::ctl(self.broker.admin_addr(), line, ""))
    }

    fn disk_outlook(&self) -> Result<Value> {
        let text = block_in_place(|| self.broker.admin_get("/api/v1/overview"))?;
        Ok(serde_json::from_str::<Value>(&text)?["nodes"][0]["resources"]["disk"].take())
    }

    async fn wait_for_limit(&self, limit: &str) -> Result<()> {
        let is_named = async || self.disk_outlook().is_ok_and(|outlook| outlook["limit"] == limit);
        let named = wait_for(is_named, WITHIN).await;
        named.with_context(|| format!("{:?}", self.disk_outlook()))
    }

    async fn connect(&self, options: ConnectOptions) -> Result<Client> {
        Client::connect(self.broker.mqtt_addr(), options).await
    }
}

fn item(topic: &str) -> Message {
    Message::new(topic, vec![7; ITEM]).qos(1)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_log_gives_way_to_other_files_and_nothing_is_refused() -> Result<()> {
    let node = SharedNode::start("size=600m")?;
    let mut recorder = node.connect(ConnectOptions::v5("recorder").persistent()).await?;
    recorder.subscribe("pictures", 1).await?;
    let mut camera = node.connect(ConnectOptions::v5("camera")).await?;
    for left_mib in [500, 40] {
        node.disk.leave_free(left_mib << 20)?;
        for number in 0..900 {
            let answer = camera.publish(item("pictures")).await?;
            ensure!(
                answer == ReasonCode::Success,
                "picture {number}: {}",
                node.disk_outlook()?
            );
            recorder.receive().await?;
        }
    }
    let is_small = async || node.disk.free_bytes().is_ok_and(|free| free > 50 << 20);
    wait_for(is_small, LIMIT).await.context("the log keeps its size")
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_backlog_refuses_and_loses_nothing_when_other_files_shrink_its_budget() -> Result<()> {
    const BEFORE: usize = 900;
    let mut node = SharedNode::start("size=600m")?;
    node.ctl(&format!("shares declare {GROUP}"))?;
    let mut office = node.connect(ConnectOptions::v5("office")).await?;
    for _ in 0..BEFORE {
        ensure!(office.publish(item("orders")).await? == ReasonCode::Success);
    }
    node.wait_for_limit("queues.disk_bytes_max").await?;
    node.disk.leave_free(60 << 20)?;
    block_in_place(|| node.broker.restart())?;
    let mut office = node.connect(ConnectOptions::v5("office")).await?;
    let mut accepted = BEFORE;
    while office.publish(item("orders")).await? == ReasonCode::Success {
        accepted += 1;
        // The budget is enforced once a second, and the disk must not be full first.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let refused = "flotilla_rate_limited_total{kind=\"disk\"}";
    ensure!(node.broker.metric(refused)? == 0.0, "the disk has filled up");

    let mut worker = node.connect(ConnectOptions::v5("worker")).await?;
    worker.subscribe(GROUP, 1).await?;
    for number in 0..accepted {
        worker
            .receive()
            .await
            .with_context(|| format!("order {number} of {accepted}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mount", ignore = "needs the right to mount a file system")]
async fn a_disk_without_inodes_is_full_until_some_are_free() -> Result<()> {
    let node = SharedNode::start("size=300m,nr_inodes=500")?;
    let mut lamp = node.connect(ConnectOptions::v5("lamp")).await?;
    let others = node.disk.path().join("others");
    std::fs::create_dir(&others)?;
    (0..).find(|number: &u32| File::create(others.join(number.to_string())).is_err());

    node.wait_for_limit("file_system").await?;
    ensure!(lamp.publish(item("state").retain()).await? == ReasonCode::QuotaExceeded);
    ensure!(node.broker.log().contains("check its inodes and quotas"));
    std::fs::remove_dir_all(others)?;
    let is_stored = async || {
        lamp.publish(item("state").retain())
            .await
            .is_ok_and(|code| !code.is_error())
    };
    wait_for(is_stored, WITHIN).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(
    any(missing = "mount", missing = "mkfs.btrfs"),
    ignore = "needs mkfs.btrfs, and the right to mount"
)]
async fn a_quota_is_found_before_it_stops_the_node() -> Result<()> {
    let node = SharedNode::start_on(|at| SmallDisk::mount_with_quota(at, "150M"))?;
    node.wait_for_limit("file_system").await?;
    let mut camera = node.connect(ConnectOptions::v5("camera")).await?;
    let mut accepted = 0;
    while !camera
        .publish(item(&format!("pictures/{accepted}")).retain())
        .await?
        .is_error()
    {
        accepted += 1;
    }
    ensure!(
        accepted * ITEM > 30 << 20,
        "refused after only {accepted} pictures"
    );
    node.ctl("retained delete --filter 'pictures/#'")?;
    let is_stored = async || {
        camera
            .publish(item("state").retain())
            .await
            .is_ok_and(|code| !code.is_error())
    };
    wait_for(is_stored, WITHIN).await
}
