//! Single messages that fail for ever, throttling, batches that wait, and a reload beside a slow target.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::{Message, wait_for};
use tokio::net::TcpListener;

use crate::bridge::{expect, watcher};
use crate::common::*;
use crate::http::Server;

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_message_holds_up_only_its_device_until_an_operator_skips_it() -> Result<()> {
    let server = Server::start(|request, _| {
        if request.messages()[0]["payload"] == "bad" {
            503
        } else {
            200
        }
    })
    .await?;
    let cluster = cluster(3, &format!("[integrations.out]\n{}", server.keys("/")))?;
    let other = (runner_of(&cluster).await? + 1) % 3;
    let (admin, mqtt) = (cluster.admin_addr(other), cluster.mqtt_addr(other));
    // These are more bytes than a lane holds.
    let pictures = (0..20).map(|number| Message::new(&format!("data/{number}"), [b'x'; 200_000]));
    publish(
        mqtt,
        "camera",
        [Message::new("data/bad", "bad")].into_iter().chain(pictures),
    )
    .await?;
    for meter in numbers(40) {
        publish(mqtt, &meter, numbered("data/meter", 1)).await?;
    }
    wait_view(admin, |view| {
        view["stream"]["backlog"] == 21 && view["retried"]["client_id"] == "camera"
    })
    .await?;
    let shown = ctl(admin, "integrations show out")?;
    ensure!(shown.contains("data/bad") && shown.contains("503"), "{shown}");
    ensure!(ctl(admin, "integrations skip out --id another").is_err());
    ensure!(ctl(admin, "integrations skip out")?.contains("data/bad"));
    let answers = wait_drained(admin).await?;
    ensure!(
        answers.len() == 1 && answers[0].starts_with("skipped"),
        "{answers:?}"
    );
    let topics = Vec::from_iter(
        server.taken()[40..]
            .iter()
            .map(|message| message["topic"].clone()),
    );
    ensure!(
        topics == Vec::from_iter((0..20).map(|number| format!("data/{number}"))),
        "{topics:?}"
    );
    wait_view(admin, |view| {
        view["state"] == "running" && view["retried"].is_null()
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_gets_past_payloads_that_crash_a_webhook_or_exceed_a_remote_quota() -> Result<()> {
    let is_bad = |payload: &str| payload.ends_with('7');
    let server = Server::start(move |request, _| {
        if request.messages()[0]["payload"].as_str().is_some_and(is_bad) {
            500
        } else {
            200
        }
    })
    .await?;
    let remote = node("[limits]\nretained_messages_max = 1")?;
    let mut there = watcher(remote.mqtt_addr(), "data/#").await?;
    publish(remote.mqtt_addr(), "cloud", [Message::new("first", "1").retain()]).await?;
    let mut cloud = connect(remote.mqtt_addr(), "cloud").await?;
    let mut topics = 0..;
    wait_for(
        async || {
            let further = Message::new(&format!("{:?}", topics.next()), "1").qos(1).retain();
            cloud.publish(further).await.is_ok_and(|reason| reason.is_error())
        },
        LIMIT,
    )
    .await?;
    let hook = node_with(&server.keys("/"))?;
    let bridge = node_with(&format!(
        "kind = 'mqtt'\nfrom = ['#']\nurl = '{}'",
        remote.mqtt_addr()
    ))?;
    publish(hook.mqtt_addr(), "gateway", numbered("data/1", 200)).await?;
    publish(
        bridge.mqtt_addr(),
        "gateway",
        [Message::new("state", "on").retain()],
    )
    .await?;
    // Messages in flight behind a failing one would be sent twice.
    wait_view(bridge.admin_addr(), |view| !view["retried"].is_null()).await?;
    publish(bridge.mqtt_addr(), "gateway", numbered("data/1", 20)).await?;

    ensure!(wait_drained(hook.admin_addr()).await?.len() == 20);
    ensure!(server.payloads() == Vec::from_iter(numbers(200).into_iter().filter(|payload| !is_bad(payload))));
    let answers = wait_drained(bridge.admin_addr()).await?;
    ensure!(answers.len() == 1 && answers[0].contains("0x97"), "{answers:?}");
    for number in numbers(20) {
        expect(&mut there, "data/1", &number, false).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_token_during_a_slow_request_repeats_nothing() -> Result<()> {
    const LATENCY: Duration = Duration::from_secs(2);
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&seen);
    let handler = async move |body: String| {
        shared.lock().unwrap().push(body);
        tokio::time::sleep(LATENCY).await;
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let token = tempfile::NamedTempFile::new()?;
    std::fs::write(&token, "0")?;
    let node = node_with(&format!(
        "kind = 'http'\nfrom = ['#']\nurl = '{url}'\nformat = 'raw'\ntoken_file = {:?}",
        token.path()
    ))?;
    publish(node.mqtt_addr(), "gateway", numbered("data/1", 3)).await?;
    for count in 1..3 {
        wait_for(async || seen.lock().unwrap().len() >= count, LIMIT).await?;
        std::fs::write(&token, count.to_string())?;
        ctl(node.admin_addr(), "config reload")?;
    }
    wait_drained(node.admin_addr()).await?;
    ensure!(*seen.lock().unwrap() == numbers(3), "{seen:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn phones_that_get_401_stop_no_other_and_become_dead_letters_only_when_one_passes() -> Result<()> {
    let server = Server::start(|request, _| {
        if request.messages()[0]["client"] == "android" {
            200
        } else {
            401
        }
    })
    .await?;
    let node = node_with(&server.keys("/"))?;
    for phone in numbers(10) {
        publish(node.mqtt_addr(), &phone, numbered("data/1", 1)).await?;
    }
    let tried = || {
        BTreeSet::from_iter(
            server
                .requests()
                .iter()
                .map(|request| request.header("webhook-id").to_owned()),
        )
    };
    wait_for(async || tried().len() == 10, LIMIT).await?;
    let blocked = wait_view(node.admin_addr(), |view| view["state"] == "blocked").await?;
    ensure!(blocked["stream"]["dead_letters"] == 0);
    publish(node.mqtt_addr(), "android", numbered("data/1", 20)).await?;
    ensure!(wait_drained(node.admin_addr()).await?.len() == 10);
    ensure!(server.payloads() == numbers(20));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_batch_keeps_its_size() -> Result<()> {
    let server = Server::start(|_, earlier| [429, 503].get(earlier).copied().unwrap_or(200)).await?;
    let node = node_with(&(server.keys("/") + "batch_max = 50\nbatch_wait = '60s'"))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 100)).await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    ensure!(server.payloads() == numbers(100) && server.requests().len() == 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_meter_with_a_dead_letter_spoils_no_further_batch() -> Result<()> {
    let is_bad = |message: &serde_json::Value| message["client"] == "0";
    let server = Server::start(move |request, _| {
        if request.messages().iter().any(is_bad) {
            400
        } else {
            200
        }
    })
    .await?;
    let node = node_with(&(server.keys("/") + "batch_max = 100\nbatch_wait = '1s'"))?;
    publish(node.mqtt_addr(), "0", numbered("data/1", 1)).await?;
    wait_drained(node.admin_addr()).await?;
    for meter in numbers(20) {
        publish(node.mqtt_addr(), &meter, numbered("data/1", 2)).await?;
    }
    ensure!(wait_drained(node.admin_addr()).await?.len() == 3);
    let sent = server
        .requests()
        .into_iter()
        .flat_map(|request| request.messages());
    ensure!(sent.filter(|message| !is_bad(message)).count() == 38);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_throttled_topic_of_a_gateway_holds_up_no_other_if_the_order_is_by_topic() -> Result<()> {
    let server = Server::start(|request, _| {
        if request.messages()[0]["topic"] == "data/0" {
            503
        } else {
            200
        }
    })
    .await?;
    let node = node_with(&(server.keys("/") + "order_by = 'topic'"))?;
    for meter in 0..10 {
        publish(node.mqtt_addr(), "gateway", numbered(&format!("data/{meter}"), 3)).await?;
    }
    wait_for(async || server.taken().len() == 27, LIMIT).await
}
