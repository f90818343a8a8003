//! A greedy tenant's timers do not delay another's, while a node crashes and returns. There is one
//! shard, so that both wait for the same outbox.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message};
use simulator::{Fault, Options, World, connect_at_last, for_seeds, is_caught, run, wait_until};

use crate::common::{START, sound};

const FLOOD: u64 = 3000;

fn options(seed: u64) -> Options {
    let mut options = Options {
        nodes: 3,
        shards: 1,
        ..sound(seed, 99_000)
    };
    // It turns timers on.
    options.features.commands = true;
    options
}

async fn connect(tenant: &str) -> Result<Client> {
    let options = ConnectOptions::v5(tenant).persistent();
    connect_at_last(1, options.credentials(&format!("tenant:{tenant}"), b"x")).await
}

/// Subscribes to a topic, and sets so many timers for it.
async fn set_timers(tenant: &str, count: u64) -> Result<Client> {
    let mut client = connect(tenant).await?;
    client.subscribe(tenant, 1).await?;
    let timer = |number: u64| Message::new(&format!("$delayed/5/{tenant}"), number.to_string()).qos(1);
    client.publish_pipelined((0..count).map(timer)).await?;
    Ok(client)
}

fn pending_timers(world: &World) -> u64 {
    let cluster = world.cluster(1);
    cluster.map_or(FLOOD, |cluster| cluster.shards().local_totals().timers)
}

async fn flood(world: &World, crashed: usize, has_tenants: bool) -> Result<()> {
    world.settled(START).await?;
    for node in world.nodes() {
        world.configure(node, |setup| setup.has_tenants = has_tenants);
        world.fault(Fault::Crash(node));
        wait_until("the node is off", START, || !world.is_running(node)).await?;
        world.fault(Fault::Restart(node));
        wait_until("the node is back", START, || world.is_ready(node)).await?;
    }
    world.settled(START).await?;
    set_timers("greedy", FLOOD).await?.disconnect().await?;
    let mut modest = set_timers("modest", 1).await?;
    for node in world.nodes() {
        world.fault(Fault::SlowDisk(node, Some(Duration::from_millis(200))));
    }
    wait_until("timers fire", START, || pending_timers(world) < FLOOD).await?;
    modest.receive().await.context("the modest tenant's timer")?;
    let left = pending_timers(world);
    ensure!(
        left > FLOOD / 4,
        "the modest tenant has waited until {left} timers were left"
    );

    // The replica that returns has to continue the turns as the others do.
    world.fault(Fault::Crash(crashed));
    wait_until("the node is off", START, || !world.is_running(crashed)).await?;
    world.fault(Fault::Restart(crashed));
    wait_until("all timers have fired", START, || pending_timers(world) == 0).await?;
    for node in world.nodes() {
        world.fault(Fault::SlowDisk(node, None));
    }
    world.settled(START).await?;
    let mut greedy = connect("greedy").await?;
    for number in 0..FLOOD {
        let payload = greedy.receive().await?.publication.payload().to_vec();
        ensure!(
            payload == number.to_string().as_bytes(),
            "timer {number} is missing or out of order"
        );
    }
    world.replicas_are_equal(START).await
}

#[test]
fn a_modest_tenants_timer_passes_a_flood_which_stays_whole_and_in_order() {
    for_seeds(
        "a_modest_tenants_timer_passes_a_flood_which_stays_whole_and_in_order",
        |seed| {
            let crashed = 2 + seed as usize % 2;
            run(&options(seed), async move |world| {
                flood(&world, crashed, true).await
            })
        },
    );
}

#[test]
fn timers_that_take_no_turns_are_caught() {
    is_caught("the modest tenant has waited", |seed| {
        run(&options(seed), async |world| flood(&world, 2, false).await)
    });
}
