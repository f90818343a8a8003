//! Nodes of an older version are upgraded one by one under load, and some are downgraded again.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, Cluster, is_audited, wait_for};
use test_cluster::{Load, RECOVERY};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::support::{Away, Examples, Webhook, old_program, protocol_of, roam, roamer_options};

/// Acknowledged messages between two steps.
const PROGRESS: usize = 1000;

/// A node, and whether it gets the new version.
const STEPS: [(usize, bool); 7] = [
    (0, true),
    (0, false),
    (0, true),
    (1, true),
    (1, false),
    (1, true),
    (2, true),
];
/// The last node can go back only if its upgrade does not raise the protocol.
const STEPS_WITH_ONE_PROTOCOL: [(usize, bool); 2] = [(2, false), (2, true)];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn nodes_are_upgraded_one_by_one_and_every_promise_is_kept() -> Result<()> {
    let old = old_program()?;
    let new = harness::program()?;
    let examples = Examples {
        protocol: protocol_of(&old)?,
    };
    let new_protocol = protocol_of(&new)?;
    let mut steps = STEPS.to_vec();
    if new_protocol == examples.protocol {
        steps.extend(STEPS_WITH_ONE_PROTOCOL);
    }
    let webhook = Webhook::start().await?;
    let mut cluster = Cluster::prepare(examples.options(&webhook))?;
    cluster
        .all()
        .into_iter()
        .for_each(|node| cluster.set_program(node, &old));
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    let connected = examples.write(&mut cluster).await?;

    let load = Load::start(&cluster, &cluster.all()).await?;
    let addresses = cluster.all().into_iter().map(|node| cluster.mqtt_addr(node));
    let (end, over) = watch::channel(false);
    let roamer = tokio::spawn(roam(addresses.collect(), over));
    for &(node, is_new) in &steps {
        load.progress(PROGRESS, RECOVERY).await?;
        println!("{}: {}", cluster.name(node), if is_new { "new" } else { "old" });
        load.move_clients(&cluster, node, (node + 1) % 3);
        let status = block_in_place(|| cluster.stop(node))?;
        ensure!(status.success(), "{}: {status}", cluster.name(node));
        load.progress(PROGRESS, RECOVERY).await?;
        cluster.set_program(node, if is_new { &new } else { &old });
        block_in_place(|| cluster.restart(node))?;
        load.move_clients(&cluster, node, node);
    }
    if new_protocol > examples.protocol {
        wait_for_protocol(&cluster, new_protocol).await?;
    }
    load.progress(PROGRESS, RECOVERY).await?;
    end.send_replace(true);
    let times = roamer.await??;
    ensure!(times > steps.len(), "the client connected {times} times");
    load.judge(&cluster).await?;
    drop(connected);
    examples.check(&cluster, &webhook, Away::AMinute).await
}

async fn wait_for_protocol(cluster: &Cluster, protocol: u32) -> Result<()> {
    let version = format!("version={protocol}");
    let has_raised = |node| is_audited(&cluster.log(node), "protocol raised", &[&version]);
    wait_for(async || cluster.all().into_iter().any(has_raised), RECOVERY)
        .await
        .with_context(|| format!("the protocol was not raised to {protocol}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_serve_one_client_are_noticed() -> Result<()> {
    let brokers = [(); 2].map(|()| block_in_place(|| Broker::start(BrokerOptions::default())));
    let [one, other] = brokers;
    let (one, other) = (one?, other?);
    for broker in [&one, &other] {
        Client::connect(broker.mqtt_addr(), roamer_options()).await?;
    }
    let (end, over) = watch::channel(false);
    let roamer = tokio::spawn(roam(vec![one.mqtt_addr(), other.mqtt_addr()], over));
    // Ends the test if the connections never end.
    let limit = tokio::spawn(async move {
        sleep(Duration::from_secs(30)).await;
        end.send_replace(true);
    });
    let noticed = roamer.await?;
    limit.abort();
    let is_noticed =
        matches!(&noticed, Err(error) if error.to_string().contains("another node still serves it"));
    ensure!(
        is_noticed,
        "both nodes served the client, and the test did not notice: {noticed:?}"
    );
    Ok(())
}
