//! A greedy tenant has a flood of timers, and sends to an absent device without end. A modest
//! tenant's timer must pass the flood, and only the greedy tenant may meet the quota.

mod deletion;
pub(crate) mod pools;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use broker::config::{ByteSize, Config, TenantSource, WithoutTenant};
use cluster::proto::Measure;
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ReasonCode;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::{Options, World, connect, connect_at_last};
use deletion::Deletion;

const FLOOD: usize = 600;
/// The timers are due this long after the start of the load, when its faults have begun.
const DUE_S: u64 = 12;
const STORED_BYTES_MAX: u64 = 128 << 10;
const FILE_BYTES: usize = 8 << 10;
const WILL_BYTES: usize = 700;
const PAUSE: Duration = Duration::from_millis(200);

/// Turns tenants on. The clients of the other loads have none.
pub(crate) fn configure_tenants(config: &mut Config, options: &Options) {
    config.tenants.from = vec![TenantSource::Claim, TenantSource::User];
    config.tenants.user_separator = pools::SEPARATOR.to_owned();
    config.tenants.without = WithoutTenant::Allow;
    if !options.forgets_quota {
        config.tenants.stored_bytes_max = ByteSize::from_bytes(STORED_BYTES_MAX);
    }
    config.access.rules = Some(concat!(env!("CARGO_MANIFEST_DIR"), "/src/load/tenants.rules").into());
    config.mqtt.delayed_messages = true;
}

pub(super) struct Tenants {
    world: Arc<World>,
    greedy: String,
    modest: String,
    due_at: Instant,
    hoarding: JoinSet<()>,
    storm: JoinSet<()>,
    deletion: Deletion,
}

impl Tenants {
    pub(super) async fn start(world: &Arc<World>, name: u64) -> Result<Self> {
        let (greedy, modest) = (format!("greedy-{name}"), format!("modest-{name}"));
        let node = world.any_node();
        let mut absent = connect_at_last(node, login(&greedy, "absent").persistent()).await?;
        ensure!(!absent.subscribe("files", 1).await?.is_error());
        absent.disconnect().await?;
        set_timers(world, node, &greedy, &modest).await?;
        Ok(Self {
            due_at: Instant::now() + Duration::from_secs(DUE_S),
            hoarding: JoinSet::from_iter([hoard(world.clone(), greedy.clone())]),
            storm: pools::start_storm(world, &greedy),
            deletion: Deletion::start(world, format!("leaving-{name}")).await?,
            world: world.clone(),
            greedy,
            modest,
        })
    }

    pub(super) async fn judge(mut self) -> Result<()> {
        sleep_until(self.due_at).await;
        let (world, greedy) = (&self.world, &self.greedy);
        let mut witness = connect_at_last(world.any_node(), witness(greedy)).await?;
        let mut passed = 0;
        loop {
            let timer = witness.receive().await.context("the modest tenant's timer")?;
            if timer.publication.topic().as_str().starts_with(&self.modest) {
                break;
            }
            passed += 1;
        }
        ensure!(
            passed < FLOOD / 2,
            "the modest tenant has waited for {passed} timers"
        );
        let mut modest = connect_at_last(world.any_node(), login(&self.modest, "device")).await?;
        let answer = modest
            .publish(Message::new("state", "on").qos(1).retain())
            .await?;
        ensure!(!answer.is_error(), "the modest tenant is refused: {answer:?}");
        pools::judge(world, &self.modest).await?;
        self.storm.shutdown().await;
        self.hoarding.shutdown().await;
        let measure = [Measure::stored(greedy)];
        let counting = async move |cluster: cluster::Cluster| cluster.ops().amounts(&measure).await.remove(0);
        let stored = world.command(world.any_node(), counting).await?;
        let stored = stored.context("no shard has counted")?.bytes;
        // A node that reaches no replica of the queue admits some messages unchecked.
        ensure!(
            stored <= 2 * STORED_BYTES_MAX,
            "the greedy tenant stores {stored} bytes"
        );
        self.deletion.judge().await
    }
}

fn login(tenant: &str, client: &str) -> ConnectOptions {
    ConnectOptions::v5(client).credentials(&format!("tenant:{tenant}"), b"x")
}

/// A session without a tenant, whose queue has the timers of both in the order of their firing.
fn witness(greedy: &str) -> ConnectOptions {
    ConnectOptions::v5(format!("witness of {greedy}")).persistent()
}

/// Sets the flood, and then the modest tenant's timer: for the same time, and in the same shard.
async fn set_timers(world: &World, node: usize, greedy: &str, modest: &str) -> Result<()> {
    let (flooded, tenant) = (format!("{greedy}/tick"), modest.to_owned());
    let choosing = async move |cluster: cluster::Cluster| {
        let shard_of = |topic: &str| cluster.shards().shard_of_topic(topic);
        let is_beside = |topic: &String| shard_of(&format!("{tenant}/{topic}")) == shard_of(&flooded);
        let topic = (0..).map(|number: u32| format!("tick/{number}")).find(is_beside);
        (
            topic,
            cluster.clock().agreed_wall_ms(cluster.node_id()) / 1000 + DUE_S,
        )
    };
    let (topic, due_s) = world.command(node, choosing).await?;
    let topic = topic.context("no topic is in the flood's shard")?;
    let mut witness = connect_at_last(node, witness(greedy)).await?;
    for tenant in [greedy, modest] {
        ensure!(
            !witness
                .subscribe(&format!("{tenant}/tick/#"), 1)
                .await?
                .is_error()
        );
    }
    witness.disconnect().await?;
    for (tenant, topic, count) in [(greedy, "tick", FLOOD), (modest, &topic, 1)] {
        let mut client = connect_at_last(node, login(tenant, "clock")).await?;
        let timer = Message::new(&format!("$delayed/{due_s}/{topic}"), "x").qos(1);
        client.publish_pipelined(vec![timer; count]).await?;
    }
    Ok(())
}

/// Stores all that it can through one node after the other, whatever the answers are: files for the
/// absent device, a message without PUBREL, and a will.
async fn hoard(world: Arc<World>, tenant: String) {
    let file = Message::new("files", [0; FILE_BYTES]).qos(1);
    let send_some = async |mut client: Client| {
        for _ in 0..10 {
            let answer = client.publish(file.clone()).await?;
            sleep(if answer == ReasonCode::QuotaExceeded {
                PAUSE * 5
            } else {
                PAUSE / 4
            })
            .await;
        }
        let packet_id = client.send_publish(file.clone().qos(2)).await?;
        client.expect_pubrec(packet_id.context("no packet id")?).await
    };
    for number in 0..u64::MAX {
        let will = Message::new(&format!("gone/{number}"), [0; WILL_BYTES]).retain();
        let options = login(&tenant, &format!("uploader {number}"))
            .persistent()
            .will(will);
        if let Ok((client, _)) = connect(world.any_node(), options).await {
            // The next connection goes on after a fault.
            let _ = send_some(client).await;
        }
        sleep(PAUSE).await;
    }
}
