//! Settings of the configuration during a rolling upgrade.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use harness::{Cluster, ClusterOptions, Message, ctl, wait_for};
use test_cluster::{RECOVERY, client, expect_text, persistent, publish, subscribe};
use tokio::task::block_in_place;

use crate::support::{old_program, protocol_of, raises_qos_0};

const KEPT: &str = "$share/kept/jobs";
const SWITCHED: &str = "$share/switched/jobs";
const DECLARED: &str = "declared=2 refused=0";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn groups_keep_qos_0_unless_switched_when_nodes_are_upgraded_one_by_one() -> Result<()> {
    let old = old_program()?;
    let block = |name: &str| format!("[[streams]]\nname = '{name}'\n");
    let mut cluster = Cluster::prepare(ClusterOptions {
        config: block(KEPT) + &block(SWITCHED),
        ..ClusterOptions::default()
    })?;
    for node in cluster.all() {
        cluster.set_program(node, &old);
    }
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    for node in cluster.all() {
        has_declared(&cluster, node, 1).await?;
    }
    for group in [KEPT, SWITCHED] {
        let switch_off = format!("shares declare {group} --raise-qos-0 false");
        block_in_place(|| ctl(cluster.admin_addr(0), &switch_off, ""))?;
        ensure!(!raises_qos_0(&cluster, group)?, "{group}");
    }

    // The first node asks for the setting, once it has recorded its blocks.
    restart_as_new(&mut cluster, 0)?;
    has_declared(&cluster, 0, 2).await?;
    let config = std::fs::read_to_string(cluster.config_path(0))?;
    let switched = config.replace(&block(SWITCHED), &(block(SWITCHED) + "raise_qos_0 = true\n"));
    std::fs::write(cluster.config_path(0), switched)?;
    restart_as_new(&mut cluster, 0)?;
    has_declared(&cluster, 0, 3).await?;
    for node in cluster.others(0) {
        ensure!(raises_qos_0(&cluster, SWITCHED)?, "before node {node}");
        restart_as_new(&mut cluster, node)?;
    }

    // This node starts again, now among new nodes and without the setting.
    let earlier = cluster.log(1).matches(DECLARED).count();
    restart_as_new(&mut cluster, 1)?;
    has_declared(&cluster, 1, earlier + 1).await?;
    ensure!(raises_qos_0(&cluster, SWITCHED)? && !raises_qos_0(&cluster, KEPT)?);
    check_backup_with(&old, &cluster)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn machines_count_after_nodes_are_upgraded_one_by_one() -> Result<()> {
    let old = old_program()?;
    let mut cluster = Cluster::prepare(ClusterOptions {
        env: vec![("FLOTILLA_MACHINE".to_owned(), "host-x".to_owned())],
        ..ClusterOptions::default()
    })?;
    cluster.set_program(0, &old);
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    let mut reader = persistent(&cluster, 0, "reader").await?;
    subscribe(&mut reader, "news", 1).await?;
    publish(&mut client(&cluster, 1, "writer").await?, "news", "mixed", 1).await?;
    expect_text(&mut reader, "mixed").await?;
    reader.disconnect().await?;
    let mixed = cluster.admin_get(1, "/api/v1/cluster")?;
    ensure!(protocol_of(&old)? > 5 || !mixed.contains("host-x"), "{mixed}");

    // The warning needs the machine of a node that is not restarted.
    restart_as_new(&mut cluster, 0)?;
    let warns = async || {
        let status = block_in_place(|| ctl(cluster.admin_addr(1), "cluster status", ""));
        status.is_ok_and(|status| status.contains("losing machine host-x"))
    };
    wait_for(warns, RECOVERY).await
}

fn restart_as_new(cluster: &mut Cluster, node: usize) -> Result<()> {
    block_in_place(|| cluster.stop(node))?;
    cluster.set_program(node, &harness::program()?);
    block_in_place(|| cluster.restart(node))
}

async fn has_declared(cluster: &Cluster, node: usize, times: usize) -> Result<()> {
    let is_logged = async || cluster.log(node).matches(DECLARED).count() >= times;
    wait_for(is_logged, RECOVERY)
        .await
        .with_context(|| cluster.log(node))
}

/// A scheduled backup may still use the old program.
fn check_backup_with(program: &Path, cluster: &Cluster) -> Result<()> {
    let backup = Command::new(program)
        .args(["ctl", "sessions", "backup"])
        .env("FLOTILLA_ADMIN", cluster.admin_addr(0).to_string())
        .env("FLOTILLA_NO_CONFIG", "1")
        .output()?;
    let has_group = String::from_utf8_lossy(&backup.stdout).contains(SWITCHED);
    ensure!(backup.status.success() && has_group, "{backup:?}");
    Ok(())
}

/// The old program's backup is restored by the new one. So is that of the new program by the old one,
/// as long as the upgrade can be undone.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of an older commit: cargo xtask upgrade --from COMMIT"]
async fn backups_from_before_the_upgrade_restore_in_both_versions() -> Result<()> {
    let (old, new) = (old_program()?, harness::program()?);
    let start = |program: &Path, cluster_keys: &str| -> Result<Cluster> {
        let options = ClusterOptions {
            cluster_keys: cluster_keys.to_owned(),
            ..ClusterOptions::of(1, "")
        };
        let mut cluster = Cluster::prepare_for(program, options)?;
        block_in_place(|| cluster.launch_all(RECOVERY)).map(|()| cluster)
    };
    let source = start(&old, "")?;
    let mut door = persistent(&source, 0, "door").await?;
    subscribe(&mut door, "door", 1).await?;
    door.disconnect().await?;
    let command = Message::new("door", "open").qos(1).retain().expiry(3600);
    client(&source, 0, "office").await?.publish(command).await?;
    let file = source.files().join("backup");
    for (writer, reader, keys) in [
        (&old, &new, "await_restore = true"),
        (&new, &new, ""),
        (&new, &old, ""),
    ] {
        let target = start(reader, keys)?;
        for (program, verb, cluster) in [(writer, "backup", &source), (reader, "restore", &target)] {
            let admin = cluster.admin_addr(0).to_string();
            let mut command = Command::new(program);
            let output = command
                .args(["ctl", "--admin", &admin, verb])
                .arg(&file)
                .output()?;
            ensure!(output.status.success(), "{verb}: {output:?}");
        }
        expect_text(&mut persistent(&target, 0, "door").await?, "open").await?;
    }
    Ok(())
}
