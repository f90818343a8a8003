//! The members of an idle worker group send no requests, and still get a new message at once.

use std::future::poll_fn;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::proto::{Borrow, DeclareStream};
use cluster::{BorrowedPartition, Cluster};
use futures_util::future::{join, try_join_all};
use harness::{Client, ConnectOptions, Message};
use simulator::{Fault, Options, World, connect_at_last, for_seed, run};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::common::{START, sound};

const GROUP: &str = "$share/workers/jobs";
/// Simulated time without messages. It is longer than the timeout of a silent member.
const IDLE: Duration = Duration::from_secs(8);
/// Shorter than any timeout that would repair a missed message.
const AT_ONCE: Duration = Duration::from_millis(700);

fn options(seed: u64, nodes: usize) -> Options {
    Options {
        nodes,
        shards: 4,
        ..sound(seed, 84_500)
    }
}

/// Sends a member's request for one message. Returns whether it is lent one.
async fn ask(partition: &mut BorrowedPartition, client: &str, number: u64) -> bool {
    partition.request_loans(Borrow {
        client: client.to_owned(),
        number,
        credit: 1,
        may_rest: true,
        ..Borrow::default()
    });
    let answer = poll_fn(|cx| partition.poll_answer(cx)).await;
    answer.is_some_and(|lent| !lent.page.records.is_empty())
}

/// The number of requests that a member needs to wait for `IDLE`.
async fn count_requests(cluster: Cluster) -> Result<u64> {
    let stream = cluster.streams().find(GROUP).context("the group is unknown")?;
    let mut partition = BorrowedPartition::new(cluster.streams(), &stream, 0);
    let client = format!("worker-{}", cluster.node_id().0);
    let end = Instant::now() + IDLE;
    let mut number = 0;
    loop {
        number += 1;
        let answer = ask(&mut partition, &client, number);
        if timeout_at(end, answer).await.is_err() {
            return Ok(number);
        }
    }
}

/// Declares the group with one partition, and lets the cluster become quiet.
async fn declare(world: &World) -> Result<()> {
    world.settled(START).await?;
    let declared = world.command(1, |cluster| async move {
        let settings = DeclareStream {
            partitions: Some(1),
            ..DeclareStream::default()
        };
        cluster.streams().declare(GROUP, settings).await
    });
    declared.await??;
    // Leaderships move to their preferred nodes meanwhile.
    sleep(IDLE).await;
    Ok(())
}

async fn wait_on_each_node(world: &World) -> Result<()> {
    declare(world).await?;
    let counts = world.nodes().map(|node| world.command(node, count_requests));
    for count in try_join_all(counts).await? {
        let count = count?;
        ensure!(count <= 3, "{count} requests in {IDLE:?}");
    }
    Ok(())
}

#[test]
fn an_idle_member_does_not_ask_every_second() {
    for_seed(0, |seed| {
        run(&options(seed, 3), async |world| wait_on_each_node(&world).await)
    });
}

async fn delete_during_rest(cluster: Cluster) -> Result<()> {
    let stream = cluster.streams().find(GROUP).context("the group is unknown")?;
    let mut partition = BorrowedPartition::new(cluster.streams(), &stream, 0);
    let answer = timeout(2 * IDLE, ask(&mut partition, "worker", 1));
    let deleted = async {
        sleep(IDLE).await;
        cluster.streams().delete(GROUP, None).await
    };
    let (answer, deleted) = join(answer, deleted).await;
    deleted?;
    answer.context("the request stays open")?;
    Ok(())
}

#[test]
fn deleting_a_group_ends_its_resting_requests() {
    for_seed(0, |seed| {
        run(&options(seed, 1), async |world| {
            declare(&world).await?;
            world.command(1, delete_during_rest).await?
        })
    });
}

/// The time from a loan to a resting member, which then falls silent, until another member gets it.
async fn time_of_silent_loan(cluster: Cluster) -> Result<Duration> {
    let stream = cluster.streams().find(GROUP).context("the group is unknown")?;
    let mut silent = BorrowedPartition::new(cluster.streams(), &stream, 0);
    ensure!(ask(&mut silent, "silent", 1).await, "the member has not rested");
    let lent_at = Instant::now();
    let mut other = BorrowedPartition::new(cluster.streams(), &stream, 0);
    for number in 1..10 {
        if ask(&mut other, "other", number).await {
            break;
        }
    }
    Ok(lent_at.elapsed())
}

#[test]
fn a_loan_after_a_rest_outlasts_a_short_silence() {
    for_seed(0, |seed| {
        run(&options(seed, 1), async |world| {
            declare(&world).await?;
            let mut device = connect_at_last(1, ConnectOptions::v5("device")).await?;
            let published = async {
                sleep(IDLE).await;
                device.publish(Message::new("jobs", "job").qos(1)).await
            };
            let (kept, published) = join(world.command(1, time_of_silent_loan), published).await;
            published?;
            let kept = kept??;
            ensure!(
                (2900..4000).contains(&kept.as_millis()),
                "lent again after {kept:?}"
            );
            Ok(())
        })
    });
}

async fn worker(node: usize) -> Result<Client> {
    let options = ConnectOptions::v5(format!("worker-{node}")).persistent();
    let mut worker = connect_at_last(node, options).await?;
    worker.subscribe(GROUP, 1).await?;
    Ok(worker)
}

/// Sends jobs from enough publishers for all partitions.
async fn expect_jobs_at_once(worker: &mut Client) -> Result<()> {
    for device in 0..16 {
        let mut device = connect_at_last(1, ConnectOptions::v5(format!("device-{device}"))).await?;
        device.publish(Message::new("jobs", "job").qos(1)).await?;
        let job = timeout(AT_ONCE, worker.receive()).await;
        job.context("a job is late")??;
    }
    Ok(())
}

#[test]
fn a_resting_member_gets_a_message_at_once() {
    for_seed(0, |seed| {
        run(&options(seed, 1), async |world| {
            world.settled(START).await?;
            let mut worker = worker(1).await?;
            sleep(IDLE).await;
            expect_jobs_at_once(&mut worker).await
        })
    });
}

#[test]
fn a_resting_member_on_a_dead_node_delays_no_message() {
    for_seed(0, |seed| {
        run(&options(seed, 3), async |world| {
            world.settled(START).await?;
            let mut stays = worker(1).await?;
            let _dies = worker(3).await?;
            sleep(IDLE).await;
            world.fault(Fault::Crash(3));
            sleep(IDLE).await;
            expect_jobs_at_once(&mut stays).await
        })
    });
}
