//! The recipes of `sites.md`, with their commands as they are written there.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, Message, wait_for};
use tokio::task::block_in_place;

use crate::common::*;
use crate::http::{Request, Server};

const PAGE: &str = include_str!("../../../docs/operation/sites.md");

/// The code blocks of a section.
fn blocks(section: &str) -> Result<Vec<&'static str>> {
    let text = PAGE
        .split("\n## ")
        .find(|text| text.starts_with(section))
        .context("no such section")?;
    let blocks = text.split("```").skip(1).step_by(2);
    Ok(blocks
        .filter_map(|block| Some(block.split_once('\n')?.1))
        .collect())
}

/// Runs commands in a folder, against a node.
fn follow(commands: &str, admin: SocketAddr, folder: &Path) -> Result<()> {
    let program = harness::program()?;
    let commands = commands
        .replace("runuser -u flotilla -- ", "")
        .replace("/mnt/other-site/", "");
    let mut shell = std::process::Command::new("bash");
    shell.args([
        "-ec",
        &format!("flotilla() {{ {program:?} \"$@\"; }}\n{commands}"),
    ]);
    shell
        .current_dir(folder)
        .env("FLOTILLA_NO_CONFIG", "1")
        .env("FLOTILLA_ADMIN", admin.to_string());
    let output = block_in_place(|| shell.output())?;
    ensure!(output.status.success(), "{commands}: {output:?}");
    Ok(())
}

/// Queues messages for the absent client `door`.
async fn queue(address: SocketAddr) -> Result<()> {
    let mut door = Client::connect(address, ConnectOptions::v5("door").persistent()).await?;
    door.subscribe("data/door", 1).await?;
    door.disconnect().await?;
    publish(address, "office", numbered("data/door", 50)).await
}

async fn expect_queued(address: SocketAddr) -> Result<()> {
    let mut door = None;
    let has_connected = async || {
        door = Client::connect(address, ConnectOptions::v5("door").persistent())
            .await
            .ok();
        door.is_some()
    };
    wait_for(has_connected, LIMIT).await?;
    expect_numbers(&mut door.context("not connected")?, 50).await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_sites_in_one_cluster_lose_nothing_with_one_site() -> Result<()> {
    let options = ClusterOptions {
        nodes: 5,
        zones: vec!["a", "a", "b", "b", "c"],
        ..ClusterOptions::default()
    };
    let mut cluster = block_in_place(|| Cluster::start(options))?;
    queue(cluster.mqtt_addr(0)).await?;
    cluster.kill9(0);
    cluster.kill9(1);
    expect_queued(cluster.mqtt_addr(4)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_piped_backup_restores_and_a_failed_one_replaces_nothing() -> Result<()> {
    let [back_up, restore] = blocks("A backup every few minutes")?[..] else {
        anyhow::bail!("the recipe has other blocks");
    };
    let (mut old, folder) = (node("")?, tempfile::tempdir()?);
    queue(old.mqtt_addr()).await?;
    follow(back_up, old.admin_addr(), folder.path())?;
    old.kill9();
    ensure!(follow(back_up, old.admin_addr(), folder.path()).is_err());
    let new = node("[cluster]\nawait_restore = true\n")?;
    follow(restore, new.admin_addr(), folder.path())?;
    expect_queued(new.mqtt_addr()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_recovered_volume_keeps_its_names_and_the_ids_of_its_messages() -> Result<()> {
    let hook = Server::start(|_, _| 503).await?;
    let mut cluster = cluster(
        3,
        &format!("[integrations.out]\n{}batch_max = 100", hook.keys("/in")),
    )?;
    let name_id = |cluster: &Cluster| -> Result<serde_json::Value> {
        Ok(
            serde_json::from_str::<serde_json::Value>(&cluster.admin_get(0, "/api/v1/cluster")?)?["name_id"]
                .take(),
        )
    };
    let first_id = |hook: &Server, from: usize| {
        let messages: Vec<_> = hook.requests()[from..]
            .iter()
            .flat_map(Request::messages)
            .collect();
        let first = messages
            .into_iter()
            .find(|message| message["payload"] == "0" || message["payload"] == 0);
        first.map(|message| message["id"].clone())
    };
    let names = name_id(&cluster)?;
    queue(cluster.mqtt_addr(0)).await?;
    wait_for(async || first_id(&hook, 0).is_some(), LIMIT).await?;
    // With only one other node, a commit shows that this volume has all before it.
    block_in_place(|| cluster.stop(2))?;
    ctl(cluster.admin_addr(0), "backup")?;
    cluster.kill9(0);
    cluster.kill9(1);
    let earlier = hook.requests().len();

    let recover = blocks("A snapshot of one volume")?.join("");
    let recover = recover.replace("/var/lib/flotilla", &cluster.data_dir(0).display().to_string());
    follow(&recover, cluster.admin_addr(0), cluster.files())?;
    block_in_place(|| cluster.restart(0))?;
    expect_queued(cluster.mqtt_addr(0)).await?;
    wait_for(async || first_id(&hook, earlier).is_some(), LIMIT).await?;
    ensure!(first_id(&hook, earlier) == first_id(&hook, 0) && name_id(&cluster)? == names);

    // A restore of the recovered cluster keeps the id, too.
    let backup = ctl(cluster.admin_addr(0), "backup")?;
    let other = Server::start(|_, _| 200).await?;
    let new = node(&format!(
        "[cluster]\nawait_restore = true\n[integrations.out]\n{}",
        other.keys("/in")
    ))?;
    block_in_place(|| harness::ctl(new.admin_addr(), "restore", &backup))?;
    wait_for(async || first_id(&other, 0).is_some(), LIMIT).await?;
    ensure!(first_id(&other, 0) == first_id(&hook, 0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cluster_follows_access_and_retained_messages() -> Result<()> {
    let [bridge, sync] = blocks("A second cluster that follows")?[..] else {
        anyhow::bail!("the recipe has other blocks");
    };
    let (first, folder) = (node("")?, tempfile::tempdir()?);
    let second = node(&bridge.replace("first.example:1883", &first.mqtt_addr().to_string()))?;
    let sync = sync.replace("first.example:9100", &first.admin_addr().to_string());
    ctl(second.admin_addr(), "users add contractor --no-password")?;
    for line in [
        "users add anna --no-password",
        "rules add 'allow all #'",
        "bans add --client stolen",
    ] {
        ctl(first.admin_addr(), line)?;
    }
    publish(
        first.mqtt_addr(),
        "office",
        [Message::new("settings/lamp", "on").retain()],
    )
    .await?;
    follow(&sync, second.admin_addr(), folder.path())?;
    for line in ["users export", "rules export", "bans export"] {
        ensure!(
            ctl(first.admin_addr(), line)? == ctl(second.admin_addr(), line)?,
            "{line}"
        );
    }
    wait_for(
        async || ctl(second.admin_addr(), "retained show settings/lamp").is_ok(),
        LIMIT,
    )
    .await
}
