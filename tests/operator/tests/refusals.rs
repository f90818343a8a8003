//! Every kind of refusal, caused by a real connection and found through the API and `flotilla ctl`.

use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, ensure};
use futures_util::SinkExt;
use harness::{
    Broker, BrokerOptions, Client, Cluster, ClusterOptions, ConnectOptions, LIMIT, Message, encoded, wait_for,
};
use mqtt_codec::{Packet, ProtocolVersion};
use serde_json::Value;
use tokio_tungstenite::tungstenite::ClientRequestBuilder;

use crate::support::{Api, Node, complained, printed};

fn broker(config: &str) -> Result<(Broker, Api)> {
    let broker = Broker::start(BrokerOptions {
        config: Some(config.to_owned()),
        tls: true,
        ..BrokerOptions::default()
    })?;
    let api = Api::at(broker.admin_addr());
    Ok((broker, api))
}

/// Waits for a refusal of a kind whose fields contain all of these texts.
async fn expect(api: &Api, kind: &str, texts: &[&str]) -> Result<()> {
    let matches = |one: &Value| {
        let fields = one.to_string();
        one["advice"].is_string() && texts.iter().all(|text| fields.contains(text))
    };
    let is_listed = async || {
        let answer = api.get(&format!("/api/v1/refusals?kind={kind}")).unwrap();
        let items = answer["items"].as_array().unwrap();
        items.iter().all(|one| one["kind"] == kind) && items.iter().any(matches)
    };
    let listed = wait_for(is_listed, LIMIT).await;
    listed.with_context(|| format!("{kind} {texts:?}: {}", api.get("/api/v1/refusals").unwrap()))
}

/// Opens a connection and sends bytes. It stays open until the result is dropped.
async fn send(address: SocketAddr, bytes: &[u8]) -> Result<Client> {
    let mut client = Client::open(address).await?;
    client.send_raw(bytes).await?;
    Ok(client)
}

fn upgrade_request(path: &str, header: &str) -> Vec<u8> {
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n{header}\r\n"
    );
    request.into_bytes()
}

fn connect_bytes() -> Vec<u8> {
    ConnectOptions::v311("c").keep_alive(60).encode()
}

const LISTENERS: &str = "
[[listeners]]
name = 'web'
protocol = 'ws'
bind = '127.0.0.1:0'
path = '/mqtt'
[[listeners]]
name = 'proxied'
bind = '127.0.0.1:0'
proxy_protocol = 'required'
allow_anonymous = true
";

#[tokio::test(flavor = "multi_thread")]
async fn wrong_ports_and_handshakes_are_listed_but_health_checks_are_not() -> Result<()> {
    let (broker, api) = broker(LISTENERS)?;
    for listener in ["mqtt", "mqtts", "ws", "wss", "proxied"] {
        drop(TcpStream::connect(broker.address(listener))?);
    }
    let ping = encoded(&Packet::PingReq, ProtocolVersion::V3_1_1)?;
    let cases: [(&str, &[u8], &str, &str); 13] = [
        ("mqtts", &connect_bytes(), "plaintext", "switch TLS on"),
        ("wss", &upgrade_request("/", ""), "plaintext", "wss://"),
        ("mqtt", b"\x16\x03\x01\x02\0", "tls", "listener without TLS"),
        (
            "mqtt",
            &upgrade_request("/", ""),
            "websocket",
            "without WebSocket",
        ),
        ("ws", &connect_bytes(), "websocket", "plain MQTT"),
        ("ws", b"GET / HTTP/1.1\r\n\r\n", "websocket", "Upgrade headers"),
        ("ws", &upgrade_request("/", ""), "websocket", "subprotocol"),
        (
            "ws",
            &upgrade_request("/", "Origin: null\r\n"),
            "websocket",
            "allowed_origins",
        ),
        (
            "web",
            &upgrade_request("/ws?token=planted", ""),
            "websocket",
            "path /mqtt",
        ),
        ("proxied", &connect_bytes(), "proxy", "header is missing"),
        ("mqtt", b"PROXY UNKNOWN\r\n", "proxy", "proxy_trusted"),
        ("mqtt", &ping[..], "protocol", "CONNECT"),
        (
            "mqtt",
            b"\x10\xff\xff\x7f",
            "oversized",
            "packet_size_before_connect",
        ),
    ];
    for (listener, bytes, kind, text) in cases {
        let _open = send(broker.address(listener), bytes).await?;
        expect(&api, kind, &[text, &format!("\"listener\":\"{listener}\"")]).await?;
    }
    let all = api.get("/api/v1/refusals")?;
    ensure!(
        all["items"].as_array().map(Vec::len) == Some(cases.len()),
        "{all}"
    );
    ensure!(!all.to_string().contains("planted"), "{all}");
    ensure!(api.get("/api/v1/refusals?limit=1")?["more"] == true && all["more"] == false);
    ensure!(api.ask("GET", "/api/v1/refusals?kind=other", None)?.status == 400);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_host_name_and_text_frames_are_listed() -> Result<()> {
    let (broker, api) = broker("")?;
    let socket = tokio::net::TcpStream::connect(broker.mqtts_addr()).await?;
    let connector = broker.certificate().context("a certificate")?.connector()?;
    ensure!(
        connector
            .connect("other.example".try_into()?, socket)
            .await
            .is_err()
    );
    expect(&api, "tls", &["listener's certificate"]).await?;

    let socket = tokio::net::TcpStream::connect(broker.ws_addr()).await?;
    let request = ClientRequestBuilder::new("ws://localhost/".parse()?).with_sub_protocol("mqtt");
    let (mut websocket, _) = tokio_tungstenite::client_async(request, socket).await?;
    websocket.send("hello".into()).await?;
    expect(&api, "websocket", &["binary"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_finds_the_refusals_of_a_client_without_a_session() -> Result<()> {
    let files = tempfile::tempdir()?;
    let (users, rules) = (files.path().join("users"), files.path().join("rules"));
    harness::passwd(&users, "anna", "right", &[])?;
    std::fs::write(&rules, "allow all open/#\n")?;
    let (broker, api) = broker(&format!(
        "auth.password_file = {users:?}\naccess.rules = {rules:?}"
    ))?;
    let login = |id, password| {
        Client::connect(
            broker.mqtt_addr(),
            ConnectOptions::v5(id).credentials("anna", password),
        )
    };
    let mut door = login("door", b"right").await?;
    ensure!(login("truck-7", b"wrong").await.is_err());
    expect(&api, "login", &["truck-7", "anna"]).await?;
    door.subscribe("closed/#", 1).await?;
    expect(&api, "rule", &["door", "closed/#"]).await?;
    door.publish(Message::new("$SYS/x", "").qos(1)).await?;
    expect(&api, "rule", &["$SYS/x", "reserved"]).await?;

    for (arguments, code) in [
        (&["clients", "show", "truck-7"][..], 4),
        (&["clients", "--filter", "truck"], 0),
        (&["clients", "--filter", "truck", "--output", "json"], 0),
        (&["refusals", "--filter", "ruck"], 0),
        (&["refusals", "list", "--kind", "login", "--limit", "0"], 0),
    ] {
        let output = broker.ctl(arguments)?;
        let text = printed(&output) + &complained(&output);
        ensure!(
            output.status.code() == Some(code) && !text.contains("door"),
            "{text}"
        );
        ensure!(
            text.contains("password is wrong") && text.contains("check the client's"),
            "{text}"
        );
    }
    ensure!(printed(&broker.ctl(&["clients", "show", "door"])?).contains("closed/#"));
    ensure!(api.get("/api/v1/clients")?["items"][0]["user"] == "anna");

    door.subscribe("open/#", 1).await?;
    std::fs::write(&rules, "allow all other/#\n")?;
    broker.reload()?;
    expect(&api, "rule", &["door", "disconnect"]).await
}

const LIMITS: &str = "
mqtt.shared_subscription_available = false
queues.messages_max = 1
queues.when_full = 'drop-new'
[limits]
packet_size_max = '1KiB'
subscriptions_per_client_max = 1
topic_levels_max = 3
retained_bytes_max = '100B'
connections_max = 1
";

#[tokio::test(flavor = "multi_thread")]
async fn limits_are_listed_with_their_keys() -> Result<()> {
    let (broker, api) = broker(LIMITS)?;
    let options = ConnectOptions::v5("meter")
        .maximum_packet_size(200)
        .receive_maximum(1)
        .persistent();
    let mut client = Client::connect(broker.mqtt_addr(), options).await?;
    for filter in ["a", "second", "a/b/c/d", "$share/g/a"] {
        client.subscribe(filter, 1).await?;
    }
    expect(&api, "limit", &["second", "limits.subscriptions_per_client_max"]).await?;
    expect(&api, "limit", &["a/b/c/d", "limits.topic_levels_max"]).await?;
    expect(&api, "protocol", &["$share/g/a", "[mqtt]"]).await?;
    client
        .send_publish(Message::new("state", [0; 300]).retain())
        .await?;
    expect(&api, "limit", &["state", "limits.retained_bytes_max"]).await?;
    client.send_publish(Message::new("a", [0; 300])).await?;
    expect(
        &api,
        "oversized",
        &["deliver", r#""topic":"a""#, "Maximum Packet Size"],
    )
    .await?;
    for _ in 0..3 {
        client.send_publish(Message::new("a", "x").qos(1)).await?;
    }
    expect(&api, "limit", &["queues.messages_max"]).await?;
    let _second = send(broker.mqtt_addr(), &connect_bytes()).await?;
    expect(&api, "limit", &["limits.connections_max"]).await?;
    client.send_publish(Message::new("a", [0; 2000])).await?;
    expect(
        &api,
        "oversized",
        &["meter", "disconnect", "limits.packet_size_max"],
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn full_queues_are_listed_for_mqtt_3_publishers() -> Result<()> {
    let (broker, api) = broker("queues.messages_max = 1\nqueues.when_full = 'drop-new'")?;
    let mut away = Client::connect(broker.mqtt_addr(), ConnectOptions::v5("away").persistent()).await?;
    away.subscribe("jobs", 1).await?;
    away.disconnect().await?;
    let mut old = Client::connect(broker.mqtt_addr(), ConnectOptions::v311("legacy")).await?;
    for _ in 0..2 {
        old.send_publish(Message::new("jobs", "x").qos(1)).await?;
    }
    expect(&api, "limit", &["legacy", "queues.messages_max"]).await?;
    old.send_publish(Message::new("jobs", "x").qos(1).retain())
        .await?;
    expect(&api, "limit", &["legacy", "jobs", "queues.messages_max"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_of_refused_messages_is_counted_exactly_in_few_entries() -> Result<()> {
    let (broker, api) = broker("")?;
    for id in ["stays", "leaves"] {
        let mut client = Client::connect(broker.mqtt_addr(), ConnectOptions::v5(id).keep_alive(0)).await?;
        for number in 0..900 {
            client
                .send_publish(Message::new(&format!("$SYS/{number}"), "x"))
                .await?;
        }
        if id == "leaves" {
            client.disconnect().await?;
        }
        let counts = || -> Vec<u64> {
            let answer = api
                .get(&format!("/api/v1/refusals?client={id}&limit=1000"))
                .unwrap();
            let items = answer["items"].as_array().unwrap();
            items.iter().map(|one| one["count"].as_u64().unwrap()).collect()
        };
        let counted = wait_for(async || counts().iter().sum::<u64>() == 900, LIMIT).await;
        counted.with_context(|| format!("{id}: {:?}", counts()))?;
        ensure!(counts().len() < 100, "{id}: {:?}", counts());
        expect(&api, "rule", &[id, "$SYS/0"]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_that_the_node_closes_are_listed() -> Result<()> {
    let (broker, api) = broker("limits.connect_timeout = '2s'")?;
    let connect =
        |id, keep_alive| Client::connect(broker.mqtt_addr(), ConnectOptions::v5(id).keep_alive(keep_alive));
    let _slow = send(broker.mqtt_addr(), &connect_bytes()[..5]).await?;
    let _open = [
        connect("sleepy", 1).await?,
        connect("twin", 0).await?,
        connect("twin", 0).await?,
        connect("last", 0).await?,
    ];
    connect("polite", 0).await?.disconnect().await?;
    expect(&api, "takeover", &["twin", "from 127.0.0.1"]).await?;
    broker.ctl(&["clients", "disconnect", "twin"])?;
    expect(&api, "operator", &["twin"]).await?;
    let mut broken = connect("broken", 0).await?;
    broken.send_raw(b"\0\0").await?;
    expect(&api, "protocol", &["broken"]).await?;
    expect(&api, "timeout", &["sleepy", "keep alive"]).await?;
    expect(&api, "timeout", &["limits.connect_timeout"]).await?;
    let _spammer = connect("spammer", 0).await?;
    broker.ctl(&[
        "bans", "add", "--client", "spammer", "--for", "1h", "--reason", "floods",
    ])?;
    expect(&api, "ban", &["disconnect", "floods"]).await?;
    ensure!(connect("spammer", 0).await.is_err());
    expect(&api, "ban", &["\"reason_code\":138", "floods"]).await?;
    broker.ctl(&["drain"])?;
    expect(&api, "operator", &["last", "drain"]).await?;
    ensure!(connect("late", 0).await.is_err());
    expect(&api, "operator", &["late", "out of service"]).await?;
    ensure!(api.get("/api/v1/refusals?client=polite")?["items"][0].is_null());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_its_cluster_lists_its_refusals() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    cluster.launch(0)?;
    let api = Api::at(cluster.admin_addr(0));
    wait_for(async || api.get("/api/v1/node").is_ok(), LIMIT).await?;
    let _client = send(cluster.mqtt_addr(0), &connect_bytes()).await?;
    expect(&api, "unavailable", &["not ready", "cluster status"]).await
}
