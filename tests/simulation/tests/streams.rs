//! Groups and streams keep their messages through power failures and on new disks. A client's
//! messages keep their order, whatever their QoS.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::ProtocolVersion::V5;
use simulator::Procedure::{PowerLoss, ReplaceDisks};
use simulator::{
    Fault, Features, Load, Options, QueueLimits, World, connect_at_last, for_seeds, is_caught, operate, run,
};
use tokio::time::{Instant, sleep};

use crate::common::{START, sound};

/// Duration of a load without faults.
const CALM: Duration = Duration::from_secs(10);
/// A sync that takes longer than an ending connection waits for its transfer.
const SLOW: Duration = Duration::from_millis(1500);
const MOMENT: Duration = Duration::from_millis(500);
const JOBS: u8 = 8;

fn three(seed: u64, choose: impl FnOnce(&mut Features)) -> Options {
    let mut options = Options {
        nodes: 3,
        pause: Duration::from_millis(150),
        ..sound(seed, 23_000)
    };
    choose(&mut options.features);
    options
}

/// Frequent checkpoints move the blocks to segments, and new disks get them in snapshots.
#[test]
fn groups_and_streams_survive_power_failures_and_new_disks() {
    for_seeds(
        "groups_and_streams_survive_power_failures_and_new_disks",
        |seed| {
            let mut options = three(seed, |with| {
                (with.group, with.streams, with.order) = (true, true, true)
            });
            options.checkpoint_interval = Duration::from_millis([500, 5000][seed as usize % 2]);
            options.faults.eager_rounds = seed % 4 >= 2;
            run(&options, |world| {
                operate(world, vec![PowerLoss, ReplaceDisks, PowerLoss], false)
            })
        },
    );
}

#[test]
fn an_integration_survives_power_failures_and_new_disks() {
    for_seeds("an_integration_survives_power_failures_and_new_disks", |seed| {
        run(&three(seed, |with| with.export = true), |world| {
            operate(world, vec![PowerLoss, ReplaceDisks], true)
        })
    });
}

#[test]
fn a_target_that_confirms_what_it_loses_is_caught() {
    is_caught("broken promises to the integration's target", |seed| {
        let mut options = three(seed, |with| with.export = true);
        options.lying_target = true;
        run(&options, calm)
    });
}

/// A small disk budget, and queues that hold fewer messages than the smallest group gets.
fn limited(seed: u64, drops_new: bool) -> Options {
    let mut options = three(seed, |with| with.limits = true);
    options.queues = QueueLimits {
        messages_max: Some(200),
        disk_bytes_max: Some(1 << 20),
        drops_new,
    };
    options
}

#[test]
fn every_drop_of_a_group_has_a_reason() {
    for_seeds("every_drop_of_a_group_has_a_reason", |seed| {
        run(&limited(seed, seed.is_multiple_of(2)), calm)
    });
}

#[test]
fn a_budget_that_takes_from_a_small_group_is_caught() {
    is_caught("without a reason", |seed| {
        let mut options = limited(seed, false);
        options.faults.ignores_shares = true;
        run(&options, calm)
    });
}

/// Runs the load without faults.
async fn calm(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let load = Load::start(&world, &[("plain", 1, V5)]).await?;
    sleep(CALM).await;
    load.judge().await
}

/// A worker leaves while the transfer of its QoS 2 jobs is being committed. The other worker borrows
/// the same jobs, and must find that it is too late.
async fn leave_during_transfer(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    let leaving = ConnectOptions::v5("leaving").persistent();
    let mut workers = Vec::new();
    for (node, options) in [(1, ConnectOptions::v5("staying")), (2, leaving.clone())] {
        let mut worker = connect_at_last(node, options).await?;
        worker.subscribe("$share/workers/jobs", 2).await?;
        workers.push(worker);
    }
    let mut device = connect_at_last(3, ConnectOptions::v5("device")).await?;
    let slow_disks = |sync| {
        world
            .nodes()
            .for_each(|node| world.fault(Fault::SlowDisk(node, sync)))
    };
    sleep(MOMENT).await;
    slow_disks(Some(SLOW));
    let mut sent = Vec::new();
    for job in 0..JOBS {
        sent.extend(device.send_publish(Message::new("jobs", [job]).qos(2)).await?);
    }
    for packet_id in sent {
        let reason = device.expect_pubrec(packet_id).await?.reason_code;
        ensure!((reason as u8) < 0x80, "{reason:?}");
    }
    sleep(Duration::from_millis(20 + world.options.seed * 37 % 200)).await;
    drop(workers.pop());
    sleep(2 * SLOW).await;
    slow_disks(None);
    workers.push(connect_at_last(2, leaving).await?);
    expect_each_job_once(&mut workers).await
}

async fn expect_each_job_once(workers: &mut [Client]) -> Result<()> {
    let (mut missing, end): (BTreeSet<u8>, _) = ((0..JOBS).collect(), Instant::now() + CALM);
    while Instant::now() < end {
        for worker in &mut *workers {
            for job in worker.receive_all().await? {
                let job = job.publication.payload()[0];
                ensure!(missing.remove(&job), "QoS 2 job {job} has arrived twice");
            }
        }
        sleep(MOMENT).await;
    }
    ensure!(missing.is_empty(), "acknowledged jobs are lost: {missing:?}");
    Ok(())
}

#[test]
fn qos_2_arrives_once_if_a_worker_leaves_during_its_transfer() {
    for_seeds(
        "qos_2_arrives_once_if_a_worker_leaves_during_its_transfer",
        |seed| run(&three(seed, |_| {}), leave_during_transfer),
    );
}

#[test]
fn a_second_transfer_of_a_qos_2_message_is_caught() {
    is_caught("has arrived twice", |seed| {
        let mut options = three(seed, |_| {});
        options.faults.transfers_twice = true;
        run(&options, leave_during_transfer)
    });
}

#[test]
fn taking_returned_loans_for_finished_is_caught() {
    is_caught("neither finished nor dead letters", |seed| {
        let mut options = three(seed, |with| with.group = true);
        options.faults.forgets_loans = true;
        run(&options, calm)
    });
}

#[test]
fn dropping_declined_messages_is_caught() {
    is_caught("of a picky member", |seed| {
        let mut options = three(seed, |with| with.picky = true);
        run(&options, calm).expect("the sound variant passes");
        options.faults.forgets_loans = true;
        run(&options, calm)
    });
}

#[test]
fn exceeding_in_flight_max_is_caught() {
    is_caught("more jobs than in_flight_max", |seed| {
        let mut options = three(seed, |with| with.picky = true);
        options.faults.ignores_in_flight_max = true;
        run(&options, calm)
    });
}

#[test]
fn a_read_that_skips_a_message_is_caught() {
    is_caught("to readers of streams, first Lost", |seed| {
        let mut options = three(seed, |with| with.streams = true);
        options.faults.skips_blocks = true;
        run(&options, calm)
    });
}

/// Runs the load beside one long link, so that a commit on the other two may be faster than a lane.
async fn beside_a_long_link(world: Arc<World>) -> Result<()> {
    world.settled(START).await?;
    world.fault(Fault::FarLink(1, 2, Duration::from_millis(40)));
    calm(world).await
}

#[test]
fn mixed_qos_keeps_its_order_beside_a_long_link() {
    for_seeds("mixed_qos_keeps_its_order_beside_a_long_link", |seed| {
        let mut options = three(seed, |with| with.order = true);
        options.faults.eager_rounds = seed.is_multiple_of(2);
        run(&options, beside_a_long_link)
    });
}

fn catches_overtaking(expected: [&str; 2], disable: fn(&mut Options)) {
    for expected in expected {
        is_caught(expected, |seed| {
            let mut options = three(seed, |with| with.order = true);
            disable(&mut options);
            run(&options, beside_a_long_link)
        });
    }
}

#[test]
fn qos_0_that_overtakes_a_queue_is_caught() {
    let expected = [
        "QoS 0 has overtaken a stored message",
        "QoS 0 has overtaken a will",
    ];
    catches_overtaking(expected, |options| options.faults.overtakes_queues = true);
}

const PASSED_QOS_0: [&str; 2] = [
    "a stored message has overtaken QoS 0",
    "a will has overtaken QoS 0",
];

#[test]
fn a_commit_that_overtakes_a_lane_is_caught() {
    catches_overtaking(PASSED_QOS_0, |options| options.faults.overtakes_lanes = true);
}
