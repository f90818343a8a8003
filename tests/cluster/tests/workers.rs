//! Workers keep their jobs, their order and their speed, however they acknowledge and whatever
//! happens to their node.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use mqtt_codec::{Acknowledgement, Packet, Publish, QoS, ReasonCode};
use serde_json::Value;
use test_cluster::*;
use tokio::task::block_in_place;
use tokio::time::sleep;

const GROUP: &str = "$share/ingest/jobs/#";
const DEVICES: usize = 20;
/// Time in which unexpected messages would arrive.
const MOMENT: Duration = Duration::from_millis(700);

/// A single node with a declared group.
fn node_with_group(flags: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(ClusterOptions::of(1, ""))?;
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    shares(&cluster, &format!("declare {GROUP} {flags}"))?;
    Ok(cluster)
}

fn shares(cluster: &Cluster, line: &str) -> Result<String> {
    block_in_place(|| harness::ctl(cluster.admin_addr(0), &format!("shares {line}"), ""))
}

async fn worker(cluster: &Cluster, options: ConnectOptions, qos: u8) -> Result<Client> {
    let mut worker = Client::connect(cluster.mqtt_addr(0), options).await?;
    subscribe(&mut worker, GROUP, qos).await?;
    Ok(worker)
}

/// Lets each device publish these numbers, in turns. `qos` gets the device and the number.
async fn report(
    cluster: &Cluster,
    numbers: std::ops::Range<usize>,
    qos: fn(usize, usize) -> u8,
) -> Result<()> {
    let mut devices = Vec::new();
    for device in 0..DEVICES {
        devices.push(client(cluster, 0, &format!("device-{device}")).await?);
    }
    for number in numbers {
        for (index, device) in devices.iter_mut().enumerate() {
            let topic = format!("jobs/{index}");
            publish(device, &topic, &number.to_string(), qos(index, number)).await?;
        }
    }
    Ok(())
}

/// Receives and acknowledges so many reports of each device, which must come in order.
async fn expect_reports(worker: &mut Client, each: usize) -> Result<()> {
    let mut counts = BTreeMap::<String, usize>::new();
    while counts.values().sum::<usize>() < DEVICES * each {
        match worker.receive_packet().await? {
            Packet::PubRel(release) => worker.send_pubcomp(release.packet_id).await?,
            Packet::Publish(report) => {
                let topic = report.publication.topic().as_str();
                let count = counts.entry(topic.to_owned()).or_default();
                let payload = report.publication.payload();
                ensure!(
                    payload == count.to_string(),
                    "{topic} has {payload:?}, not {count}"
                );
                *count += 1;
                answer(worker, &report).await?;
            }
            other => anyhow::bail!("unexpected {other:?}"),
        }
    }
    Ok(())
}

/// Sends PUBACK or PUBREC.
async fn answer(worker: &mut Client, job: &Publish) -> Result<()> {
    let packet_id = job.packet_id.context("no packet id")?;
    match job.qos {
        QoS::ExactlyOnce => worker.send_pubrec(packet_id).await,
        _ => worker.send_puback(packet_id).await,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mixed_qos_shares_its_commits_and_keeps_the_order_of_each_publisher() -> Result<()> {
    const EACH: usize = 30;
    let by_device = |device: usize, _: usize| 1 + (device % 2) as u8;
    let by_message = |device: usize, number: usize| 1 + ((device + number) % 2) as u8;
    let kinds: [fn(usize, usize) -> u8; 2] = [by_device, by_message];
    for qos in kinds {
        // One partition keeps the messages in the order in which the two kinds alternate.
        let cluster = node_with_group("--partitions 1")?;
        report(&cluster, 0..EACH, qos).await?;
        let entries = || cluster.metric(0, "flotilla_storage_log_entries_total");
        let before = entries()?;
        let options = ConnectOptions::v5("worker").receive_maximum(1000);
        expect_reports(&mut worker(&cluster, options, 2).await?, EACH).await?;
        let written = entries()? - before;
        ensure!(written < (DEVICES * EACH / 4) as f64, "{written} log entries");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn in_flight_max_limits_each_worker_and_no_other_subscription() -> Result<()> {
    for qos in [1, 2] {
        let cluster = node_with_group("--in-flight-max 2")?;
        report(&cluster, 0..2, if qos == 1 { |_, _| 1 } else { |_, _| 2 }).await?;
        let mut workers = Vec::new();
        for name in ["first", "second"] {
            let mut worker = worker(&cluster, ConnectOptions::v311(name).persistent(), qos).await?;
            let jobs = [worker.expect_publish().await?, worker.expect_publish().await?];
            worker.expect_no_publish(MOMENT).await?;
            workers.push((worker, jobs));
        }
        let (first, jobs) = &mut workers[0];
        subscribe(first, "news", 1).await?;
        publish(&mut client(&cluster, 0, "office").await?, "news", "hello", 1).await?;
        expect_text(first, "hello").await?;
        shares(&cluster, &format!("declare {GROUP} --in-flight-max 3"))?;
        let third = first.expect_publish().await?;
        first.expect_no_publish(MOMENT).await?;
        if qos == 1 {
            answer(first, &jobs[0]).await?;
        } else {
            first.acknowledge(&third).await?;
        }
        first.expect_publish().await?;
        first.expect_no_publish(MOMENT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_2_jobs_count_against_in_flight_max_across_reconnects() -> Result<()> {
    let cluster = node_with_group("--in-flight-max 2")?;
    report(&cluster, 0..1, |_, _| 2).await?;
    let options = || ConnectOptions::v311("crashing").persistent();
    let mut first = worker(&cluster, options(), 2).await?;
    first.expect_publish().await?;
    first.expect_publish().await?;
    let is_shown = async || {
        let groups = cluster.admin_get(0, "/api/v1/streams");
        groups.is_ok_and(|groups| groups.contains(r#""unfinished":2"#) && groups.contains(r#""backlog":18"#))
    };
    wait_for(is_shown, RECOVERY).await?;
    drop(first);
    let mut second = Client::connect(cluster.mqtt_addr(0), options()).await?;
    let repeated = second.expect_publish().await?;
    second.expect_publish().await?;
    second.expect_no_publish(MOMENT).await?;
    second.acknowledge(&repeated).await?;
    second.expect_publish().await?;
    second.expect_no_publish(MOMENT).await
}

/// The bytes that the node has read from files since its start.
fn read_bytes(cluster: &Cluster) -> Result<usize> {
    let pid = cluster.pid(0).context("the node is not running")?;
    let figures = std::fs::read_to_string(format!("/proc/{pid}/io"))?;
    let figure = figures.lines().find_map(|line| line.strip_prefix("rchar: "));
    Ok(figure.context("no rchar")?.parse()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn more_partitions_do_not_make_a_node_read_a_backlog_again_and_again() -> Result<()> {
    const EACH: usize = 200;
    const SIZE: usize = 4000;
    const JOB_TIME: Duration = Duration::from_millis(50);
    let mut cluster = node_with_group("--partitions 2")?;
    for device in 0..DEVICES {
        let jobs = (0..EACH).map(|_| Message::new(&format!("jobs/{device}"), [b'.'; SIZE]).qos(1));
        let mut device = client(&cluster, 0, &format!("device-{device}")).await?;
        device.publish_pipelined(jobs).await?;
    }
    // After a restart, no message is in a cache.
    block_in_place(|| cluster.stop(0).and_then(|_| cluster.launch_all(RECOVERY)))?;
    let mut slow = worker(&cluster, ConnectOptions::v5("slow").receive_maximum(20), 1).await?;
    let before = read_bytes(&cluster)?;
    shares(&cluster, &format!("declare {GROUP} --partitions 8"))?;
    for _ in 0..200 {
        let job = slow.expect_publish().await?;
        sleep(JOB_TIME).await;
        answer(&mut slow, &job).await?;
    }
    let times = (read_bytes(&cluster)? - before) / (DEVICES * EACH * SIZE);
    ensure!(times < 4, "the backlog was read {times} times");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_worker_keeps_its_jobs_while_its_node_is_frozen() -> Result<()> {
    let cluster = node_with_group("")?;
    report(&cluster, 0..1, |_, _| 1).await?;
    let mut busy = worker(&cluster, ConnectOptions::v5("busy").receive_maximum(100), 1).await?;
    for _ in 0..DEVICES {
        busy.expect_publish().await?;
    }
    let mut idle = worker(&cluster, ConnectOptions::v5("idle"), 1).await?;
    idle.expect_no_publish(MOMENT).await?;
    cluster.pause(0)?;
    let frozen = idle.expect_silence(Duration::from_secs(6)).await;
    cluster.resume(0)?;
    frozen?;
    idle.expect_no_publish(5 * MOMENT).await?;
    busy.expect_no_publish(MOMENT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_clean_session_gets_a_burst_before_its_node_stops() -> Result<()> {
    const BURST: usize = 900;
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    let mut cluster = node_with_group("")?;
    let mut distant = Client::connect(cluster.mqtt_addr(0), ConnectOptions::v311("distant")).await?;
    subscribe(&mut distant, "burst", 1).await?;
    let burst = (0..BURST).map(|number| Message::new("burst", number.to_string()).qos(1));
    let mut sensor = client(&cluster, 0, "sensor").await?;
    sensor.publish_pipelined(burst).await?;
    sensor.disconnect().await?;
    let receiving = tokio::spawn(async move {
        let mut window = 20;
        for number in 0..BURST {
            if number + 20 == window {
                sleep(ROUND_TRIP).await;
                window *= 2;
            }
            let message = distant.expect_publish().await;
            let message = message.with_context(|| format!("only {number} messages have arrived"))?;
            // The node may have closed the connection behind the last message.
            let _ = answer(&mut distant, &message).await;
        }
        Ok(())
    });
    block_in_place(|| cluster.stop(0))?;
    receiving.await?
}

#[tokio::test(flavor = "multi_thread")]
async fn requeued_dead_letters_keep_their_order_through_a_recovery() -> Result<()> {
    const EACH: usize = 10;
    let mut cluster = node_with_group("--partitions 1")?;
    report(&cluster, 0..EACH / 2, |_, _| 1).await?;
    let mut faulty = worker(&cluster, ConnectOptions::v5("faulty"), 1).await?;
    for _ in 0..DEVICES * EACH / 2 {
        let packet_id = faulty.expect_publish().await?.packet_id.context("no packet id")?;
        let refusal = Acknowledgement::new(packet_id, ReasonCode::UnspecifiedError);
        faulty.send(&Packet::PubAck(refusal)).await?;
    }
    let has_all_letters = async || {
        let list = cluster.admin_get(0, "/api/v1/streams").unwrap_or_default();
        let list: Value = serde_json::from_str(&list).unwrap_or_default();
        list["streams"][0]["dead_letters"] == DEVICES * EACH / 2
    };
    wait_for(has_all_letters, RECOVERY).await?;
    faulty.disconnect().await?;
    shares(&cluster, &format!("declare {GROUP} --partitions 4"))?;
    shares(&cluster, &format!("dead-letters requeue {GROUP} --all"))?;
    report(&cluster, EACH / 2..EACH, |_, _| 1).await?;

    cluster.kill9(0);
    let recovered = crate::recover::recover(&cluster, 0, &["--others-are-gone"])?;
    ensure!(recovered.status.success(), "{recovered:?}");
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    let options = ConnectOptions::v5("mended").receive_maximum(2);
    expect_reports(&mut worker(&cluster, options, 1).await?, EACH).await
}
