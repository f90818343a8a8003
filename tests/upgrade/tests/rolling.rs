//! Nodes of an older version are upgraded one by one under load, and some are downgraded again.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Load, RECOVERY};
use harness::{Broker, BrokerOptions, Client, Cluster};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;
use upgrade_tests::{
    Away, OLD_PROGRAM, Webhook, check, check_additions, options_for_additions, roam, roamer_options, write,
    write_additions, write_late_additions,
};

/// Acknowledged messages between two steps.
const PROGRESS: usize = 1000;

/// A node, and whether it gets the new version. The way back ends with the last node, because the
/// cluster then raises its protocol.
const STEPS: [(usize, bool); 7] = [
    (0, true),
    (0, false),
    (0, true),
    (1, true),
    (1, false),
    (1, true),
    (2, true),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn nodes_are_upgraded_one_by_one_and_every_promise_is_kept() -> Result<()> {
    let old = PathBuf::from(std::env::var_os(OLD_PROGRAM).context(OLD_PROGRAM)?);
    let new = harness::program()?;
    let webhook = Webhook::start().await?;
    let mut cluster = Cluster::prepare(options_for_additions(&webhook))?;
    cluster
        .all()
        .into_iter()
        .for_each(|node| cluster.set_program(node, &old));
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    write_additions(&mut cluster).await?;
    let connected = write(&mut cluster).await?;
    write_late_additions(&cluster).await?;

    let load = Load::start(&cluster, &cluster.all()).await?;
    let addresses = cluster.all().into_iter().map(|node| cluster.mqtt_addr(node));
    let (end, over) = watch::channel(false);
    let roamer = tokio::spawn(roam(addresses.collect(), over));
    for (node, is_new) in STEPS {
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
    load.progress(PROGRESS, RECOVERY).await?;
    end.send_replace(true);
    let times = roamer.await??;
    ensure!(times > STEPS.len(), "the client connected {times} times");
    load.judge(&cluster).await?;
    drop(connected);
    check_additions(&cluster, &webhook).await?;
    check(&cluster, Away::AMinute).await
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
