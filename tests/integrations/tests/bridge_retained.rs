//! Both ends of a bridge agree on retained messages after an outage, and repeat no unchanged value.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use harness::{Client, Cut, Link, Message, wait_for};

use crate::bridge::{Mosquitto, expect, messages_until_end, skip_to, watcher};
use crate::common::*;
use crate::operations::edit;

async fn retain(address: SocketAddr, values: &[(&str, &str)]) -> Result<()> {
    publish(
        address,
        "writer",
        values
            .iter()
            .map(|(topic, payload)| Message::new(topic, payload).retain()),
    )
    .await
}

/// A subscriber that has skipped the existing values.
async fn news_of(address: SocketAddr, level: &str) -> Result<Client> {
    let mut client = watcher(address, &format!("{level}/#")).await?;
    messages_until_end(&mut client, address, &format!("{level}/end")).await?;
    Ok(client)
}

async fn converges(version: &str, filters: &str) -> Result<()> {
    let mut mosquitto = Mosquitto::new().await?;
    let remote = mosquitto.address;
    let link = Link::to(remote)?;
    retain(
        remote,
        &[("down/0", "command"), ("down/a", "same"), ("down/b", "old")],
    )
    .await?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nversion = '{version}'\n{filters}",
        link.address()
    ))?;
    let (admin, local) = (edge.admin_addr(), edge.mqtt_addr());
    let cut = async || {
        wait_drained(admin).await?;
        link.cut(Cut::Refuse);
        wait_state(admin, "retrying").await
    };
    retain(local, &[("up/a", "same"), ("up/b", "new"), ("up/c", "deleted")]).await?;
    skip_to(&mut watcher(local, "down/b").await?, "down/b", "old").await?;
    skip_to(&mut watcher(local, "down/0").await?, "down/0", "command").await?;
    retain(local, &[("down/0", "")]).await?;
    let mut here = news_of(local, "down").await?;

    // No session queues these changes. The second is what a restored backup would do.
    cut().await?;
    let mut cloud = connect(remote, "cloud").await?;
    cloud
        .publish(Message::new("down/b", "new").qos(0).retain())
        .await?;
    cloud.publish(Message::new("up/b", "old").qos(0).retain()).await?;
    cloud.publish(Message::new("barrier", "").qos(1)).await?;
    retain(local, &[("up/c", "")]).await?;
    let mut there = news_of(remote, "up").await?;
    link.heal();
    expect(&mut there, "up/c", "", true).await?;
    expect(&mut here, "down/b", "new", true).await?;
    expect(&mut there, "up/b", "new", true).await?;
    ensure!(messages_until_end(&mut there, local, "up/end").await?.is_empty());

    cut().await?;
    mosquitto.lose_data().await?;
    let mut there = watcher(remote, "up/#").await?;
    link.heal();
    expect(&mut there, "up/a", "same", true).await?;
    expect(&mut there, "up/b", "new", true).await?;
    ensure!(messages_until_end(&mut there, local, "up/end").await?.is_empty());
    ensure!(
        messages_until_end(&mut here, remote, "down/end")
            .await?
            .is_empty()
    );
    expect(&mut watcher(local, "down/a").await?, "down/a", "same", true).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn changed_and_lost_values_are_sent_and_no_others() -> Result<()> {
    let separate = "from = ['up/#']\nsubscribe = ['down/#']";
    let two_way = "from = ['#']\nsubscribe = ['#']";
    let runs = [
        ("5.0", separate),
        ("3.1.1", separate),
        ("5.0", two_way),
        ("3.1.1", two_way),
    ];
    let [first, second, third, fourth] = runs.map(|(version, filters)| async move {
        converges(version, filters)
            .await
            .map_err(|error| error.context(format!("{version}, {filters}")))
    });
    tokio::try_join!(first, second, third, fourth).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_url_gets_the_values_that_it_lacks() -> Result<()> {
    let (old, new) = (node("")?, node("")?);
    let url = tempfile::NamedTempFile::new()?;
    std::fs::write(&url, old.mqtt_addr().to_string())?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl_file = {:?}\nfrom = ['up/#']",
        url.path()
    ))?;
    retain(edge.mqtt_addr(), &[("up/a", "1"), ("up/b", "2")]).await?;
    wait_drained(edge.admin_addr()).await?;
    retain(new.mqtt_addr(), &[("up/a", "1")]).await?;
    let mut there = watcher(new.mqtt_addr(), "up/#").await?;
    expect(&mut there, "up/a", "1", true).await?;
    std::fs::write(&url, new.mqtt_addr().to_string())?;
    ctl(edge.admin_addr(), "config reload")?;
    expect(&mut there, "up/b", "2", true).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_requeued_dead_letter_is_retained_only_if_it_is_still_the_value() -> Result<()> {
    let remote = node("")?;
    let edge = cluster(1, "# empty")?;
    let (admin, local) = (edge.admin_addr(0), edge.mqtt_addr(0));
    let section = format!(
        "[integrations.out]\nkind = 'mqtt'\nurl = '{}'\nfrom = ['up/#']\npacket_size_max = '64B'",
        remote.mqtt_addr()
    );
    edit(&edge, 0, "# empty", &section)?;
    let mut there = watcher(remote.mqtt_addr(), "up/#").await?;
    let old = "x".repeat(64);
    let topics = ["up/kept", "up/replaced", "up/deleted"];
    retain(local, &topics.map(|topic| (topic, &*old))).await?;
    ensure!(wait_drained(admin).await?.len() >= 3);
    retain(local, &[("up/replaced", "new"), ("up/deleted", "")]).await?;
    skip_to(&mut there, "up/deleted", "").await?;

    edit(&edge, 0, "'64B'", "'1KiB'")?;
    ctl(admin, "integrations dead-letters requeue out --all")?;
    skip_to(&mut there, "up/deleted", &old).await?;
    let value = |topic| ctl(remote.admin_addr(), &format!("retained show {topic}"));
    ensure!(value("up/kept")?.trim() == old && value("up/replaced")?.trim() == "new");
    ensure!(value("up/deleted").is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operators_deletion_crosses_the_bridge_only_for_two_way_topics() -> Result<()> {
    let remote = node("")?;
    let edge = node_with(&format!(
        "kind = 'mqtt'\nurl = '{}'\nfrom = ['site/#']\nsubscribe = ['site/both']",
        remote.mqtt_addr()
    ))?;
    let mut there = watcher(remote.mqtt_addr(), "site/#").await?;
    retain(edge.mqtt_addr(), &[("site/a-out", "1"), ("site/both", "1")]).await?;
    skip_to(&mut there, "site/both", "1").await?;
    // The bridge records its subscriptions before its state.
    let state = "$SYS/broker/connection/out/state";
    skip_to(&mut watcher(edge.mqtt_addr(), state).await?, state, "1").await?;
    ctl(edge.admin_addr(), "retained delete --filter site/#")?;
    skip_to(&mut there, "site/both", "").await?;
    ensure!(ctl(remote.admin_addr(), "retained show site/both").is_err());
    ensure!(ctl(remote.admin_addr(), "retained show site/a-out")?.trim() == "1");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_prefix_gets_the_values() -> Result<()> {
    let remote = node("")?;
    let mut there = watcher(remote.mqtt_addr(), "#").await?;
    let edge = cluster(1, "# empty")?;
    retain(edge.mqtt_addr(0), &[("a", "1")]).await?;
    let section = format!(
        "[integrations.out]\nkind = 'mqtt'\nurl = '{}'\nfrom = ['a']\nprefixes = {{ '' = 'old/' }}",
        remote.mqtt_addr()
    );
    edit(&edge, 0, "# empty", &section)?;
    expect(&mut there, "old/a", "1", true).await?;
    wait_drained(edge.admin_addr(0)).await?;
    edit(&edge, 0, "'old/'", "'new/'")?;
    expect(&mut there, "new/a", "1", true).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn more_values_than_the_remote_queue_holds_arrive() -> Result<()> {
    let mosquitto = Mosquitto::with("max_queued_messages 1000\n").await?;
    let values = (0..2100).map(|number| Message::new(&format!("down/{number}"), "1").retain());
    publish(mosquitto.address, "cloud", values).await?;
    for version in ["5.0", "3.1.1"] {
        let edge = node_with(&format!(
            "kind = 'mqtt'\nurl = '{}'\nversion = '{version}'\nsubscribe = ['down/#']",
            mosquitto.address
        ))?;
        let has_all = async || {
            edge.admin_get("/metrics")
                .is_ok_and(|text| text.contains("result=\"received\"} 2100\n"))
        };
        wait_for(has_all, LIMIT).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "mosquitto", ignore = "needs mosquitto")]
async fn a_replacement_sets_no_remote_value_back_and_takes_the_later_ones_of_two_way_topics() -> Result<()> {
    let mosquitto = Mosquitto::new().await?;
    let remote = mosquitto.address;
    let keys = format!("kind = 'mqtt'\nurl = '{remote}'\nfrom = ['up/#']\nsubscribe = ['up/both']");
    let old = node_with(&keys)?;
    wait_state(old.admin_addr(), "running").await?;
    retain(
        old.mqtt_addr(),
        &[("up/badge", "valid"), ("up/both", "old"), ("up/door", "open")],
    )
    .await?;
    wait_drained(old.admin_addr()).await?;
    let backup = ctl(old.admin_addr(), "backup")?;
    retain(
        old.mqtt_addr(),
        &[("up/badge", ""), ("up/both", "new"), ("up/door", "locked")],
    )
    .await?;
    wait_drained(old.admin_addr()).await?;
    drop(old);

    let mut there = news_of(remote, "up").await?;
    let new = node(&format!(
        "[cluster]\nawait_restore = true\n[integrations.out]\n{keys}"
    ))?;
    harness::ctl(new.admin_addr(), "restore --keep-closed", &backup)?;
    ensure!(ctl(new.admin_addr(), "retained show $SYS/broker/connection/out/state").is_err());
    // The comparison sends this value last, and only the comparison sends it.
    harness::ctl(
        new.admin_addr(),
        "retained restore",
        r#"{"topic": "up/last", "payload": "1"}"#,
    )?;
    ctl(new.admin_addr(), "cluster open --replace")?;
    expect(&mut there, "up/last", "1", true).await?;
    skip_to(&mut watcher(new.mqtt_addr(), "up/both").await?, "up/both", "new")
        .await
        .map(drop)
}
