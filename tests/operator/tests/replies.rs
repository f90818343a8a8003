//! Requests to the API that wait for a device's reply.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use harness::{Broker, Client, Cluster, ClusterOptions, ConnectOptions, Message};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::commands::expect;
use crate::support::Api;

/// Far more than the connections that the listener always has descriptors for.
const REQUESTS: usize = 600;

/// Publishes a message without a thread that waits for the answer. Each line of `headers` ends with CRLF.
pub(crate) async fn post(admin: SocketAddr, headers: String, message: Value) -> Result<Value> {
    let body = message.to_string();
    let request = format!(
        "POST /api/v1/publish HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n{headers}\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(admin).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (_, body) = answer.split_once("\r\n\r\n").context("no HTTP response")?;
    serde_json::from_str(body).with_context(|| answer.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn many_requests_wait_on_one_response_topic_and_each_gets_its_own_reply() -> Result<()> {
    let cluster = tokio::task::spawn_blocking(|| Cluster::start(ClusterOptions::of(3, ""))).await??;
    let mut pump = Client::connect(cluster.mqtt_addr(1), ConnectOptions::v5("pump")).await?;
    pump.subscribe("pump/ask", 0).await?;
    let admin = cluster.admin_addr(0);
    let ask = |number: usize| {
        let message = json!({"topic": "pump/ask", "payload": number.to_string(), "qos": 0,
            "response_topic": "pump/answer", "reply_wait_ms": 60_000});
        tokio::spawn(post(admin, String::new(), message))
    };
    let waiting = Vec::from_iter((0..REQUESTS).map(ask));
    let mut requests = Vec::new();
    for _ in 0..REQUESTS {
        requests.push(pump.receive().await?.publication);
    }
    for request in requests.iter().rev() {
        let correlation = request
            .properties()
            .correlation_data
            .context("no correlation data")?;
        let reply = Message::new("pump/answer", request.payload()).correlation_data(&correlation);
        pump.send_publish(reply).await?;
    }
    for (number, request) in waiting.into_iter().enumerate() {
        let expected = number.to_string();
        let answer = request.await??;
        let reply = &answer["items"][0]["reply"];
        ensure!(
            reply["payload"] == expected && reply["client_id"] == "pump",
            "{answer}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_prints_a_reply_without_correlation_data_or_says_that_none_came() -> Result<()> {
    let broker = Broker::with_config("")?;
    let admin = broker.admin_addr();
    let mut pump = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("pump")).await?;
    pump.subscribe("ask", 1).await?;
    let line = "publish ask x --response-topic answer --wait-reply 20s";
    let asking = tokio::task::spawn_blocking(move || expect(admin, line, 0, "reply: 21.5"));
    pump.receive().await?;
    pump.publish(Message::new("answer", "to another").correlation_data(b"other"))
        .await?;
    pump.publish(Message::new("answer", "21.5")).await?;
    asking.await??;
    expect(
        admin,
        "publish ask x --response-topic answer --wait-reply 50ms",
        3,
        "no reply",
    )?;
    for wrong in [
        json!({"topic": "ask", "reply_wait_ms": 1}),
        json!({"topic": "ask", "response_topic": "ask", "reply_wait_ms": 1}),
        json!({"topic": "ask", "response_topic": "#", "reply_wait_ms": 1}),
        json!({"topic": "ask", "response_topic": "answer", "reply_wait_ms": 60_001}),
    ] {
        assert_eq!(
            Api::at(admin)
                .ask("POST", "/api/v1/publish", Some(&wrong))?
                .status,
            400
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_token_reads_only_the_reply_to_its_own_request() -> Result<()> {
    let token = "publish-0123456789abcdef0123456789ab";
    let broker = Broker::with_config(format!(
        "[admin]\nwrite_tokens = ['write-{token}']\npublish_tokens = ['{token} pump/#']\n"
    ))?;
    let mut pump = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("pump")).await?;
    pump.subscribe("pump/ask", 1).await?;
    let api = Api::at(broker.admin_addr()).token(token);
    let message = json!({"topic": "pump/ask", "response_topic": "pump/state", "reply_wait_ms": 20_000});
    let asking = tokio::task::spawn_blocking(move || api.post("/api/v1/publish", &message));
    let correlation = pump.receive().await?.publication.properties().correlation_data;
    let correlation = correlation.context("no correlation data")?;
    pump.publish(Message::new("pump/state", "private")).await?;
    pump.publish(Message::new("pump/state", "reply").correlation_data(&correlation))
        .await?;
    assert_eq!(asking.await??["items"][0]["reply"]["payload"], "reply");
    broker
        .wait_audited("payloads read", &["/api/v1/publish", "pump/state"])
        .await
}
