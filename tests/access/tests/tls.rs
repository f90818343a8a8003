//! TLS handshakes of small and slow clients, and the reports about failed ones.

mod load_balancers;
mod resumption;

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::{BrokerOptions, Certificate, Client, ConnectOptions, LIMIT, wait_for};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout};

use crate::certificates::authority;
use crate::common::*;

/// TLS extensions: number and contents.
type Extensions<'a> = &'a [(u16, &'a [u8])];

const SERVER_HELLO_DONE: &[u8] = b"\x0e\0\0\0";

/// Starts a broker with the listeners `usual` and `small`. Their certificate has about 3 KB, and
/// clients trust its file.
fn listeners(limits: &str) -> Result<(World, Certificate)> {
    let files = tempfile::tempdir()?;
    let certificate = Certificate {
        chain_path: files.path().join("own.pem"),
        key_path: files.path().join("own.key"),
    };
    let others = (0..100).map(|number| format!("another-name-{number}.example"));
    let names: Vec<_> = std::iter::once("localhost".to_owned()).chain(others).collect();
    // `client_hello` offers no other curve for signatures.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let signed = rcgen::CertificateParams::new(names)?.self_signed(&key)?;
    std::fs::write(&certificate.chain_path, signed.pem())?;
    std::fs::write(&certificate.key_path, key.serialize_pem())?;
    let listener = |name: &str, more: &str| {
        format!(
            "[[listeners]]\nname = '{name}'\nprotocol = 'tls'\nbind = '127.0.0.1:0'\ncert = 'FILES/own.pem'\n\
             key = 'FILES/own.key'\n{more}\n"
        )
    };
    let small = listener("small", "tls_record_size_max = '1KiB'");
    let config = [listener("usual", ""), small, limits.to_owned()].concat();
    Ok((start(files, &config, BrokerOptions::default())?, certificate))
}

fn sized(content: &[u8]) -> Vec<u8> {
    [&(content.len() as u16).to_be_bytes(), content].concat()
}

/// A TLS 1.2 ClientHello with these additional extensions.
fn client_hello(more: Extensions) -> Vec<u8> {
    let groups = sized(&[0, 29, 0, 23]);
    let schemes = sized(&[4, 3, 8, 4]);
    let needed: [(u16, &[u8]); 3] = [(10, &groups), (11, &[1, 0]), (13, &schemes)];
    let extensions: Vec<u8> = needed
        .iter()
        .chain(more)
        .flat_map(|(kind, content)| [&kind.to_be_bytes(), &sized(content)[..]].concat())
        .collect();
    let ciphers = sized(&[0xC0, 0x2B, 0xC0, 0x2F]);
    let body = [
        &[3, 3][..],
        &[7; 32],
        &[0],
        &ciphers,
        &[1, 0],
        &sized(&extensions),
    ]
    .concat();
    let message = [&[1, 0][..], &sized(&body)].concat();
    [&[22, 3, 1][..], &sized(&message)].concat()
}

/// Length of the longest TLS record in the server's answer to this ClientHello.
async fn longest_record(address: SocketAddr, hello: &[u8]) -> Result<usize> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(hello).await?;
    let (mut longest, mut answer) = (0, Vec::new());
    while !answer.ends_with(SERVER_HELLO_DONE) {
        let mut head = [0; 5];
        timeout(LIMIT, stream.read_exact(&mut head)).await??;
        ensure!(head[0] == 22, "record of type {}", head[0]);
        let length = u16::from_be_bytes([head[3], head[4]]).into();
        let mut content = vec![0; length];
        timeout(LIMIT, stream.read_exact(&mut content)).await??;
        longest = longest.max(length);
        answer.extend(content);
    }
    Ok(longest)
}

#[tokio::test]
async fn tls_records_respect_the_clients_size_limit() -> Result<()> {
    let (world, _) = listeners("")?;
    let cases: [(&str, Extensions, RangeInclusive<usize>); 5] = [
        ("usual", &[], 2049..=16_384),
        // Extensions max_fragment_length (1) and record_size_limit (28).
        ("usual", &[(1, &[1])], 1..=512),
        ("usual", &[(28, &[3, 0])], 1..=767),
        ("small", &[], 1..=1024),
        ("small", &[(1, &[4])], 1..=1024),
    ];
    for (listener, extensions, expected) in cases {
        let longest = longest_record(world.broker.address(listener), &client_hello(extensions)).await?;
        ensure!(
            expected.contains(&longest),
            "{listener}, {extensions:?}: {longest}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_server_name_with_a_port_or_a_url_is_listed_as_the_cause() -> Result<()> {
    let (world, _) = listeners("")?;
    for (sent, shown) in [
        ("broker.local:8883", "broker.local:8883"),
        ("mqtts://broker.local", "mqtts://broker.local"),
        ("wss://anna:secret@broker.local/mqtt?secret", "broker.local/mqtt"),
    ] {
        let name = [&[0][..], &sized(sent.as_bytes())].concat();
        let hello = client_hello(&[(0, &sized(&name))]);
        ensure!(
            longest_record(world.broker.address("usual"), &hello)
                .await
                .is_err()
        );
        world
            .refused_for(&format!("\\\"{shown}\\\" as the TLS server name"))
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn an_ip_address_as_tls_server_name_logs_nothing() -> Result<()> {
    let (world, _) = listeners("")?;
    let name = [&[0][..], &sized(b"127.0.0.1")].concat();
    let hello = client_hello(&[(0, &sized(&name))]);
    for _ in 0..20 {
        longest_record(world.broker.address("usual"), &hello).await?;
    }
    let log = world.broker.log();
    ensure!(!log.contains("rustls"), "{log}");
    Ok(())
}

/// Forwards bytes in one direction at the speed of a modem.
async fn pass(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> Result<()> {
    let mut line = tokio::time::interval(Duration::from_millis(50));
    let mut piece = [0; 50];
    loop {
        line.tick().await;
        let length = from.read(&mut piece).await?;
        if length == 0 {
            return Ok(to.shutdown().await?);
        }
        to.write_all(&piece[..length]).await?;
    }
}

#[tokio::test]
async fn a_slow_tls_handshake_succeeds_while_bytes_arrive() -> Result<()> {
    let limit = Duration::from_secs(1);
    let (world, certificate) = listeners("[limits]\nconnect_timeout = '1s'\n")?;
    let line = TcpListener::bind("127.0.0.1:0").await?;
    let stream = TcpStream::connect(line.local_addr()?).await?;
    let (near, _) = line.accept().await?;
    let far = TcpStream::connect(world.broker.address("usual")).await?;
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    tokio::spawn(pass(near_read, far_write));
    tokio::spawn(pass(far_read, near_write));

    let began = Instant::now();
    let name = ServerName::try_from("localhost")?;
    let stream = certificate.connector()?.connect(name, stream).await?;
    ensure!(began.elapsed() > limit, "the slow link is too fast for this test");
    let mut client = Client::on(stream);
    client.handshake(ConnectOptions::v5("far-away")).await?;
    client.ping().await
}

#[tokio::test]
async fn single_bytes_do_not_extend_a_tls_handshake() -> Result<()> {
    let (world, _) = listeners("[limits]\nconnect_timeout = '500ms'\n")?;
    let mut stream = TcpStream::connect(world.broker.address("usual")).await?;
    let (mut read, mut write) = stream.split();
    // Start of a 16 KB message that never ends.
    write
        .write_all(b"\x16\x03\x01\x40\x00\x01\x00\x3f\xfc\x03\x03")
        .await?;
    let dripping = async {
        let mut drops = tokio::time::interval(Duration::from_millis(20));
        while write.write_all(&[0]).await.is_ok() {
            drops.tick().await;
        }
    };
    let mut rest = Vec::new();
    let closed = timeout(Duration::from_secs(10), read.read_to_end(&mut rest));
    tokio::select! {
        closed = closed => drop(closed.context("the connection is still open")?),
        () = dripping => {}
    }
    let refusals = async || {
        let refusals = world.broker.admin_get("/api/v1/refusals").unwrap_or_default();
        refusals.contains("limits.connect_timeout")
    };
    wait_for(refusals, LIMIT).await
}

#[tokio::test]
async fn a_failed_handshake_is_listed_with_its_cause() -> Result<()> {
    let (world, certificate) = listeners("")?;
    let address = world.broker.address("usual");
    // A load balancer's health check connects and closes.
    drop(TcpStream::connect(address).await?);
    let mut plain = Client::open(address).await?;
    plain.send_connect(ConnectOptions::v5("plain")).await?;
    world.write("other.pem", &authority()?.pem())?;
    let other = Certificate {
        chain_path: world.files.path().join("other.pem"),
        key_path: certificate.key_path,
    };
    let stream = TcpStream::connect(address).await?;
    let name = ServerName::try_from("localhost")?;
    ensure!(other.connector()?.connect(name, stream).await.is_err());
    for cause in ["did not use TLS", "refused the listener's certificate"] {
        world.refused_for(cause).await?;
    }
    let refusals = world.broker.admin_get("/api/v1/refusals")?;
    ensure!(!refusals.contains("closed the connection"), "{refusals}");
    Ok(())
}

#[tokio::test]
async fn new_handshakes_do_not_evict_devices_that_compute() -> Result<()> {
    const COMPUTING: Duration = Duration::from_secs(2);
    let (world, certificate) = listeners("[limits]\nhandshakes_max = 4")?;
    let mut devices = tokio::task::JoinSet::new();
    let connector = certificate.connector()?;
    for number in 0..8 {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        let handshake = tokio::spawn(connector.connect(ServerName::try_from("localhost")?, near));
        let mut hello = Vec::with_capacity(1 << 16);
        far.read_buf(&mut hello).await?;
        let mut stream = TcpStream::connect(world.broker.address("usual")).await?;
        stream.write_all(&hello).await?;
        // Delays the node's answer, as if the device took long to check it.
        tokio::spawn(async move {
            stream.peek(&mut [0]).await?;
            tokio::time::sleep(COMPUTING).await;
            tokio::io::copy_bidirectional(&mut stream, &mut far).await
        });
        devices.spawn(async move {
            let mut client = Client::on(handshake.await??);
            client
                .handshake(ConnectOptions::v5(format!("device-{number}")))
                .await
                .map(drop)
        });
    }
    timeout(LIMIT, devices.join_all()).await?.into_iter().collect()
}
