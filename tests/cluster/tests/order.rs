//! Subscribers on every node get a client's messages and its will in order, whatever their QoS.

use anyhow::{Context, Result, ensure};
use harness::{Client, ConnectOptions, Message};
use test_cluster::*;

const DEVICES: usize = 54;

#[tokio::test(flavor = "multi_thread")]
async fn mixed_qos_and_wills_arrive_in_order_on_every_node() -> Result<()> {
    let cluster = three()?;
    let mut hosts = Vec::new();
    for node in 0..3 {
        hosts.push(persistent(&cluster, node, &format!("kept-{node}")).await?);
        hosts.push(client(&cluster, node, &format!("clean-{node}")).await?);
    }
    for host in &mut hosts {
        subscribe(host, "state/#", 1).await?;
    }
    for device in 0..DEVICES {
        let topic = format!("state/{device}");
        let levels = [device % 3, device / 3 % 3, device / 9 % 3].map(|qos| qos as u8);
        let message = |place: usize| Message::new(&topic, place.to_string()).qos(levels[place]);
        let options = ConnectOptions::v5(&topic).persistent_if(device >= DEVICES / 2);
        let mut client = Client::connect(cluster.mqtt_addr(device % 2), options.will(message(2))).await?;
        client.publish_pipelined([message(0), message(1)]).await?;
        drop(client);
        for (number, host) in hosts.iter_mut().enumerate() {
            for text in ["0", "1", "2"] {
                let case = || format!("subscriber {number}, device {device} with QoS {levels:?}");
                expect_text(host, text).await.with_context(case)?;
            }
        }
    }
    Ok(())
}

const PARTS: usize = 8;

/// A description in several retained topics, which have different leaders.
fn description(root: &str, author: &str, qos: u8) -> Vec<Message> {
    let part = |part| Message::new(&format!("{root}/{part}"), format!("{author} {part}"));
    (0..PARTS).map(|number| part(number).qos(qos).retain()).collect()
}

/// Sends messages in one write, as a library does with its queue.
async fn publish_at_once(client: &mut Client, messages: Vec<Message>) -> Result<()> {
    let numbered = (1..).zip(messages);
    let packets = numbered.flat_map(|(id, message)| message.packet_id(id).encode_v5());
    client.send_raw(&packets.collect::<Vec<u8>>()).await
}

/// Expects the descriptions of these authors, each in its own order.
async fn expect_descriptions(host: &mut Client, authors: &[String]) -> Result<()> {
    let mut next = vec![0; authors.len()];
    for _ in 0..authors.len() * PARTS {
        let payload = host.receive().await?.publication.payload();
        let text = str::from_utf8(&payload)?;
        let is_next = |(author, part): (&String, &usize)| text == format!("{author} {part}");
        let author = authors.iter().zip(&next).position(is_next);
        ensure!(
            author.is_some(),
            "`{text}` is out of order: expected the parts {next:?}"
        );
        author.into_iter().for_each(|author| next[author] += 1);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_retained_messages_keeps_its_order_across_topics() -> Result<()> {
    let cluster = three()?;
    let mut hosts = [
        persistent(&cluster, 0, "kept").await?,
        client(&cluster, 1, "clean").await?,
    ];
    for host in &mut hosts {
        subscribe(host, "homie/#", 1).await?;
    }
    for round in 0..24 {
        // Three authors compete for the same topics, so that their topic locks are refused.
        let authors = if round % 2 == 0 { 1 } else { 3 };
        let authors: Vec<_> = (0..authors)
            .map(|author| format!("device-{round}-{author}"))
            .collect();
        let mut devices = Vec::new();
        for (number, author) in authors.iter().enumerate() {
            devices.push(client(&cluster, (round + number) % 3, author).await?);
        }
        for (device, author) in devices.iter_mut().zip(&authors) {
            let qos = (round / 2 % 3) as u8;
            publish_at_once(device, description(&format!("homie/{round}"), author, qos)).await?;
        }
        for host in &mut hosts {
            expect_descriptions(host, &authors)
                .await
                .with_context(|| format!("round {round}"))?;
        }
    }
    Ok(())
}
