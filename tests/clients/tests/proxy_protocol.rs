//! PROXY protocol headers on every kind of listener: which ones the broker accepts, and what it
//! does with the others.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::{Broker, BrokerOptions, Client, ConnectOptions};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const LINE: &[u8] = b"PROXY TCP4 192.0.2.7 127.0.0.1 4711 1883\r\n";
const PATIENCE: Duration = Duration::from_secs(60);
const MALFORMED: &[u8] = b"PROXY TCP4 192.0.2.7\r\n";

/// Header of version 2: client 198.51.100.9, port 4712, with a verified certificate for `device-7`.
fn binary() -> Vec<u8> {
    let tls = b"\x20\x00\x10\x07\x00\x00\x00\x00\x22\x00\x08device-7";
    let addresses = [198, 51, 100, 9, 127, 0, 0, 1, 0x12, 0x68, 0x07, 0x5b];
    let length = u16::try_from(addresses.len() + tls.len()).unwrap().to_be_bytes();
    [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11"[..], &length, &addresses, tls].concat()
}

/// Header of version 2 with the command LOCAL: the proxy's own health check.
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00";

fn broker() -> Result<Broker> {
    let listener = |name: &str, protocol: &str, proxies: &str| {
        format!(
            "[[listeners]]\nname = \"{name}\"\nprotocol = \"{protocol}\"\nbind = \"127.0.0.1:0\"\n\
             allow_anonymous = true\nproxy_protocol = {proxies}\n"
        )
    };
    let listeners = [
        listener("required", "tcp", "\"required\""),
        listener("optional", "tcp", "\"optional\""),
        listener("off", "tcp", "\"off\""),
        listener(
            "elsewhere",
            "tcp",
            "\"optional\"\nproxy_trusted = [\"192.0.2.0/24\"]",
        ),
        listener(
            "elsewhere-only",
            "tcp",
            "\"required\"\nproxy_trusted = [\"192.0.2.0/24\"]",
        ),
        listener("mqtts", "tls", "\"required\""),
        listener("ws", "ws", "\"required\""),
    ];
    Broker::start(BrokerOptions {
        config: Some(listeners.concat()),
        tls: true,
        env: vec![("FLOTILLA__LOG__LEVEL".into(), "info,broker=debug".into())],
        ..BrokerOptions::default()
    })
}

/// Connects to a listener, sends these bytes and then CONNECT. Returns whether the broker accepts.
async fn accepted(broker: &Broker, listener: &str, first: &[u8], client_id: &str) -> Result<bool> {
    let mut client = Client::open(broker.address(listener)).await?;
    client.send_raw(first).await?;
    Ok(client.handshake(ConnectOptions::v5(client_id)).await.is_ok())
}

/// Address of a client, as the broker reports it.
fn address_of(broker: &Broker, client_id: &str) -> Result<String> {
    let log = broker.log();
    let line = log
        .lines()
        .find(|line| line.contains(client_id) && line.contains("connected"))
        .with_context(|| format!("the log does not contain {client_id}:\n{log}"))?;
    let address = line.split("address=").nth(1).context("an address")?;
    Ok(address.split_whitespace().next().unwrap_or_default().to_owned())
}

fn rejected(broker: &Broker, reason: &str) -> Result<u64> {
    let name = format!("flotilla_proxy_headers_rejected_total{{reason=\"{reason}\"}}");
    Ok(broker.metric(&name)? as u64)
}

#[tokio::test]
async fn a_trusted_header_sets_the_clients_address() -> Result<()> {
    let broker = broker()?;
    for listener in ["required", "optional"] {
        let line = format!("line-{listener}");
        ensure!(accepted(&broker, listener, LINE, &line).await?);
        ensure!(address_of(&broker, &line)? == "192.0.2.7:4711");
        let binary_id = format!("binary-{listener}");
        ensure!(accepted(&broker, listener, &binary(), &binary_id).await?);
        ensure!(address_of(&broker, &binary_id)? == "198.51.100.9:4712");
        let local = format!("local-{listener}");
        ensure!(accepted(&broker, listener, LOCAL, &local).await?);
        ensure!(address_of(&broker, &local)?.starts_with("127.0.0.1:"));
    }
    ensure!(accepted(&broker, "optional", b"", "direct").await?);
    ensure!(address_of(&broker, "direct")?.starts_with("127.0.0.1:"));
    Ok(())
}

#[tokio::test]
async fn missing_malformed_and_untrusted_headers_close_the_connection() -> Result<()> {
    let broker = broker()?;
    ensure!(!accepted(&broker, "required", b"", "missing").await?);
    ensure!(!accepted(&broker, "required", MALFORMED, "malformed").await?);
    ensure!(!accepted(&broker, "optional", MALFORMED, "malformed").await?);
    ensure!(!accepted(&broker, "off", LINE, "not-expected").await?);
    ensure!(!accepted(&broker, "elsewhere", LINE, "forged").await?);
    ensure!(!accepted(&broker, "elsewhere-only", LINE, "forged").await?);
    ensure!(accepted(&broker, "elsewhere", b"", "honest").await?);
    ensure!(address_of(&broker, "honest")?.starts_with("127.0.0.1:"));
    for (reason, times) in [("missing", 1), ("malformed", 2), ("untrusted", 1), ("late", 0)] {
        let counted = rejected(&broker, reason)?;
        ensure!(counted == times, "{reason}: {counted}");
    }
    ensure!(!broker.log().contains("192.0.2.7"), "{}", broker.log());
    Ok(())
}

#[tokio::test]
async fn a_silent_health_check_logs_nothing() -> Result<()> {
    let broker = broker()?;
    for listener in ["required", "optional"] {
        drop(TcpStream::connect(broker.address(listener)).await?);
        let mut probe = TcpStream::connect(broker.address(listener)).await?;
        probe.write_all(LOCAL).await?;
        drop(probe);
    }
    // This client is accepted after the probes, so they have been processed.
    ensure!(accepted(&broker, "optional", b"", "after").await?);
    ensure!(!broker.log().contains("connection refused: "), "{}", broker.log());
    Ok(())
}

#[tokio::test]
async fn the_header_comes_before_tls_and_before_http() -> Result<()> {
    let broker = broker()?;
    let certificate = broker.certificate().context("a broker with TLS")?;
    let mut stream = TcpStream::connect(broker.mqtts_addr()).await?;
    stream.write_all(&binary()).await?;
    let connector = certificate.connector()?;
    let stream = connector
        .connect(ServerName::try_from("localhost")?, stream)
        .await?;
    Client::on(stream)
        .handshake(ConnectOptions::v5("through-tls"))
        .await?;
    ensure!(address_of(&broker, "through-tls")? == "198.51.100.9:4712");

    let mut stream = TcpStream::connect(broker.ws_addr()).await?;
    stream.write_all(LINE).await?;
    let upgrade = "GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
        Sec-WebSocket-Protocol: mqtt\r\n\r\n";
    stream.write_all(upgrade.as_bytes()).await?;
    let mut status = [0; 12];
    stream.read_exact(&mut status).await?;
    ensure!(&status == b"HTTP/1.1 101", "{}", String::from_utf8_lossy(&status));
    Ok(())
}

/// Sends a request to the admin listener behind these bytes. Returns the answer's status.
async fn admin_status(broker: &Broker, first: &[u8], request: &str) -> Result<u16> {
    let mut stream = TcpStream::connect(broker.admin_addr()).await?;
    let request = format!("{request} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(&[first, request.as_bytes()].concat()).await?;
    let mut status = [0; 12];
    timeout(PATIENCE, stream.read_exact(&mut status)).await??;
    Ok(std::str::from_utf8(&status[9..])?.parse()?)
}

#[tokio::test]
async fn probes_pass_behind_a_header_and_never_count_as_local() -> Result<()> {
    let broker = broker()?;
    let from_loopback = b"PROXY TCP4 127.0.0.1 127.0.0.1 4711 9100\r\n";
    for header in [LOCAL, LINE, &binary(), from_loopback] {
        ensure!(admin_status(&broker, header, "GET /readyz").await? == 200);
        ensure!(admin_status(&broker, header, "GET /api/v1/config").await? == 403);
        ensure!(admin_status(&broker, header, "POST /api/v1/config/reload").await? == 403);
    }
    ensure!(admin_status(&broker, b"", "GET /api/v1/config").await? == 200);
    ensure!(admin_status(&broker, b"", "POST /api/v1/config/reload").await? == 200);
    Ok(())
}

/// A broker whose only listener requires a header, with these keys of `[limits]`.
fn balanced(limits: &str) -> Result<Broker> {
    Broker::with_config(format!(
        "[limits]\n{limits}\n[[listeners]]\nname = \"mqtt\"\nbind = \"127.0.0.1:0\"\n\
         allow_anonymous = true\nproxy_protocol = \"required\"\n"
    ))
}

#[tokio::test]
async fn a_header_is_awaited_as_long_as_a_connect() -> Result<()> {
    let broker = balanced("connect_timeout = \"7s\"")?;
    let began = Instant::now();
    let mut silent = TcpStream::connect(broker.mqtt_addr()).await?;
    // Both a clean end and a reset are fine.
    let _ = timeout(PATIENCE, silent.read(&mut [0])).await?;
    ensure!(began.elapsed() >= Duration::from_secs(7), "{:?}", began.elapsed());
    ensure!(rejected(&broker, "late")? == 1);
    Ok(())
}

#[tokio::test]
async fn silent_connections_with_or_without_a_header_make_room_for_clients() -> Result<()> {
    let broker = balanced("connect_timeout = \"5m\"\nhandshakes_max = 4")?;
    let mut silent = Vec::new();
    for first in [&b""[..], LINE] {
        for _ in 0..4 {
            let mut stream = TcpStream::connect(broker.mqtt_addr()).await?;
            stream.write_all(first).await?;
            silent.push(stream);
        }
        ensure!(accepted(&broker, "mqtt", LINE, "device").await?);
    }
    Ok(())
}
