//! A group and a stream get more partitions while messages flow. Each message arrives once, in its
//! publisher's order.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::proto::{DeclareStream, Stream};
use cluster::{Cluster, DeadLetterRemoval};
use futures_util::future::try_join_all;
use harness::{Client, ConnectOptions, Message, Packet};
use mqtt_codec::{Acknowledgement, ReasonCode};
use simulator::{Options, World, connect_at_last, for_seed, for_seeds, is_caught, run};
use tokio::time::{sleep, timeout};

use crate::common::{START, sound};

const GROUP: &str = "$share/ingest/reports/#";
const DEVICES: usize = 12;
const REPORTS: usize = 60;
const INTERVAL: Duration = Duration::from_millis(100);

fn options(seed: u64) -> Options {
    Options {
        nodes: 5,
        shards: 8,
        ..sound(seed, 84_000)
    }
}

async fn declare(world: &World, name: &'static str, partitions: u32) -> Result<Arc<Stream>> {
    let declaration = DeclareStream {
        filters: Vec::from_iter((name != GROUP).then(|| "reports/#".to_owned())),
        partitions: Some(partitions),
        keep_for_ms: 3_600_000,
        ..DeclareStream::default()
    };
    let declared = world.command(2, move |cluster| async move {
        cluster.streams().declare(name, declaration).await
    });
    Ok(declared.await??)
}

async fn subscriber(id: &str, filter: &str) -> Result<Client> {
    let mut client = connect_at_last(3, ConnectOptions::v5(id).persistent().receive_maximum(4)).await?;
    client.subscribe_from(filter, 1, Some("earliest")).await?;
    Ok(client)
}

/// Each device changes between the paths of QoS 1, QoS 2 and retained messages.
async fn report(numbers: Range<usize>) -> Result<()> {
    let devices = (0..DEVICES).map(async |device| {
        let options = ConnectOptions::v5(format!("device-{device}")).persistent();
        let mut client = connect_at_last(1 + device % 5, options).await?;
        for number in numbers.clone() {
            let message = Message::new(&format!("reports/{device}"), format!("{device} {number}"))
                .qos(1 + number as u8 % 2);
            let code = client
                .publish(if number % 3 == 0 {
                    message.retain()
                } else {
                    message
                })
                .await?;
            ensure!(!code.is_error(), "{code:?}");
            sleep(INTERVAL).await;
        }
        client.disconnect().await
    });
    try_join_all(devices).await.map(drop)
}

/// Takes the reports more slowly than they are sent, so that there is a backlog.
async fn expect_reports(client: &mut Client, count: usize) -> Result<()> {
    let mut next = [0; DEVICES];
    for _ in 0..DEVICES * count {
        let payload = client.receive().await?.publication.payload();
        let (device, number) = std::str::from_utf8(&payload)?
            .split_once(' ')
            .context("a report")?;
        let expected = &mut next[device.parse::<usize>()?];
        ensure!(
            number.parse() == Ok(*expected),
            "out of order: report {number} of {device} instead of {expected}"
        );
        *expected += 1;
        sleep(INTERVAL / 4).await;
    }
    client.expect_no_publish(Duration::from_secs(1)).await
}

async fn grow_under_load(world: &World) -> Result<()> {
    world.settled(START).await?;
    let declare_both =
        async |count| tokio::try_join!(declare(world, GROUP, count), declare(world, "log", count));
    declare_both(1).await?;
    let mut worker = subscriber("worker", GROUP).await?;
    let mut reader = subscriber("reader", "$stream/log").await?;
    let growing = async {
        for count in [2, 8] {
            sleep(10 * INTERVAL).await;
            declare_both(count).await?;
        }
        Ok(())
    };
    tokio::try_join!(
        report(0..REPORTS),
        growing,
        expect_reports(&mut worker, REPORTS),
        expect_reports(&mut reader, REPORTS)
    )?;
    ensure!(
        declare(world, GROUP, 4).await.is_err(),
        "the partitions were lowered"
    );
    for status in world
        .command(1, |cluster| async move { cluster.streams().status().await })
        .await?
    {
        let used = status
            .partitions
            .iter()
            .flatten()
            .filter(|facts| facts.appended_total > 0);
        ensure!(used.count() > 4, "the new partitions are not used");
    }
    world
        .command(1, |cluster| async move {
            cluster.streams().rewind(GROUP, 0, true).await
        })
        .await??;
    let mut latecomer = subscriber("latecomer", "$stream/log").await?;
    tokio::try_join!(
        expect_reports(&mut worker, REPORTS),
        expect_reports(&mut latecomer, REPORTS)
    )
    .map(drop)
}

#[test]
fn reports_keep_their_order_through_growths_and_a_rewind() {
    for_seeds("reports_keep_their_order_through_growths_and_a_rewind", |seed| {
        run(&options(seed), async |world| grow_under_load(&world).await)
    });
}

#[test]
fn a_partition_that_overtakes_its_predecessor_is_caught() {
    is_caught("out of order", |seed| {
        let mut options = options(seed);
        options.faults.ignores_predecessors = true;
        run(&options, async |world| grow_under_load(&world).await)
    });
}

async fn grow_past_a_hung_worker(world: &World) -> Result<()> {
    world.settled(START).await?;
    declare(world, GROUP, 1).await?;
    let mut hung = connect_at_last(1, ConnectOptions::v5("hung").receive_maximum(DEVICES as u16)).await?;
    hung.subscribe(GROUP, 1).await?;
    report(0..1).await?;
    for _ in 0..DEVICES {
        hung.expect_publish().await?;
    }
    let mut worker = subscriber("worker", GROUP).await?;
    let group = declare(world, GROUP, 4).await?;
    let shards = world.cluster(1).context("node 1 runs")?.ops().status().shards;
    let leaders = BTreeSet::from_iter(group.shards.iter().map(|shard| shards[*shard as usize].placed[0]));
    ensure!(leaders.len() == 4, "the partitions share leaders");
    report(0..1).await?;
    expect_reports(&mut worker, 1).await
}

#[test]
fn a_hung_worker_does_not_hold_up_new_partitions() {
    for_seed(0, |seed| {
        run(&options(seed), async |world| {
            grow_past_a_hung_worker(&world).await
        })
    });
}

async fn requeue_all(cluster: Cluster) -> Result<u64> {
    let streams = cluster.streams();
    let group = streams.find(GROUP).context("the group")?;
    let mut count = 0;
    for partition in 0..group.shards.len() {
        let mut removal = DeadLetterRemoval {
            numbers: Vec::new(),
            discards: false,
            left: 0..u64::MAX,
            count: 0,
        };
        while !removal.left.is_empty() {
            streams
                .remove_dead_letters(&group, partition, &mut removal)
                .await?;
        }
        count += removal.count;
    }
    Ok(count)
}

/// Breaks off requeues later and later, until one has moved dead letters. Returns how many remain.
async fn interrupt_requeue(world: &World, all: u64) -> Result<u64> {
    for limit in (1..200).map(Duration::from_millis) {
        let attempt = world.command(2, move |cluster| async move {
            timeout(limit, requeue_all(cluster)).await
        });
        ensure!(attempt.await?.is_err(), "the requeue was not interrupted");
        sleep(5 * INTERVAL).await;
        let left = count_dead_letters(world).await?;
        if left < all {
            let cluster = world.cluster(1).context("node 1 runs")?;
            let group = cluster.streams().find(GROUP).context("the group")?;
            ensure!(
                group.growths[0].requeued.is_empty(),
                "the interruption came too late"
            );
            return Ok(left);
        }
    }
    bail!("no requeue has moved a dead letter")
}

async fn count_dead_letters(world: &World) -> Result<u64> {
    let all = world
        .command(1, |cluster| async move { cluster.streams().status().await })
        .await?;
    Ok(all[0]
        .partitions
        .iter()
        .flatten()
        .map(|facts| facts.dead_letters)
        .sum())
}

/// A third of the reports fails with each number of partitions.
async fn requeue_across_growths(world: &World, is_interrupted: bool) -> Result<()> {
    world.settled(START).await?;
    declare(world, GROUP, 1).await?;
    let mut worker = subscriber("worker", GROUP).await?;
    let third = REPORTS / 3;
    for (round, partitions) in [1, 2, 8].into_iter().enumerate() {
        declare(world, GROUP, partitions).await?;
        report(round * third..(round + 1) * third).await?;
        for _ in 0..DEVICES * third {
            let id = worker.expect_publish().await?.packet_id.context("QoS 1")?;
            let refusal = Acknowledgement::new(id, ReasonCode::UnspecifiedError);
            worker.send(&Packet::PubAck(refusal)).await?;
        }
    }
    let all = (DEVICES * REPORTS) as u64;
    harness::wait_for(async || count_dead_letters(world).await.ok() == Some(all), START).await?;
    let left = if is_interrupted {
        interrupt_requeue(world, all).await?
    } else {
        all
    };
    let requeue = async { world.command(1, requeue_all).await? };
    let (requeued, ()) = tokio::try_join!(requeue, expect_reports(&mut worker, REPORTS))?;
    ensure!(requeued == left, "{requeued} were requeued");
    Ok(())
}

#[test]
fn requeued_dead_letters_keep_their_order_across_growths() {
    for_seeds("requeued_dead_letters_keep_their_order_across_growths", |seed| {
        run(&options(seed), async |world| {
            requeue_across_growths(&world, false).await
        })
    });
}

#[test]
fn a_repeated_requeue_keeps_the_order_after_an_interruption() {
    for_seeds(
        "a_repeated_requeue_keeps_the_order_after_an_interruption",
        |seed| {
            run(&options(seed), async |world| {
                requeue_across_growths(&world, true).await
            })
        },
    );
}
