//! Subscribers on every node get a client's messages and its will in order, whatever their QoS.

use anyhow::{Context, Result};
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
