//! Changes of a running integration: reloads, different files, rewinds, `try` and backups.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{Client, Cluster, ConnectOptions, Message, passwd, wait_for};
use tokio::task::block_in_place;

use crate::common::*;
use crate::http::Server;

/// Replaces a text in a node's file, and reloads it.
pub(crate) fn edit(cluster: &Cluster, node: usize, old: &str, new: &str) -> Result<String> {
    let file = cluster.files().join(cluster.name(node)).join("flotilla.toml");
    std::fs::write(&file, std::fs::read_to_string(&file)?.replace(old, new))?;
    ctl(cluster.admin_addr(node), "config reload")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_entry_keeps_its_backlog_until_it_returns_or_is_deleted() -> Result<()> {
    let server = Server::start(|_, _| 200).await?;
    let section = format!("[integrations.out]\n{}", server.keys("/in"));
    let cluster = cluster(1, "[node]\nwatch_files = '0s'\n# empty")?;
    let (admin, mqtt) = (cluster.admin_addr(0), cluster.mqtt_addr(0));
    ensure!(edit(&cluster, 0, "# empty", &section)?.contains("integrations.out.url"));
    publish(mqtt, "meter", [Message::new("data/1", "first")]).await?;
    wait_drained(admin).await?;
    let refusal = ctl(admin, "integrations delete out").unwrap_err().to_string();
    ensure!(refusal.contains("a node still has the integration"), "{refusal}");

    edit(&cluster, 0, &section, "# empty")?;
    wait_state(admin, "unconfigured").await?;
    publish(mqtt, "meter", [Message::new("data/1", "second")]).await?;
    edit(&cluster, 0, "# empty", &section)?;
    wait_for(async || server.payloads() == ["first", "second"], LIMIT).await?;

    edit(&cluster, 0, &section, "# empty")?;
    wait_state(admin, "unconfigured").await?;
    ctl(admin, "integrations delete out")?;
    ensure!(view(admin).is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_report_different_entries_and_hand_over_in_order() -> Result<()> {
    let server = Server::start(|_, _| 200).await?;
    let mut cluster = cluster(5, &format!("[integrations.out]\n{}", server.keys("/in")))?;
    let first = wait_view(cluster.admin_addr(0), |view| view["state"] == "running").await?;
    let runner = (0..5)
        .find(|node| first["node"] == cluster.name(*node))
        .context("no runner")?;
    let other = (runner + 1) % 5;
    let (admin, mqtt) = (cluster.admin_addr(other), cluster.mqtt_addr(other));
    edit(&cluster, other, "'data/#'", "'data/#', 'more/#'")?;
    wait_view(admin, |view| {
        view["differing_nodes"][0] == cluster.name(other)
            && view["stream"]["filters"][1] == "more/#"
            && view["node"] == first["node"]
    })
    .await?;

    let publishing = tokio::spawn(publish(mqtt, "meter", numbered("more/1", 600)));
    wait_for(async || !server.payloads().is_empty(), LIMIT).await?;
    block_in_place(|| cluster.stop(runner))?;
    publishing.await??;
    wait_drained(admin).await?;
    // Delivery is at least once: a stopping runner gives its last commit one second, and the
    // leaders move at the same time. A repeated message has to keep its id. The next test allows
    // no repetition, on one node.
    let mut ids = BTreeSet::new();
    let mut arrived = server.taken();
    arrived.retain(|message| ids.insert(message["id"].to_string()));
    let payloads: Vec<_> = arrived
        .iter()
        .filter_map(|message| message["payload"].as_str())
        .collect();
    ensure!(payloads == numbers(600), "{payloads:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_within_the_batch_of_a_slow_endpoint_repeats_nothing() -> Result<()> {
    const LATENCY: Duration = Duration::from_millis(20);
    let server = Server::start(|_, _| {
        std::thread::sleep(LATENCY);
        200
    })
    .await?;
    let mut node = node_with(&server.keys("/in"))?;
    ctl(node.admin_addr(), "integrations pause out")?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 200)).await?;
    ctl(node.admin_addr(), "integrations resume out")?;
    wait_for(async || !server.payloads().is_empty(), LIMIT).await?;
    block_in_place(|| node.stop().and_then(|_| node.restart()))?;
    wait_drained(node.admin_addr()).await?;
    ensure!(server.payloads() == numbers(200), "{:?}", server.payloads());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_repeats_the_ids_and_try_shows_the_answer() -> Result<()> {
    let server = Server::start(|request, _| {
        if request.messages()[0]["payload"] == "bad" {
            400
        } else {
            200
        }
    })
    .await?;
    let node = node_with(&(server.keys("/in") + "keep_for = '1h'"))?;
    let admin = node.admin_addr();
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    wait_drained(admin).await?;
    ctl(admin, "integrations rewind out --to 1h")?;
    wait_for(async || server.taken().len() == 6, LIMIT).await?;
    ensure!(server.taken()[..3] == server.taken()[3..]);

    ensure!(ctl(admin, "integrations try out -t any -m good")?.starts_with("delivered"));
    let refusal = ctl(admin, "integrations try out -t any -m bad")
        .unwrap_err()
        .to_string();
    ensure!(
        refusal.contains("400 Bad Request: that is the answer"),
        "{refusal}"
    );
    ensure!(server.payloads()[6..] == ["good"] && wait_drained(admin).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_user_comes_with_every_kind_of_message_also_through_a_backup() -> Result<()> {
    let (server, files) = (Server::start(|_, _| 200).await?, tempfile::tempdir()?);
    let (users, backup) = (files.path().join("users"), files.path().join("backup"));
    passwd(&users, "ada", "correct horse", &[])?;
    let section = format!("[integrations.out]\n{}", server.keys("/in"));
    let cluster = cluster(3, &format!("[auth]\npassword_file = {users:?}\n{section}"))?;
    ctl(cluster.admin_addr(0), "integrations pause out")?;
    let options = ConnectOptions::v5("meter")
        .persistent()
        .credentials("ada", b"correct horse");
    let mut meter =
        Client::connect(cluster.mqtt_addr(1), options.will(Message::new("data/will", "x"))).await?;
    for topic in (0..9).map(|number| format!("data/{number}")) {
        meter.publish(Message::new(&topic, "x").qos(1).retain()).await?;
    }
    for qos in 0..3 {
        meter.publish(Message::new("data/plain", "x").qos(qos)).await?;
    }
    drop(meter);
    wait_view(cluster.admin_addr(0), |view| view["stream"]["backlog"] == 13).await?;
    ctl(cluster.admin_addr(0), &format!("backup {}", backup.display()))?;

    let node = node(&section)?;
    ctl(node.admin_addr(), &format!("restore {}", backup.display()))?;
    wait_for(async || server.taken().len() == 13, LIMIT).await?;
    ensure!(
        server.taken().iter().all(|message| message["user"] == "ada"),
        "{:?}",
        server.taken()
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_not_shown_and_a_mistake_names_its_line() -> Result<()> {
    let keys =
        "kind = 'http'\nfrom = ['a']\nurl = 'http://127.0.0.1:1/?k=hidden'\nheaders = { k = 'hidden' }";
    let cluster = cluster(
        1,
        &format!("[integrations.out]\n{keys}\nusername = 'u'\npassword = 'hidden'"),
    )?;
    wait_state(cluster.admin_addr(0), "running").await?;
    let shown = ["config", "integrations show out"].map(|line| ctl(cluster.admin_addr(0), line));
    for text in shown.into_iter().chain([Ok(cluster.log(0))]) {
        let text = text?;
        ensure!(
            text.contains("127.0.0.1:1/") && !text.contains("hidden"),
            "{text}"
        );
    }
    let refusal = edit(&cluster, 0, "?k=hidden", "${tpoic}")
        .unwrap_err()
        .to_string();
    ensure!(
        refusal.contains("flotilla.toml:4") && refusal.contains("${tpoic} is not a placeholder"),
        "{refusal}"
    );
    Ok(())
}
