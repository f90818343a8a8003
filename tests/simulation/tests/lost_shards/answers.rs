//! Clients that never repeat an answered request lose nothing while a shard is lost for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::future::{try_join, try_join_all};
use harness::{Client, ConnectOptions, Message, Packet, subscription_options};
use mqtt_codec::{ReasonCode, RetainHandling};
use simulator::{Fault, Options, World, connect_at_last, for_seeds, is_caught, run};
use tokio::time::{Instant, sleep};

use super::{Outage, PROMPT, expect, name, names, options};
use crate::common::START;

const OUTAGE: Duration = Duration::from_secs(40);
/// A client tries at most once in five seconds, even without a pause of its own.
const ATTEMPTS_MAX: usize = OUTAGE.as_secs() as usize / 5 + 2;
const CLIENTS: usize = 12;

/// Runs the clients' requests through the outage. They must end soon after it.
async fn through_outage<T>(
    world: &World,
    outage: &Outage,
    requests: impl Future<Output = Result<T>>,
) -> Result<T> {
    outage.begin(world).await?;
    let ending = async {
        sleep(OUTAGE).await;
        for node in &outage.failing {
            world.fault(Fault::Restart(*node));
        }
        world.settled(START).await?;
        Ok(Instant::now())
    };
    let (result, ended) = try_join(requests, ending).await?;
    ensure!(ended.elapsed() < PROMPT, "the retries have prolonged the fault");
    Ok(result)
}

/// The next packet that is no message, or `None` if the connection ends.
async fn answer(client: &mut Client) -> Option<Packet> {
    loop {
        match client.receive_packet().await {
            Ok(Packet::Publish(_)) => {}
            Err(error) if error.to_string().contains("no packet came") => {}
            other => return other.ok(),
        }
    }
}

/// Repeats a message on new connections until it gets any PUBACK or PUBREC.
async fn publish_until_answered(outage: &Outage, options: ConnectOptions, message: Message) -> Result<()> {
    for attempt in 0..ATTEMPTS_MAX {
        let mut gateway = outage.connect(attempt, options.clone()).await?;
        gateway.send_publish(message.clone()).await?;
        if answer(&mut gateway).await.is_some() {
            return Ok(());
        }
    }
    anyhow::bail!("a gateway has tried more than {ATTEMPTS_MAX} times")
}

async fn readings_arrive(world: &World, seed: u64) -> Result<()> {
    world.settled(START).await?;
    let outage = Outage::plan(world, seed)?;
    let session = ConnectOptions::v5(name("office", outage.lost)).persistent();
    let mut office = outage.connect(0, session.clone()).await?;
    office.subscribe("sites/#", 1).await?;
    office.disconnect().await?;
    let gateways = names("gateway", outage.healthy).take(CLIENTS).enumerate();
    let readings = gateways.map(|(number, id)| {
        let options = match number % 3 {
            0 => ConnectOptions::v311(id),
            _ => ConnectOptions::v5(id),
        };
        let reading = Message::new(&format!("sites/{number}"), "7").qos(1);
        let reading = if number % 2 == 0 {
            reading.retain()
        } else {
            reading
        };
        publish_until_answered(&outage, options.persistent_if(number < CLIENTS / 2), reading)
    });
    through_outage(world, &outage, try_join_all(readings)).await?;
    let mut office = outage.connect(0, session).await?;
    let mut topics = BTreeSet::new();
    while topics.len() < CLIENTS {
        let reading = office.receive().await.context("an answered reading is lost")?;
        topics.insert(reading.publication.topic().to_string());
    }
    Ok(())
}

/// The gateways' own shard is lost. It returns just after their connections have ended, so that it
/// takes their wills, but not the readings that they sent before.
async fn exact_readings_arrive_once(world: &World, seed: u64) -> Result<()> {
    world.settled(START).await?;
    let outage = Outage::plan(world, seed)?;
    let session = ConnectOptions::v5(name("office", outage.healthy)).persistent();
    let mut office = outage.connect(0, session).await?;
    office.subscribe("sites/#", 2).await?;
    let topics: Vec<_> = names("sites/", outage.healthy).take(CLIENTS).collect();
    let sessions = names("gateway", outage.lost).take(CLIENTS).map(|id| {
        let will = Message::new("status", "offline");
        ConnectOptions::v5(id).persistent().will(will)
    });
    let sessions: Vec<_> = sessions.collect();
    let connect_all = || try_join_all(sessions.iter().map(|session| outage.connect(0, session.clone())));
    let mut gateways = connect_all().await?;
    outage.begin(world).await?;
    for (gateway, topic) in gateways.iter_mut().zip(&topics) {
        gateway.send_publish(Message::new(topic, "7").qos(2)).await?;
    }
    for gateway in &mut gateways {
        ensure!(answer(gateway).await.is_none(), "a lost shard has answered");
    }
    for node in &outage.failing {
        world.fault(Fault::Restart(*node));
    }
    world.settled(START).await?;
    // Each connection begins with the same packet id, so these are repeats.
    for (mut gateway, topic) in connect_all().await?.into_iter().zip(&topics) {
        gateway.publish(Message::new(topic, "7").qos(2)).await?;
    }
    expect(&mut office, &topics, &["7"]).await
}

/// Connects until a SUBSCRIBE gets any SUBACK. Some programs subscribe only without a session.
async fn subscribe_until_answered(
    outage: &Outage,
    options: ConnectOptions,
    refusals: &AtomicUsize,
) -> Result<Client> {
    for attempt in 0..ATTEMPTS_MAX {
        let mut device = outage.connect(attempt, options.clone()).await?;
        if device.connack().session_present {
            return Ok(device);
        }
        device
            .send_subscribe(&[("fleet/#", subscription_options(1))], None)
            .await?;
        if let Some(Packet::SubAck(suback)) = answer(&mut device).await {
            refusals.fetch_add(
                usize::from(suback.reason_codes != [ReasonCode::GrantedQoS1]),
                Relaxed,
            );
            return Ok(device);
        }
    }
    anyhow::bail!("a device has tried more than {ATTEMPTS_MAX} times")
}

async fn devices_hear(world: &World, seed: u64) -> Result<()> {
    world.settled(START).await?;
    let outage = Outage::plan(world, seed)?;
    let planner = ConnectOptions::v5(name("planner", outage.healthy));
    let setting = Message::new(&name("fleet/", outage.lost), "setting")
        .qos(1)
        .retain();
    outage.connect(0, planner.clone()).await?.publish(setting).await?;
    let refusals = AtomicUsize::new(0);
    let devices = names("device", outage.healthy).take(CLIENTS).enumerate();
    let devices = devices.map(|(number, id)| {
        let options = match number % 3 {
            0 => ConnectOptions::v311(id),
            _ => ConnectOptions::v5(id),
        };
        subscribe_until_answered(
            &outage,
            options.keep_alive(0).persistent_if(number % 2 == 0),
            &refusals,
        )
    });
    let mut devices = through_outage(world, &outage, try_join_all(devices)).await?;
    ensure!(refusals.into_inner() == 0, "a device stays deaf");
    let command = Message::new("fleet/command", "open").qos(1);
    outage.connect(0, planner).await?.publish(command).await?;
    for device in &mut devices {
        let mut missing = BTreeSet::from([&b"setting"[..], b"open"]);
        while !missing.is_empty() {
            let message = device.receive().await.context("a device stays deaf")?;
            missing.remove(message.publication.payload_slice());
        }
    }
    Ok(())
}

/// The shard applies a SUBSCRIBE long after its connection has ended. A repeat with Retain Handling
/// 1 then finds the subscription, and asks for no retained messages.
async fn late_subscriptions_get_retained(world: &World) -> Result<()> {
    world.settled(START).await?;
    let mut planner = connect_at_last(1, ConnectOptions::v5("planner")).await?;
    let setting = Message::new("fleet/setting", "7").qos(1).retain();
    planner.publish(setting).await?;
    let session = |number| ConnectOptions::v5(format!("device{number}")).persistent();
    let connect_all = || try_join_all((0..CLIENTS).map(|number| connect_at_last(1, session(number))));
    let mut only_if_new = subscription_options(1);
    only_if_new.retain_handling = RetainHandling::SendIfNew;
    let filters = [("fleet/#", only_if_new)];
    let mut devices = connect_all().await?;
    let slow_down = |sync| {
        world
            .nodes()
            .for_each(|node| world.fault(Fault::SlowDisk(node, sync)))
    };
    slow_down(Some(OUTAGE));
    for device in &mut devices {
        device.send_subscribe(&filters, None).await?;
    }
    for device in &mut devices {
        ensure!(answer(device).await.is_none(), "a stalled shard has answered");
    }
    sleep(OUTAGE / 2).await;
    slow_down(None);
    sleep(OUTAGE / 2).await;
    world.settled(START).await?;
    for mut device in connect_all().await? {
        device.send_subscribe(&filters, None).await?;
        let mut is_retained = false;
        while !is_retained {
            let packet = device.receive_packet().await;
            let packet = packet.context("a retained message is missing")?;
            is_retained = matches!(packet, Packet::Publish(publish) if publish.retain);
        }
    }
    Ok(())
}

/// Sends commands at once, and repeats those without a PUBACK on each new connection.
async fn command_until_answered(outage: &Outage, mut open: Vec<Message>) -> Result<()> {
    for attempt in 0..ATTEMPTS_MAX {
        let options = ConnectOptions::v5(name("back end", outage.healthy));
        let mut back_end = outage.connect(attempt, options).await?;
        let mut sent = BTreeMap::new();
        for command in open {
            sent.insert(back_end.send_publish(command.clone()).await?, command);
        }
        while let Some(Packet::PubAck(puback)) = answer(&mut back_end).await {
            sent.remove(&Some(puback.packet_id));
            if sent.is_empty() {
                return Ok(());
            }
        }
        open = sent.into_values().collect();
    }
    anyhow::bail!("a back end has tried more than {ATTEMPTS_MAX} times")
}

/// The commands for devices of a healthy shard follow one for a device of the lost shard.
async fn healthy_devices_get_few_copies(world: &World, seed: u64, is_retained: bool) -> Result<()> {
    world.settled(START).await?;
    let outage = Outage::plan(world, seed)?;
    let mut ids = vec![name("door", outage.lost)];
    ids.extend(names("door", outage.healthy).take(CLIENTS));
    let mut commands = Vec::new();
    for (id, topic) in ids.iter().zip(names("commands/", outage.healthy)) {
        let mut device = outage.connect(0, ConnectOptions::v5(id).persistent()).await?;
        device.subscribe(&topic, 1).await?;
        device.disconnect().await?;
        let command = Message::new(&topic, "open").qos(1);
        commands.push(if is_retained { command.retain() } else { command });
    }
    through_outage(world, &outage, command_until_answered(&outage, commands)).await?;
    for (place, id) in ids.iter().enumerate() {
        let mut device = outage.connect(0, ConnectOptions::v5(id).persistent()).await?;
        device.receive().await.context("an answered command is lost")?;
        let copies = 1 + device.receive_all().await?.len();
        ensure!(
            place == 0 || copies <= 2,
            "{id} has {copies} copies of its command"
        );
    }
    Ok(())
}

fn with_fault_codes(seed: u64) -> Options {
    Options {
        has_fault_codes: true,
        ..options(seed)
    }
}

#[test]
fn readings_outlast_a_lost_shard() {
    for_seeds("readings_outlast_a_lost_shard", |seed| {
        run(&options(seed), async move |world| {
            readings_arrive(&world, seed).await
        })
    });
}

#[test]
fn a_qos_2_reading_that_was_never_stored_is_no_duplicate() {
    for_seeds("a_qos_2_reading_that_was_never_stored_is_no_duplicate", |seed| {
        run(&options(seed), async move |world| {
            exact_readings_arrive_once(&world, seed).await
        })
    });
}

#[test]
fn subscriptions_outlast_a_lost_shard() {
    for_seeds("subscriptions_outlast_a_lost_shard", |seed| {
        run(&options(seed), async move |world| {
            devices_hear(&world, seed).await
        })
    });
}

#[test]
fn a_subscription_that_is_stored_late_gets_its_retained_messages() {
    for_seeds(
        "a_subscription_that_is_stored_late_gets_its_retained_messages",
        |seed| {
            run(&options(seed), async |world| {
                late_subscriptions_get_retained(&world).await
            })
        },
    );
}

#[test]
fn an_error_code_that_loses_a_reading_is_caught() {
    is_caught("an answered reading is lost", |seed| {
        run(&with_fault_codes(seed), async move |world| {
            readings_arrive(&world, seed).await
        })
    });
}

#[test]
fn an_error_code_that_leaves_a_device_deaf_is_caught() {
    is_caught("a device stays deaf", |seed| {
        run(&with_fault_codes(seed), async move |world| {
            devices_hear(&world, seed).await
        })
    });
}

#[test]
fn a_lost_shard_does_not_multiply_the_commands_of_other_devices() {
    for_seeds(
        "a_lost_shard_does_not_multiply_the_commands_of_other_devices",
        |seed| {
            run(&options(seed), async move |world| {
                healthy_devices_get_few_copies(&world, seed, seed % 2 == 1).await
            })
        },
    );
}

#[test]
fn a_stored_command_without_its_acknowledgement_is_caught() {
    is_caught("copies of its command", |seed| {
        let mut options = options(seed);
        options.faults.withholds_last_answers = true;
        run(&options, async move |world| {
            healthy_devices_get_few_copies(&world, seed, false).await
        })
    });
}
