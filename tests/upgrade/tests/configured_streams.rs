//! Streams and integrations of the configuration wait for the end of an upgrade.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, wait_for};
use tokio::task::block_in_place;
use upgrade_tests::unpack;

const LIMIT: Duration = Duration::from_secs(60);
const CONFIG: &str = "[[streams]]\nname = '$queue/jobs'\n\
                      [integrations.out]\nkind = 'http'\nfrom = ['t']\nurl = 'http://127.0.0.1:1/'\n";

/// The protocol is raised only when the last member has started with this version.
#[tokio::test(flavor = "multi_thread")]
async fn configured_group_is_declared_when_the_protocol_is_raised() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions {
        movable: true,
        config: CONFIG.to_owned(),
        ..ClusterOptions::default()
    })?;
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/layout-2-protocol-3/three.tar.gz");
    unpack(&cluster, &archive)?;
    cluster.launch(0)?;
    cluster.launch(1)?;
    let is_waiting = |line: &str| line.contains("yet: retrying") && line.contains("all members");
    let waited = wait_for(async || cluster.log(0).lines().any(is_waiting), LIMIT).await;
    waited.with_context(|| cluster.log(0))?;
    ensure!(!cluster.log(0).contains("declared="), "{}", cluster.log(0));

    block_in_place(|| cluster.restart(2))?;
    let waited = wait_for(async || cluster.log(0).contains("declared=1 refused=0"), LIMIT).await;
    waited.with_context(|| cluster.log(0))?;
    let runs = |node| cluster.log(node).contains("integration runs on this node");
    wait_for(async || (0..3).any(runs), LIMIT).await
}
