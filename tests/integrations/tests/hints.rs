//! Hints name mistakes in a section, and following them loses nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use anyhow::{Result, ensure};
use harness::{Message, wait_for};
use serde_json::json;

use crate::common::*;
use crate::http::Server;
use crate::operations::edit;

#[tokio::test(flavor = "multi_thread")]
async fn a_field_that_no_message_has_is_named_until_one_has_it() -> Result<()> {
    let server = Server::start(|_, _| 200).await?;
    let node = node_with(&(server.keys("/") + "when = ['${payload.kw} != 0']"))?;
    let admin = node.admin_addr();
    publish(node.mqtt_addr(), "meter", numbered("data/1", 30)).await?;
    wait_view(admin, |view| view["hints"][0].is_string()).await?;
    ensure!(ctl(admin, "integrations show out")?.contains("no message has had ${payload.kw}"));
    ensure!(ctl(admin, "integrations try out -t data/1 -m 1")?.contains("lacks ${payload.kw}"));
    publish(
        node.mqtt_addr(),
        "meter",
        [Message::new("data/1", r#"{"kw": 1}"#)],
    )
    .await?;
    wait_view(admin, |view| view["hints"] == json!([])).await?;
    wait_for(
        async || node.log().matches("no message has had").count() == 1,
        LIMIT,
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_suggested_order_frees_other_topics_and_the_key_follows_the_backlog() -> Result<()> {
    let is_broken = Arc::new(AtomicBool::new(true));
    let fails = Arc::clone(&is_broken);
    let server = Server::start(move |request, _| {
        let is_refused = fails.load(Relaxed) && request.messages()[0]["topic"] == "data/0";
        if is_refused { 503 } else { 200 }
    })
    .await?;
    let keys = server.keys("/") + "order_by = 'client'";
    let cluster = cluster(
        1,
        &format!("[node]\nwatch_files = '0s'\n[integrations.out]\n{keys}\n"),
    )?;
    let admin = cluster.admin_addr(0);
    for topic in ["data/0", "data/1"] {
        publish(cluster.mqtt_addr(0), "gateway", numbered(topic, 3)).await?;
    }
    wait_view(admin, |view| view["hints"].to_string().contains("order_by")).await?;

    edit(&cluster, 0, "'client'", "'topic'")?;
    let view = wait_view(admin, |view| view["stream"]["backlog"] == 3).await?;
    ensure!(view["stream"]["key"] != "topic");
    is_broken.store(false, Relaxed);
    wait_view(admin, |view| view["stream"]["key"] == "topic").await?;
    ensure!(wait_drained(admin).await?.is_empty() && server.taken().len() == 6);

    edit(&cluster, 0, "'topic'", "'client'")?;
    wait_view(admin, |view| view["stream"]["key"] != "topic")
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_number_of_partitions_is_shown_until_it_is_corrected() -> Result<()> {
    let server = Server::start(|_, _| 200).await?;
    let keys = server.keys("/") + "partitions = 2";
    let cluster = cluster(
        1,
        &format!("[node]\nwatch_files = '0s'\n[storage]\nshards = 4\n[integrations.out]\n{keys}\n"),
    )?;
    let admin = cluster.admin_addr(0);
    wait_state(admin, "running").await?;
    edit(&cluster, 0, "partitions = 2", "partitions = 3")?;
    wait_view(admin, |view| view["hints"].to_string().contains("use a multiple")).await?;
    edit(&cluster, 0, "partitions = 3", "partitions = 16")?;
    wait_view(admin, |view| view["hints"].to_string().contains("lower it to 4")).await?;
    edit(&cluster, 0, "partitions = 16", "partitions = 4")?;
    wait_view(admin, |view| {
        view["hints"] == json!([]) && view["stream"]["partitions"] == 4
    })
    .await?;
    Ok(())
}
