//! A client's packets do not wait for one commit after the other. Rates are in simulated time.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Client, ConnectOptions, Message, encoded, subscription_options};
use mqtt_codec::{Packet, ProtocolVersion, Subscribe, SubscribeFilter};
use simulator::{Fault, World, connect, for_seeds, run};
use tokio::time::Instant;

use crate::common::{START, sound};

const MESSAGES: u64 = 400;
const WINDOW: usize = 20;

/// Gives all links between nodes a round trip of about 30 ms.
async fn spread(world: &World) -> Result<()> {
    world.settled(START).await?;
    for one in world.nodes() {
        for other in one + 1..=world.options.nodes {
            world.fault(Fault::FarLink(one, other, Duration::from_millis(14)));
        }
    }
    Ok(())
}

/// Publishes messages whose QoS and retain flag follow a pattern.
async fn publish(gateway: &mut Client, pattern: &[(u8, bool)]) -> Result<()> {
    let mut open = 0;
    for (number, &(qos, is_retained)) in (0..MESSAGES).zip(pattern.iter().cycle()) {
        let message = Message::new(&format!("site/{}", number % 50), promises::payload_of(number)).qos(qos);
        gateway
            .send_publish(if is_retained { message.retain() } else { message })
            .await?;
        open += usize::from(qos);
        while open == WINDOW || open > 0 && number == MESSAGES - 1 {
            ensure!(
                matches!(gateway.receive_packet().await?, Packet::PubAck(ack) if !ack.reason_code.is_error())
            );
            open -= 1;
        }
    }
    Ok(())
}

async fn receive(back_end: &mut Client) -> Result<Vec<Option<u64>>> {
    let mut numbers = Vec::new();
    for _ in 0..MESSAGES {
        numbers.push(promises::number_of(
            back_end.receive().await?.publication.payload_slice(),
        ));
    }
    Ok(numbers)
}

#[test]
fn retained_and_plain_messages_share_their_round_trips_and_keep_their_order() {
    for_seeds(
        "retained_and_plain_messages_share_their_round_trips_and_keep_their_order",
        |seed| {
            run(&sound(seed, 81_500), async |world| {
                spread(&world).await?;
                let (mut gateway, _) = connect(1, ConnectOptions::v5("gateway")).await?;
                let (mut clean, _) = connect(2, ConnectOptions::v5("clean")).await?;
                let (mut kept, _) = connect(3, ConnectOptions::v5("kept").persistent()).await?;
                clean.subscribe("site/#", 1).await?;
                kept.subscribe("site/#", 1).await?;
                for (pattern, rate_min) in [
                    ([(1, true), (1, false)], 80),
                    ([(0, true), (0, false)], 400),
                    ([(1, true), (0, false)], 30),
                    ([(1, true), (1, true)], 80),
                ] {
                    let began = Instant::now();
                    let ((), one, other) = tokio::try_join!(biased; publish(&mut gateway, &pattern), receive(&mut clean), receive(&mut kept))?;
                    let rate = MESSAGES * 1000 / began.elapsed().as_millis() as u64;
                    ensure!(rate >= rate_min, "{pattern:?}: {rate} messages a second");
                    // Retained messages that arrive together on an idle connection go through their
                    // leaders.
                    let first = if pattern[0] == pattern[1] { WINDOW } else { 0 };
                    for got in [one, other] {
                        ensure!(
                            got[first..].is_sorted_by(|one, next| one < next),
                            "{pattern:?}: {got:?}"
                        );
                    }
                }
                Ok(())
            })
        },
    );
}

/// Rivals refuse each other's topic locks, so their bursts take longer than an ending connection
/// usually has.
#[test]
fn bursts_of_rivals_arrive_after_their_disconnects() {
    for_seeds("bursts_of_rivals_arrive_after_their_disconnects", |seed| {
        run(&sound(seed, 81_700), async |world| {
            spread(&world).await?;
            let (mut back_end, _) = connect(2, ConnectOptions::v5("back end").keep_alive(0)).await?;
            back_end.subscribe("site/#", 0).await?;
            let gateways = (1..=3).map(async |node| {
                let (mut gateway, _) = connect(node, ConnectOptions::v5(format!("gateway {node}"))).await?;
                publish(&mut gateway, &[(0, true), (0, false)]).await?;
                gateway.send_disconnect().await?;
                anyhow::Ok(gateway)
            });
            for _gateway in &futures_util::future::try_join_all(gateways).await? {
                receive(&mut back_end).await?;
            }
            Ok(())
        })
    });
}

#[test]
fn subscribes_that_arrive_together_share_their_commits_and_keep_their_answers() {
    for_seeds(
        "subscribes_that_arrive_together_share_their_commits_and_keep_their_answers",
        |seed| {
            run(&sound(seed, 81_600), async |world| {
                spread(&world).await?;
                let (mut client, _) = connect(1, ConnectOptions::v5("gateway").persistent()).await?;
                client
                    .publish(Message::new("site/7", "on").qos(1).retain())
                    .await?;
                let mut packets = Vec::new();
                for number in 0..200u8 {
                    let filter = SubscribeFilter {
                        filter: format!("site/{}", number % 150).into(),
                        options: subscription_options(number % 3),
                    };
                    let packet = Subscribe {
                        packet_id: client.next_packet_id(),
                        subscription_id: None,
                        user_properties: Vec::new(),
                        filters: vec![filter],
                    };
                    packets.push(packet);
                }
                let encode =
                    |packet: &Subscribe| encoded(&Packet::Subscribe(packet.clone()), ProtocolVersion::V5);
                let began = Instant::now();
                client
                    .send_raw(&packets.iter().map(encode).collect::<Result<Vec<_>>>()?.concat())
                    .await?;
                for packet in packets {
                    let codes = client.expect_suback(packet.packet_id).await?.reason_codes;
                    ensure!(matches!(codes[..], [code] if code as u8 == packet.filters[0].options.qos as u8));
                }
                ensure!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
                // The retained message arrives twice, because two packets had its filter.
                client.receive().await?;
                client.receive().await.map(drop)
            })
        },
    );
}
