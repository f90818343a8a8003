//! Shared subscriptions as a queue of work: the group owns its backlog, and members get messages as
//! they have room.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message};
use mqtt_codec::{Publish, ReasonCode};

use crate::common::*;
use crate::queues::expect_dropped;

/// Client ids that fall into four different partitions.
const PARTITION_KEYS: [&str; 4] = [
    "partition-key-0",
    "partition-key-1",
    "partition-key-2",
    "partition-key-14",
];

fn worker(id: &str) -> ConnectOptions {
    ConnectOptions::v5(id).persistent()
}

pub(crate) async fn joined(mut client: Client, group: &str, qos: u8) -> Result<Client> {
    let code = client.subscribe(group, qos).await?;
    ensure!(code as u8 == qos, "{code:?}");
    Ok(client)
}

pub(crate) async fn publish_all(
    device: &mut Client,
    topic: &str,
    numbers: Range<usize>,
    qos: u8,
) -> Result<()> {
    for number in numbers {
        let code = device
            .publish(Message::new(topic, number.to_string()).qos(qos))
            .await?;
        ensure!(code == ReasonCode::Success, "{code:?}");
    }
    Ok(())
}

/// Receives and acknowledges so many messages.
pub(crate) async fn take(client: &mut Client, count: usize) -> Result<Vec<String>> {
    let mut received = Vec::new();
    while received.len() < count {
        received.push(text(&client.receive().await?));
    }
    Ok(received)
}

pub(crate) fn texts(numbers: Range<usize>) -> Vec<String> {
    numbers.map(|number| number.to_string()).collect()
}

#[tokio::test]
async fn a_worker_with_another_name_gets_the_backlog_in_order() -> Result<()> {
    for (options, qos) in [ConnectOptions::v5 as fn(String) -> _, ConnectOptions::v311]
        .into_iter()
        .flat_map(|options| [(options, 1), (options, 2)])
    {
        for is_persistent in [true, false] {
            let topic = unique("jobs");
            let group = format!("$share/g/{topic}");
            let old = connected(options(unique("old")).persistent()).await?;
            joined(old, &group, qos).await?.disconnect().await?;
            publish_all(&mut client("device").await?, &topic, 0..30, qos).await?;
            let new = connected(options(unique("new")).persistent_if(is_persistent)).await?;
            let mut new = joined(new, &group, qos).await?;
            ensure!(
                take(&mut new, 30).await? == texts(0..30),
                "QoS {qos}, persistent: {is_persistent}"
            );
            new.expect_no_publish(std::time::Duration::ZERO).await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_hung_member_holds_only_its_window() -> Result<()> {
    for (is_persistent, qos) in [(true, 1), (true, 2), (false, 1), (false, 2)] {
        let topic = unique("jobs");
        let group = format!("$share/g/{topic}");
        let options = |name| ConnectOptions::v5(unique(name)).persistent_if(is_persistent);
        let _hung = joined(connected(options("hung").receive_maximum(3)).await?, &group, qos).await?;
        let mut healthy = joined(connected(options("healthy")).await?, &group, qos).await?;
        publish_all(&mut client("device").await?, &topic, 0..40, qos).await?;
        let received = BTreeSet::from_iter(take(&mut healthy, 37).await?);
        ensure!(received.len() == 37, "{received:?}");
    }
    Ok(())
}

/// [MQTT-4.4.0-1] holds for the messages of a backlog, too.
#[tokio::test]
async fn a_resumed_member_gets_its_messages_again_under_their_packet_ids() -> Result<()> {
    let (id, topic) = (unique("worker"), unique("jobs"));
    let mut member = joined(connected(worker(&id)).await?, &format!("$share/g/{topic}"), 1).await?;
    publish_all(&mut client("device").await?, &topic, 0..3, 1).await?;
    let first = member.receive().await?;
    let open = [member.expect_publish().await?, member.expect_publish().await?];
    member.disconnect().await?;
    let mut member = connected(worker(&id)).await?;
    for sent in open {
        let again = member.receive().await?;
        ensure!(!sent.dup && again.dup, "{sent:?}, then {again:?}");
        ensure!(
            (text(&again), again.packet_id) == (text(&sent), sent.packet_id),
            "{again:?} after {first:?}"
        );
    }
    member.expect_no_publish(MOMENT).await
}

#[tokio::test]
async fn a_group_and_the_own_queue_share_the_window() -> Result<()> {
    let (jobs, own) = (unique("jobs"), unique("own"));
    let member = connected(worker(&unique("worker")).receive_maximum(2)).await?;
    let mut member = joined(joined(member, &format!("$share/g/{jobs}"), 1).await?, &own, 1).await?;
    let mut device = client("device").await?;
    publish_all(&mut device, &jobs, 0..5, 1).await?;
    publish_all(&mut device, &own, 5..10, 1).await?;
    let open = [member.expect_publish().await?, member.expect_publish().await?];
    member.expect_no_publish(MOMENT).await?;
    for sent in &open {
        member.acknowledge(sent).await?;
    }
    let received = open.iter().map(text).chain(take(&mut member, 8).await?);
    ensure!(BTreeSet::from_iter(received) == BTreeSet::from_iter(texts(0..10)));
    Ok(())
}

#[tokio::test]
async fn a_slow_member_takes_from_all_partitions_in_turn() -> Result<()> {
    let (id, topic) = (unique("slow"), unique("jobs"));
    let options = || worker(&id).receive_maximum(1);
    joined(connected(options()).await?, &format!("$share/g/{topic}"), 1)
        .await?
        .disconnect()
        .await?;
    for (device, id) in PARTITION_KEYS.iter().enumerate() {
        let mut client = connected(ConnectOptions::v5(*id)).await?;
        publish_all(&mut client, &topic, device * 20..(device + 1) * 20, 1).await?;
    }
    let (mut member, mut devices) = (connected(options()).await?, BTreeSet::new());
    for _ in 0..8 {
        let next = member.expect_publish().await?;
        devices.insert(text(&next).parse::<usize>()? / 20);
        member.expect_silence(MOMENT + MOMENT / 2).await?;
        member.acknowledge(&next).await?;
    }
    ensure!(devices.len() == 4, "only {devices:?} were served");
    Ok(())
}

/// Section 4.8.2: undelivered messages are deleted with the last member.
#[tokio::test]
async fn a_backlog_ends_with_its_last_member() -> Result<()> {
    let (id, topic) = (unique("old"), unique("jobs"));
    let group = format!("$share/g/{topic}");
    joined(connected(worker(&id)).await?, &group, 1)
        .await?
        .disconnect()
        .await?;
    let mut device = client("device").await?;
    publish_all(&mut device, &topic, 0..3, 1).await?;
    let mut member = connected(worker(&id).receive_maximum(1)).await?;
    member.expect_publish().await?;
    member.unsubscribe(&[&group]).await?;
    member.disconnect().await?;
    let mut member = joined(connected(worker(&id)).await?, &group, 1).await?;
    publish_all(&mut device, &topic, 3..4, 1).await?;
    expect_text(&mut member, "3").await.map(drop)
}

#[tokio::test]
async fn a_message_that_is_too_large_for_one_member_goes_to_another() -> Result<()> {
    let topic = unique("jobs");
    let group = format!("$share/g/{topic}");
    let _small = joined(
        connected(worker(&unique("small")).maximum_packet_size(200)).await?,
        &group,
        1,
    )
    .await?;
    let mut large = joined(connected(worker(&unique("large"))).await?, &group, 1).await?;
    for _ in 0..6 {
        publish(Message::new(&topic, [0; 300]).qos(1)).await?;
    }
    take(&mut large, 6).await.map(drop)
}

#[tokio::test]
async fn queue_is_a_group_of_its_own_name() -> Result<()> {
    let topic = unique("jobs");
    let mut one = joined(client("one").await?, &format!("$queue/{topic}"), 1).await?;
    let mut other = joined(client("other").await?, &format!("$share/$queue/{topic}"), 1).await?;
    let mut device = client("device").await?;
    publish_all(&mut device, &topic, 0..10, 1).await?;
    let (first, second) = (take(&mut one, 5).await?, take(&mut other, 5).await?);
    ensure!(BTreeSet::from_iter([first, second].concat()).len() == 10);
    let unsuback = one.unsubscribe(&[&format!("$queue/{topic}")]).await?;
    ensure!(unsuback.reason_codes[..] == [ReasonCode::Success], "{unsuback:?}");
    Ok(())
}

#[tokio::test]
async fn a_new_member_takes_keys_from_the_others_and_moves_none_between_them() -> Result<()> {
    for is_persistent in [true, false] {
        let broker = with_config("[mqtt]\nshared_strategy = \"hash-topic\"")?;
        let connect = async |id: String| {
            Client::connect(
                broker.mqtt_addr(),
                ConnectOptions::v5(id).persistent_if(is_persistent),
            )
            .await
        };
        let (mut device, mut members, mut owners) = (connect("device".into()).await?, Vec::new(), Vec::new());
        for count in [3, 4] {
            while members.len() < count {
                members.push(joined(connect(format!("m{}", members.len())).await?, "$share/g/t/#", 1).await?);
            }
            for number in 0..60 {
                device
                    .publish(Message::new(&format!("t/{number}"), "").qos(1))
                    .await?;
            }
            owners.push(owners_of(&mut members, 60).await?);
        }
        let moved: BTreeSet<_> = owners[1]
            .iter()
            .filter(|(topic, owner)| owners[0][*topic] != **owner)
            .map(|(_, owner)| *owner)
            .collect();
        ensure!(moved == BTreeSet::from([3]), "keys moved to {moved:?}");
    }
    Ok(())
}

/// The member that receives each of so many topics.
async fn owners_of(members: &mut [Client], topics: usize) -> Result<BTreeMap<String, usize>> {
    let mut owners = BTreeMap::new();
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while std::time::Instant::now() < deadline {
        for (place, member) in members.iter_mut().enumerate() {
            let topic = |publish: &Publish| (publish.publication.topic().as_str().to_owned(), place);
            owners.extend(member.receive_all().await?.iter().map(topic));
        }
        if owners.len() == topics {
            return Ok(owners);
        }
    }
    anyhow::bail!("only {owners:?} have arrived")
}

#[tokio::test]
async fn limits_of_queues_do_not_apply_to_a_backlog() -> Result<()> {
    for limits in ["messages_max = 2", "bytes_max = '1KiB'\nwhen_full = 'drop-new'"] {
        let broker = with_config(&format!("[queues]\n{limits}"))?;
        let connect = async |id| Client::connect(broker.mqtt_addr(), worker(id)).await;
        let absent = joined(connect("worker").await?, "$share/g/t", 1).await?;
        absent.disconnect().await?;
        publish_all(&mut connect("device").await?, "t", 0..100, 1).await?;
        ensure!(take(&mut connect("worker").await?, 100).await? == texts(0..100));
    }
    Ok(())
}

#[tokio::test]
async fn an_expired_message_is_dropped_and_counted_once() -> Result<()> {
    let broker = with_config("")?;
    let connect = async |id| Client::connect(broker.mqtt_addr(), worker(id)).await;
    let mut first = joined(connect("first").await?, "$share/g/t", 1).await?;
    let mut device = connect("device").await?;
    device.publish(Message::new("t", "old").qos(1).expiry(1)).await?;
    first.expect_publish().await?;
    first
        .expect_silence(std::time::Duration::from_millis(1100))
        .await?;
    first.disconnect().await?;
    device.publish(Message::new("t", "new").qos(1)).await?;
    expect_text(
        &mut joined(connect("second").await?, "$share/g/t", 1).await?,
        "new",
    )
    .await?;
    expect_dropped(&broker, "expired", 1).await
}

#[tokio::test]
async fn a_backlog_beyond_the_disk_limit_loses_its_oldest_messages_and_spares_small_groups() -> Result<()> {
    let broker = with_config("[queues]\ndisk_bytes_max = \"1MiB\"")?;
    let connect = async |id| Client::connect(broker.mqtt_addr(), worker(id)).await;
    for id in ["large", "small"] {
        joined(connect(id).await?, &format!("$share/g/{id}"), 1)
            .await?
            .disconnect()
            .await?;
    }
    let mut device = connect("device").await?;
    publish_all(&mut device, "small", 0..5, 1).await?;
    for number in 0..10_u8 {
        device
            .publish(Message::new("large", vec![number; 200 << 10]).qos(1))
            .await?;
    }
    expect_dropped(&broker, "queue_full", 5).await?;
    ensure!(
        connect("large")
            .await?
            .receive()
            .await?
            .publication
            .payload_slice()[0]
            == 5
    );
    ensure!(take(&mut connect("small").await?, 5).await? == texts(0..5));
    Ok(())
}

#[tokio::test]
async fn a_backlog_survives_kills_before_and_after_its_checkpoints() -> Result<()> {
    let mut broker = with_config("[storage]\ncheckpoint_interval = \"1s\"")?;
    joined(
        Client::connect(broker.mqtt_addr(), worker("w")).await?,
        "$share/g/t",
        1,
    )
    .await?
    .disconnect()
    .await?;
    for round in 0..4 {
        let mut device = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("device")).await?;
        for number in round * 100..(round + 1) * 100 {
            device
                .publish(Message::new("t", format!("{number:<3000}")).qos(1))
                .await?;
        }
        match round % 2 {
            0 => drop(broker.stop()?),
            _ => broker.kill9(),
        }
        broker.restart()?;
    }
    let received = take(&mut Client::connect(broker.mqtt_addr(), worker("w")).await?, 400).await?;
    ensure!(received.iter().map(|text| text.trim()).eq(texts(0..400)));
    Ok(())
}
