//! Nodes for x86-64 and aarch64 work in one cluster, and open each other's data directories.

use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Cluster, ClusterOptions, built_program, program};
use test_cluster::Load;
use tokio::task::block_in_place;

/// Time limit for an emulated node, which is slow to replay its log and to catch up.
const EMULATED_RECOVERY: Duration = Duration::from_secs(300);
/// The pause of each publisher. Under full load, an emulated node does not catch up.
const PAUSE: Duration = Duration::from_millis(100);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a program for another processor: cargo xtask full packages"]
async fn each_node_changes_its_processor_and_no_acknowledged_message_is_lost() -> Result<()> {
    let (native, emulated) = (built_program()?, program()?);
    ensure!(native != emulated, "FLOTILLA_TEST_PROGRAM is not set");
    let options = ClusterOptions {
        tls: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::prepare_for(&native, options)?;
    cluster.set_program(0, &emulated);
    block_in_place(|| cluster.launch_all(EMULATED_RECOVERY))?;
    let load = Load::start_paced(&cluster, &cluster.all(), PAUSE).await?;
    load.progress(100, EMULATED_RECOVERY).await?;

    // A stop leaves a checkpoint to the other processor, and a kill leaves a log.
    for (node, program, is_killed) in [
        (0, &native, false),
        (1, &emulated, false),
        (1, &native, true),
        (2, &emulated, true),
    ] {
        block_in_place(|| {
            if is_killed {
                cluster.kill9(node);
            } else {
                cluster.stop(node)?;
            }
            cluster.set_program(node, program);
            cluster.launch_ready(&[node], EMULATED_RECOVERY)
        })?;
        load.progress(100, EMULATED_RECOVERY).await?;
    }
    load.judge(&cluster).await
}
