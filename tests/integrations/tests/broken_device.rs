//! The bad messages of one device cost the others neither room nor time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use harness::{Message, wait_for};
use serde_json::json;
use tokio::net::TcpListener;

use crate::common::*;
use crate::http::Server;

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_leave_room_for_the_backlog() -> Result<()> {
    let server = Server::start(|request, _| {
        if request.messages()[0]["topic"] == "data/bad" {
            400
        } else {
            200
        }
    })
    .await?;
    let node = node_with(&format!(
        "{}bytes_max = '1MiB'\n[queues]\nwhen_full = 'drop-new'",
        server.keys("/")
    ))?;
    let admin = node.admin_addr();
    let bad = |count| std::iter::repeat_n(Message::new("data/bad", "x".repeat(50_000)), count);
    let mut sent = 0;
    let is_dropping = async || {
        sent += 5;
        publish(node.mqtt_addr(), "device", bad(5))
            .await
            .expect("no message is refused");
        let view = wait_view(admin, |view| view["stream"]["backlog"] == 0)
            .await
            .expect("the target answers");
        view["stream"]["dead_letters"]
            .as_u64()
            .is_some_and(|stored| stored < sent)
    };
    wait_for(is_dropping, LIMIT).await?;
    let stored = view(admin)?["stream"]["dead_letters"].take();
    ensure!(stored.as_u64() >= Some(10), "{stored}");
    publish(
        node.mqtt_addr(),
        "device",
        bad(5).chain(numbered("data/good", 100)),
    )
    .await?;
    let view = wait_view(admin, |view| view["stream"]["backlog"] == 0).await?;
    ensure!(server.payloads() == numbers(100) && view["stream"]["dead_letters"] == stored);
    wait_for(async || node.log().contains("dead letters dropped"), LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_line_is_sent_twice_if_influxdb_lists_the_refused_ones() -> Result<()> {
    let lines = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&lines);
    let handler = async move |body: String| {
        counted.fetch_add(body.lines().count(), Relaxed);
        let refused = body.lines().zip(1..).filter(|(line, _)| line.contains("99i"));
        let refused: Vec<_> = refused
            .map(|(_, number)| json!({"line_number": number, "error_message": "wrong type"}))
            .collect();
        let status = if refused.is_empty() {
            StatusCode::OK
        } else {
            StatusCode::BAD_REQUEST
        };
        (
            status,
            json!({"error": "partial write of line protocol occurred", "data": refused}).to_string(),
        )
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let body = "format = 'influx'\nbody = 'power kw=${payload}i'";
    let node = node_with(&format!(
        "kind = 'http'\nfrom = ['data/#']\nurl = 'http://{address}/'\n{body}"
    ))?;
    let mut meter = connect(node.mqtt_addr(), "meter").await?;
    meter
        .publish_pipelined(numbered("data/1", 1000).map(|message| message.qos(1)))
        .await?;
    let answers = wait_drained(node.admin_addr()).await?;
    ensure!(answers == ["400 Bad Request: wrong type"; 10], "{answers:?}");
    ensure!(lines.load(Relaxed) == 1000);
    Ok(())
}
