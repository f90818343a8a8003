//! Keyed routes on five nodes: where they are held, and that commands find their devices while
//! holders fail.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message};
use simulator::{
    Fault, Options, World, connect, connect_at_last, for_seeds, for_seeds_up_to, is_caught,
    patterns_are_found, run, subscribe_to_many, wait_until,
};
use tokio::time::{sleep, timeout};

use crate::common::{START, sound};

/// Filters of each gateway.
const FILTERS: usize = 64;
/// A holder that does not answer is given a quarter of a second.
const PROMPT: Duration = Duration::from_millis(500);

fn five(seed: u64) -> Options {
    Options {
        nodes: 5,
        ..sound(seed, 26_000)
    }
}

fn persistent() -> ConnectOptions {
    ConnectOptions::v5("kept").persistent()
}

/// A connected gateway on node 1, and an absent one with a persistent session. Returns the first
/// once the routes of both are keyed.
async fn gateways(world: &World) -> Result<Client> {
    world.settled(START).await?;
    let (mut live, _) = connect(1, ConnectOptions::v5("live")).await?;
    subscribe_to_many(&mut live, "devices/live N/command").await?;
    let (mut kept, _) = connect(2, persistent()).await?;
    subscribe_to_many(&mut kept, "devices/kept N/command").await?;
    kept.disconnect().await?;
    patterns_are_found(world, 1).await?;
    held_are(world, 2 * FILTERS).await?;
    Ok(live)
}

/// Waits until three nodes hold each of so many filters, and the meta group has none.
async fn held_are(world: &World, filters: usize) -> Result<()> {
    let clusters = || world.nodes().filter_map(|node| world.cluster(node));
    let held = || {
        clusters()
            .map(|cluster| cluster.routes().keyed_filters())
            .sum::<usize>()
    };
    let is_in_meta = || clusters().any(|cluster| cluster.routes().plain_filters() > 0);
    let what = format!("three nodes hold each of {filters} filters");
    wait_until(&what, START, || held() == 3 * filters && !is_in_meta()).await
}

/// The last entry of the meta group.
fn meta_index(world: &World) -> Option<u64> {
    Some(world.cluster(1)?.ops().status().meta_applied.0)
}

/// Sends a command to each device of a gateway, all in one go.
async fn command_all(publisher: &mut Client, gateway: &str, qos: u8) -> Result<()> {
    let mut sent = Vec::new();
    for number in 0..FILTERS {
        let message = Message::new(&format!("devices/{gateway} {number}/command"), "open");
        sent.extend(publisher.send_publish(message.qos(qos)).await?);
    }
    for packet_id in sent {
        let reason = publisher.expect_puback(packet_id).await?.reason_code;
        ensure!(reason as u8 == 0, "a command is lost: {reason:?}");
    }
    Ok(())
}

async fn receive_all(gateway: &mut Client, name: &str) -> Result<()> {
    for number in 0..FILTERS {
        let message = gateway.receive().await.context("a command is lost")?;
        let topic = message.publication.topic().as_str();
        ensure!(
            topic == format!("devices/{name} {number}/command"),
            "a command is lost before {topic}"
        );
    }
    Ok(())
}

#[test]
fn keyed_routes_bypass_the_meta_group_and_end_with_their_subscriptions() {
    for_seeds(
        "keyed_routes_bypass_the_meta_group_and_end_with_their_subscriptions",
        |seed| {
            run(&five(seed), async |world| {
                let live = gateways(&world).await?;
                let index = meta_index(&world);
                for node in world.nodes() {
                    // These sessions end before their shards have marked the routes as announced.
                    let (mut visitor, _) =
                        connect(node, ConnectOptions::v5("visitor").session_expiry(60)).await?;
                    subscribe_to_many(&mut visitor, &format!("devices/visitor {node} N/command")).await?;
                    let (mut again, _) = connect(node, ConnectOptions::v5("visitor")).await?;
                    again.ping().await?;
                    sleep(Duration::from_millis(900)).await;
                }
                live.disconnect().await?;
                held_are(&world, FILTERS).await?;
                ensure!(meta_index(&world) == index, "the meta group has taken part");

                let listed = world.command(5, async |cluster| {
                    cluster.ops().route_table("", 1000, "kept 1").await
                });
                let (routes, silent) = listed.await?;
                ensure!(silent.is_empty() && routes.len() == 11, "{routes:?}");
                ensure!(routes.values().all(|route| route.shards.len() == 1), "{routes:?}");

                let (mut dying, _) = connect(4, ConnectOptions::v5("dying")).await?;
                subscribe_to_many(&mut dying, "devices/dying N/command").await?;
                world.fault(Fault::Crash(4));
                world.fault(Fault::Restart(4));
                world.settled(START).await?;
                held_are(&world, FILTERS).await
            })
        },
    );
}

/// Restarts each node but the gateway's, sooner or later than it is declared down.
async fn restart_holders(world: &World) -> Result<()> {
    let mut live = gateways(world).await?;
    for node in world.nodes().skip(1) {
        world.fault(Fault::Crash(node));
        sleep(Duration::from_secs((world.options.seed + node as u64) % 2 * 7)).await;
        world.fault(Fault::Restart(node));
        let mut publisher = connect_at_last(node, ConnectOptions::v5("control")).await?;
        command_all(&mut publisher, "live", 1).await?;
        command_all(&mut publisher, "kept", 1).await?;
        receive_all(&mut live, "live").await?;
        let mut kept = connect_at_last(node, persistent()).await?;
        receive_all(&mut kept, "kept").await?;
        kept.disconnect().await?;
        world.settled(START).await?;
    }
    Ok(())
}

#[test]
fn a_restarted_holder_has_all_routes() {
    for_seeds("a_restarted_holder_has_all_routes", |seed| {
        run(&five(seed), async |world| restart_holders(&world).await)
    });
}

#[test]
fn a_holder_that_answers_before_it_is_filled_is_caught() {
    is_caught("a command is lost", |seed| {
        let mut options = five(seed);
        options.faults.holds_without_filling = true;
        run(&options, async |world| restart_holders(&world).await)
    });
}

/// Each node is cut off in turn for longer than an election takes. It leads a shard, or holds
/// routes, or both.
#[test]
fn qos_0_commands_flow_while_a_shard_elects_a_leader() {
    for_seeds("qos_0_commands_flow_while_a_shard_elects_a_leader", |seed| {
        let mut options = five(seed);
        (options.lease, options.down_after) = (Duration::from_secs(20), Duration::from_secs(30));
        run(&options, async |world| {
            let mut live = gateways(&world).await?;
            for cut in world.nodes().skip(1) {
                let from = if cut == 5 { 2 } else { cut + 1 };
                let mut publisher =
                    connect_at_last(from, ConnectOptions::v5(format!("control {cut}"))).await?;
                let others = world.nodes().filter(|node| *node != cut);
                world.fault(Fault::Partition(vec![cut], others.collect()));
                for _ in 0..8 {
                    sleep(PROMPT / 2).await;
                    command_all(&mut publisher, "live", 0).await?;
                    timeout(PROMPT, receive_all(&mut live, "live"))
                        .await
                        .context("commands are held up")??;
                }
                world.fault(Fault::Heal);
                world.settled(START).await?;
                // The links to that node are opened again.
                sleep(Duration::from_secs(6)).await;
            }
            Ok(())
        })
    });
}

/// A session with plain and keyed filters moves from node to node. Each gets a QoS 0 message at once.
async fn resumed_sessions(world: &World) -> Result<()> {
    let mut publisher = gateways(world).await?;
    let (mut device, _) = connect(1, persistent()).await?;
    device.subscribe("plain", 1).await?;
    for node in 2..=5 {
        world.fault(Fault::FarLink(1, node, Duration::from_millis(15)));
    }
    for node in 2..=5 {
        device.disconnect().await?;
        (device, _) = connect(node, persistent()).await?;
        let topics = ["plain", "devices/kept 7/command"];
        for topic in topics {
            publisher.send_publish(Message::new(topic, "now")).await?;
        }
        for _ in topics {
            device
                .receive()
                .await
                .context("a message after the CONNACK is missed")?;
        }
    }
    Ok(())
}

#[test]
fn a_resumed_session_gets_qos_0_from_its_connack_on() {
    for_seeds("a_resumed_session_gets_qos_0_from_its_connack_on", |seed| {
        run(&five(seed), async |world| resumed_sessions(&world).await)
    });
}

#[test]
fn a_connack_before_the_routes_is_caught() {
    is_caught("after the CONNACK is missed", |seed| {
        let mut options = five(seed);
        options.faults.resumes_at_once = true;
        run(&options, async |world| resumed_sessions(&world).await)
    });
}

/// A passing client leaves a pattern that three devices' filters fit, too. It goes and comes again,
/// while every node sends commands to the devices.
async fn passing_client(world: &World) -> Result<()> {
    let _fleet = gateways(world).await?;
    let mut publishers = Vec::new();
    for node in world.nodes() {
        publishers.push(
            connect(node, ConnectOptions::v5(format!("back end {node}")))
                .await?
                .0,
        );
    }
    let mut devices = Vec::new();
    for (node, expiry, qos) in [(1, 0, 1), (2, 600, 1), (3, 600, 0)] {
        let topic = format!("door/{node}/open");
        let (mut device, _) = connect(node, ConnectOptions::v5(&topic).session_expiry(expiry)).await?;
        device.subscribe(&topic, 1).await?;
        devices.push((device, Message::new(&topic, "now").qos(qos)));
    }
    let patterns = || {
        world
            .cluster(1)
            .map(|cluster| cluster.routes().patterns().all().len())
    };
    let mut command_until = async |count: usize| {
        let mut rounds_after = 0;
        while rounds_after < 20 {
            for publisher in &mut publishers {
                for (device, command) in &mut devices {
                    publisher.publish(command.clone()).await?;
                    device.receive().await.context("a command is lost")?;
                }
            }
            rounds_after += usize::from(patterns() == Some(count));
            sleep(PROMPT / 2).await;
        }
        anyhow::Ok(())
    };
    for _ in 0..2 {
        let (mut passing, _) = connect(4, ConnectOptions::v5("passing")).await?;
        subscribe_to_many(&mut passing, "N/N/N").await?;
        timeout(START, command_until(2))
            .await
            .context("no pattern is found")??;
        passing.disconnect().await?;
        timeout(2 * START, command_until(1))
            .await
            .context("the pattern stays")??;
    }
    Ok(())
}

#[test]
fn an_unused_pattern_goes_without_a_gap() {
    for_seeds_up_to(1, "an_unused_pattern_goes_without_a_gap", |seed| {
        run(&five(seed), async |world| passing_client(&world).await)
    });
}
