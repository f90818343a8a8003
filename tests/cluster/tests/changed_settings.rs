//! Settings that change in a running cluster, as an upgrade of the chart changes them.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ClusterOptions, ConnectOptions, wait_for};
use mqtt_codec::ReasonCode;
use tempfile::TempDir;
use test_cluster::*;
use tokio::task::block_in_place;

fn write_config(cluster: &Cluster, node: usize, text: &str) -> Result<()> {
    let path = cluster.data_dir(node).with_file_name("flotilla.toml");
    std::fs::write(&path, text).with_context(|| path.display().to_string())
}

/// Configuration of a node with the accepted authorities in `ca` and its own certificate in `own`.
fn tls(ca: &Path, own: &Path) -> String {
    format!(
        "[cluster.tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n",
        ca.display(),
        own.join("node.pem").display(),
        own.join("node.key").display()
    )
}

/// Restarts the nodes one by one from the highest ordinal down, like a StatefulSet.
fn roll(cluster: &mut Cluster, config: &str) -> Result<()> {
    for node in [2, 1, 0] {
        write_config(cluster, node, config)?;
        cluster.stop(node)?;
        cluster.restart(node)?;
    }
    Ok(())
}

/// Follows the steps of docs/operation/kubernetes.md.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_update_changes_the_authority_if_nodes_trust_both_meanwhile() -> Result<()> {
    let files = TempDir::new()?;
    let (old, new) = (files.path().join("old"), files.path().join("new"));
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let mut authorities = String::new();
    for folder in [&old, &new] {
        std::fs::create_dir(folder)?;
        cluster.write_peer_certificate(folder)?;
        authorities += &std::fs::read_to_string(folder.join("ca.pem"))?;
    }
    let both = files.path().join("both.pem");
    std::fs::write(&both, authorities)?;
    for node in cluster.all() {
        write_config(&cluster, node, &tls(&old.join("ca.pem"), &old))?;
    }
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    let mut kept = persistent(&cluster, 0, "kept").await?;
    subscribe(&mut kept, "a", 1).await?;
    kept.disconnect().await?;

    // The step in which all nodes accept both authorities is left out. The first restarted node
    // then cannot join, and the rolling update stops.
    write_config(&cluster, 2, &tls(&new.join("ca.pem"), &new))?;
    let before = cluster.log(2).len();
    block_in_place(|| cluster.stop(2).and_then(|_| cluster.launch(2)))?;
    let is_refused = async || cluster.log(2)[before..].contains("invalid peer certificate");
    wait_for(is_refused, RECOVERY)
        .await
        .context("no node logged a refused certificate")?;
    ensure!(
        !block_in_place(|| cluster.is_ready(2)),
        "node 2 is ready although the others do not trust its authority"
    );
    write_config(&cluster, 2, &tls(&old.join("ca.pem"), &old))?;
    block_in_place(|| cluster.restart(2))?;

    for (ca, own) in [(&both, &old), (&both, &new), (&new.join("ca.pem"), &new)] {
        block_in_place(|| roll(&mut cluster, &tls(ca, own)))?;
        let mut publisher = client(&cluster, 1, "publisher").await?;
        publish(&mut publisher, "a", &own.display().to_string(), 1).await?;
    }
    let mut kept = persistent(&cluster, 2, "kept").await?;
    for own in [&old, &new, &new] {
        expect_text(&mut kept, &own.display().to_string()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_expect_needs_a_restart_only_before_the_cluster_has_formed() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::of(3, "[node]\nwatch_files = \"0s\"\n"))?;
    let unwatched = |expect: &str| format!("[node]\nwatch_files = \"0s\"\n[cluster]\n{expect}\n");
    let reload = |cluster: &Cluster| -> Result<String> {
        let output = ctl(cluster, 0, &["config", "reload"])?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    block_in_place(|| cluster.launch(0))?;
    wait_for(async || reload(&cluster).is_ok(), RECOVERY).await?;
    write_config(&cluster, 0, &unwatched("expect = 5"))?;
    let told = reload(&cluster)?;
    ensure!(told.contains("requires a restart: cluster.expect"), "{told}");

    write_config(&cluster, 0, &unwatched(""))?;
    block_in_place(|| cluster.launch_all(RECOVERY))?;
    write_config(&cluster, 0, &unwatched("expect = 5"))?;
    let told = reload(&cluster)?;
    ensure!(
        told.contains("applied: cluster.expect") && !told.contains("restart"),
        "{told}"
    );
    let again = reload(&cluster)?;
    ensure!(!again.contains("cluster.expect"), "{again}");
    Ok(())
}

/// Stops all nodes, lets `change` work on them, and starts them with TLS and new certificates.
fn stop_all_and_secure(
    cluster: &mut Cluster,
    change: fn(&mut Cluster, usize) -> Result<()>,
) -> Result<TempDir> {
    let files = TempDir::new()?;
    for node in cluster.all() {
        cluster.stop(node)?;
        change(cluster, node)?;
        write_config(cluster, node, &tls(&files.path().join("ca.pem"), files.path()))?;
    }
    cluster.write_peer_certificate(files.path())?;
    cluster.launch_all(RECOVERY)?;
    Ok(files)
}

/// Follows "Turn on TLS between nodes" and "Move nodes to other addresses" in docs/operation/operations.md.
/// The second certificate names only the new hosts.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_can_turn_on_tls_and_then_move_to_other_hosts() -> Result<()> {
    let mut cluster = three()?;
    let mut kept = persistent(&cluster, 0, "kept").await?;
    subscribe(&mut kept, "a", 1).await?;
    kept.disconnect().await?;
    publish(&mut client(&cluster, 1, "publisher").await?, "a", "plain", 1).await?;

    let _first = block_in_place(|| stop_all_and_secure(&mut cluster, |_, _| Ok(())))?;
    publish(&mut client(&cluster, 1, "publisher").await?, "a", "secured", 1).await?;
    let _second = block_in_place(|| stop_all_and_secure(&mut cluster, Cluster::move_address))?;

    let mut kept = persistent(&cluster, 2, "kept").await?;
    expect_text(&mut kept, "plain").await?;
    expect_text(&mut kept, "secured").await
}

async fn login(cluster: &Cluster, node: usize, user: &str) -> Result<Client> {
    let options = ConnectOptions::v5(user).credentials(user, b"secret");
    Client::connect(cluster.mqtt_addr(node), options).await
}

fn overview(cluster: &Cluster, node: usize) -> Result<String> {
    block_in_place(|| cluster.admin_get(node, "/api/v1/overview"))
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_are_isolated_on_all_nodes_as_soon_as_one_has_them() -> Result<()> {
    const TENANTS: &str = "[tenants]\nfrom = [\"user\"]\n";
    let mut cluster = three()?;
    for user in ["acme.anna", "globex.gus"] {
        block_in_place(|| harness::ctl(cluster.admin_addr(0), &format!("users add {user}"), "secret"))?;
    }
    let mut before = login(&cluster, 2, "globex.gus").await?;
    subscribe(&mut before, "#", 1).await?;
    write_config(&cluster, 0, TENANTS)?;
    block_in_place(|| cluster.stop(0).and_then(|_| cluster.restart(0)))?;
    before.expect_disconnect(ReasonCode::AdministrativeAction).await?;

    let mut gus = login(&cluster, 2, "globex.gus").await?;
    subscribe(&mut gus, "#", 1).await?;
    publish(&mut login(&cluster, 0, "acme.anna").await?, "door", "of acme", 1).await?;
    publish(&mut gus, "door", "of globex", 1).await?;
    expect_text(&mut gus, "of globex").await?;
    let told = overview(&cluster, 1)?;
    ensure!(
        told.contains("Nodes differ in tenants.from") && told.contains("[] on node-2, node-3"),
        "{told}"
    );

    block_in_place(|| roll(&mut cluster, TENANTS))?;
    let told = overview(&cluster, 1)?;
    ensure!(!told.contains("settings_differ"), "{told}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_number_of_shards_does_not_join() -> Result<()> {
    let mut cluster = three_of(4, "")?;
    write_config(&cluster, 3, "[storage]\nshards = 8\n")?;
    block_in_place(|| cluster.launch(3))?;
    let says_so = async || cluster.log(3).contains("set storage.shards = 16");
    wait_for(says_so, RECOVERY)
        .await
        .with_context(|| cluster.log(3))?;
    ensure!(members(&cluster, 0)?.len() == 3, "{:?}", members(&cluster, 0)?);
    Ok(())
}
