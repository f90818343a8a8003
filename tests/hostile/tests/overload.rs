//! A node that runs short of memory: it slows publishers, refuses new clients, drops QoS 0, and
//! keeps every acknowledged message.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Broker, Client, ConnectOptions, Message, subscription_options, wait_for};
use mqtt_codec::ReasonCode;

use crate::support::{CLOSED_TIMEOUT, Scene};

const LARGE: usize = 512 * 1024;
/// A larger packet could end its connection: under memory pressure the node drops unfinished ones.
const ALWAYS_FINISHED: usize = 60 * 1024;
const WITHIN: Duration = Duration::from_secs(30);
/// Time in which the node reloads its files and checks its memory several times.
const MOMENT: Duration = Duration::from_millis(500);

/// Resident memory of an idle broker with one bystander.
async fn resident_at_rest() -> Result<u64> {
    Scene::begin("").await?.resident()
}

/// Changes the node's memory budget in its configuration file, as an operator would.
fn set_budget(scene: &Scene, bytes: u64) -> Result<()> {
    let folder = scene
        .broker
        .data_dir()
        .parent()
        .context("the data has a parent")?;
    std::fs::write(
        folder.join("flotilla.toml"),
        format!("[overload]\nmemory_max = \"{bytes}B\"\n"),
    )?;
    scene.broker.reload()
}

/// Lowers the memory budget until the node has reached this overload level.
async fn press(scene: &Scene, budget: &mut u64, wanted: f64) -> Result<()> {
    let level = || scene.metric("flotilla_overload_level");
    while level()? < wanted {
        ensure!(
            *budget > 1 << 20,
            "overload level {} with a budget of {budget} bytes",
            level()?
        );
        set_budget(scene, *budget)?;
        let reached = wait_for(async || level().is_ok_and(|level| level >= wanted), MOMENT);
        if reached.await.is_err() {
            *budget -= *budget / 20;
        }
    }
    Ok(())
}

/// Expects that a client is turned away at level 2. The node may leave that level just before the
/// CONNECT, because it frees memory. Only then does the client try again.
async fn expect_turned_away(scene: &Scene, budget: &mut u64, options: ConnectOptions) -> Result<()> {
    let level = || scene.metric("flotilla_overload_level");
    for _ in 0..5 {
        press(scene, budget, 2.0).await?;
        let Err(error) = Client::expect_turned_away(scene.broker.mqtt_addr(), options.clone()).await else {
            return Ok(());
        };
        let fallen = wait_for(async || level().is_ok_and(|level| level < 2.0), MOMENT);
        ensure!(fallen.await.is_ok(), "at level 2 or above: {error}");
    }
    bail!("the node never stayed at level 2")
}

/// Raises the budget, and waits until new clients are accepted again.
async fn free_memory(scene: &Scene) -> Result<()> {
    set_budget(scene, scene.resident()? * 4)?;
    let again = async || {
        let code = Client::probe(scene.broker.mqtt_addr(), ConnectOptions::v5("newcomer")).await;
        code.is_ok_and(|code| code == ReasonCode::Success)
    };
    wait_for(again, WITHIN)
        .await
        .context("new clients are still refused after memory was freed")
}

/// Receives messages until each of these topics had one.
async fn expect_topics(mut client: Client, mut topics: BTreeSet<String>) -> Result<()> {
    while let Some(topic) = topics.first() {
        let late = || format!("missing: {topic} and {} more", topics.len() - 1);
        let publish = client.receive().await.with_context(late)?;
        topics.remove(publish.publication.topic().as_str());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_short_of_memory_refuses_clients_drops_qos_0_and_keeps_acknowledged_messages() -> Result<()> {
    let mut scene = Scene::begin("").await?;
    let address = scene.broker.mqtt_addr();
    let payload = vec![9; LARGE];
    let large = |topic: &str| Message::new(topic, &payload).qos(1);
    let keeper = ConnectOptions::v5("keeper").persistent();
    let mut kept = Client::connect(address, keeper.clone()).await?;
    kept.subscribe("fill/#", 1).await?;
    kept.disconnect().await?;
    let mut light = Client::connect(address, ConnectOptions::v5("light")).await?;
    light.subscribe("light", 0).await?;
    let mut heavy = Client::connect(address, ConnectOptions::v5("heavy")).await?;
    let mut acknowledged = BTreeSet::new();
    for number in 0..100 {
        let topic = format!("fill/{number}");
        ensure!(heavy.publish(large(&topic).retain()).await? == ReasonCode::Success);
        acknowledged.insert(topic);
    }

    let mut budget = scene.resident()?;
    // Freed memory may lower the level again, so the budget is lowered before each check.
    press(&scene, &mut budget, 2.0).await?;
    let ready = tokio::task::block_in_place(|| scene.broker.admin_get("/readyz?verbose"))?;
    ensure!(ready.contains("new connections are refused"), "{ready}");
    press(&scene, &mut budget, 2.0).await?;
    let node = tokio::task::block_in_place(|| scene.broker.admin_get("/api/v1/node"))?;
    ensure!(
        node.contains("\"overload_level\":2") || node.contains("\"overload_level\":3"),
        "{node}"
    );
    expect_turned_away(&scene, &mut budget, ConnectOptions::v5("newcomer")).await?;
    expect_turned_away(&scene, &mut budget, ConnectOptions::v311("newcomer")).await?;
    ensure!(scene.metric("flotilla_connects_rejected_total{reason=\"overload\"}")? == 2.0);
    press(&scene, &mut budget, 2.0).await?;
    let medium = |topic: &str| Message::new(topic, &payload[..ALWAYS_FINISHED]).qos(1);
    ensure!(heavy.publish(medium("fill/more").retain()).await? == ReasonCode::QuotaExceeded);
    for number in 0..3 {
        press(&scene, &mut budget, 2.0).await?;
        let topic = format!("fill/slow/{number}");
        ensure!(heavy.publish(medium(&topic)).await? == ReasonCode::Success);
        acknowledged.insert(topic);
    }
    ensure!(scene.metric("flotilla_rate_limited_total{kind=\"overload\"}")? > 0.0);

    press(&scene, &mut budget, 3.0).await?;
    light.publish(Message::new("light", "shed")).await?;
    let shed = || scene.metric("flotilla_messages_dropped_total{reason=\"overload\"}");
    wait_for(async || shed().is_ok_and(|shed| shed >= 1.0), CLOSED_TIMEOUT).await?;
    light.expect_silence(Duration::from_millis(100)).await?;
    press(&scene, &mut budget, 3.0).await?;
    scene.serve_on().await?;
    // The node still stores acknowledged messages at this level.
    ensure!(heavy.publish(Message::new("fill/last", "x").qos(1)).await? == ReasonCode::Success);
    acknowledged.insert("fill/last".to_owned());

    free_memory(&scene).await?;
    let kept = Client::connect(address, keeper).await?;
    expect_topics(kept, acknowledged).await?;
    ensure!(scene.broker.is_running());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_too_little_memory_refuses_all_clients_and_logs_the_reason() -> Result<()> {
    let config = "[overload]\nmemory_max = \"1MiB\"\n[mqtt]\nrefuse_with_connack = true\n";
    let broker = tokio::task::block_in_place(|| Broker::with_config(config))?;
    let refused = async || {
        let code = Client::probe(broker.mqtt_addr(), ConnectOptions::v5("anybody")).await;
        code.is_ok_and(|code| code == ReasonCode::ServerBusy)
    };
    wait_for(refused, CLOSED_TIMEOUT).await?;
    ensure!(
        broker.log().contains("memory is nearly exhausted"),
        "{}",
        broker.log()
    );
    Ok(())
}

/// Fills one session after the other until the node refuses another client id. `None`: the client
/// was turned away.
async fn hoard(address: SocketAddr, number: usize) -> Result<Option<ReasonCode>> {
    let will = Message::new("hoard/will", [7; 40 * 1024]).qos(1);
    let options = ConnectOptions::v5(format!("hoard-{number}")).persistent();
    let mut client = Client::open(address).await?;
    client.send_connect(options.delayed_will(will, 86_400)).await?;
    let code = client.connack_code().await?;
    if code != Some(ReasonCode::Success) {
        return Ok(code);
    }
    let names: Vec<String> = (0..50)
        .map(|filter| format!("hoard/{number}/{filter}/{}", "x".repeat(900)))
        .collect();
    let filters: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), subscription_options(1)))
        .collect();
    let codes = client.subscribe_many(&filters, None).await?.reason_codes;
    let retained = Message::new(&format!("hoard/{number}"), [7; 32 * 1024])
        .qos(1)
        .retain();
    let retained = client.publish(retained).await?;
    let refused = codes
        .into_iter()
        .chain([retained])
        .find(|code| *code as u8 >= 0x80);
    Ok(refused.or(code))
}

/// Starts a node with this much room and the session `known`, and fills it with more sessions.
async fn full_node(room_mib: u64) -> Result<Scene> {
    let budget = (resident_at_rest().await? >> 20) + room_mib;
    let scene = Scene::begin(&format!("[overload]\nmemory_max = \"{budget}MiB\"\n")).await?;
    let address = scene.broker.mqtt_addr();
    let mut known = Client::connect(address, ConnectOptions::v5("known").persistent()).await?;
    ensure!(known.subscribe("own", 1).await? == ReasonCode::GrantedQoS1);
    let mut refused = 0;
    for number in 0..4_000 {
        match hoard(address, number).await? {
            Some(ReasonCode::Success) => refused = 0,
            None | Some(ReasonCode::QuotaExceeded) => refused += 1,
            other => bail!("{number}: {other:?}"),
        }
        if refused == 200 {
            break;
        }
    }
    ensure!(refused == 200, "the node never refused a session");
    ensure!(scene.metric("flotilla_connects_rejected_total{reason=\"overload\"}")? > 0.0);
    Ok(scene)
}

/// Clients without a persistent session may connect, and so may known clients. Existing
/// subscriptions may be repeated.
async fn expect_service(scene: &mut Scene) -> Result<()> {
    let address = scene.broker.mqtt_addr();
    let mut brief = Client::connect(address, ConnectOptions::v5("brief")).await?;
    ensure!(brief.subscribe("own", 1).await? == ReasonCode::GrantedQoS1);
    let mut known = Client::connect(address, ConnectOptions::v5("known").persistent()).await?;
    ensure!(known.connack().session_present);
    ensure!(known.subscribe("own", 1).await? == ReasonCode::GrantedQoS1);
    brief.publish(Message::new("own", "x").qos(1)).await?;
    known.receive().await?;
    ensure!(scene.metric("flotilla_overload_level")? < 2.0);
    ensure!(scene.broker.is_running());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_of_absent_clients_never_lock_out_others() -> Result<()> {
    let mut scene = full_node(160).await?;
    expect_service(&mut scene).await?;
    scene.restart().await?;
    expect_service(&mut scene).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_serves_clients_after_starting_from_its_checkpoint() -> Result<()> {
    let mut scene = full_node(400).await?;
    // Unlike a kill, a stop writes a checkpoint.
    tokio::task::block_in_place(|| scene.broker.stop())?;
    scene.restart().await?;
    expect_service(&mut scene).await
}
