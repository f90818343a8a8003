//! Identity and address of clients behind load balancers.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use harness::{BrokerOptions, Certificate, Client, ConnectOptions, LIMIT, Message, Transport, ctl};
use mqtt_codec::ReasonCode;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::sized;
use crate::certificates::{authority, numbered, tls_config};
use crate::common::*;

/// Return codes of MQTT 3.1.1.
const ACCEPTED: u8 = 0;
const NOT_AUTHORIZED: u8 = 5;

/// A broker with users and these listeners, and a connector with the certificate of `lb`. Each user
/// may publish below its name.
fn behind(listeners: &[(&str, &str)]) -> Result<(World, TlsConnector)> {
    let files = tempfile::tempdir()?;
    let (server, authority) = (Certificate::create(files.path())?, authority()?);
    std::fs::write(files.path().join("ca.pem"), authority.pem())?;
    std::fs::write(files.path().join("users"), MADE_BY_MOSQUITTO)?;
    std::fs::write(files.path().join("rules"), "allow publish from/${user}\n")?;
    let mut config = "[auth]\npassword_file = 'FILES/users'\n[access]\nrules = 'FILES/rules'\n".to_owned();
    for (name, keys) in listeners {
        config += &format!(
            "[[listeners]]\nname = '{name}'\nbind = '127.0.0.1:0'\ncert = 'FILES/cert.pem'\n\
             key = 'FILES/key.pem'\nclient_ca = 'FILES/ca.pem'\n{keys}\n"
        );
    }
    let connector = tls_config(&server.chain_path, Some(&numbered(&authority, "lb", 1)?))?.into();
    Ok((start(files, &config, BrokerOptions::default())?, connector))
}

/// Sends a header, and performs a TLS handshake.
async fn secure(
    address: SocketAddr,
    header: &[u8],
    connector: &TlsConnector,
) -> Result<impl Transport + use<>> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(header).await?;
    Ok(connector
        .connect(ServerName::try_from("localhost")?, stream)
        .await?)
}

/// A PROXY header of version 2, with or without the content of a field about TLS.
fn header(tls: Option<&[u8]>) -> Vec<u8> {
    let field = tls.map(|tls| [&[0x20], &sized(tls)[..]].concat());
    let rest = [
        &[192, 0, 2, 7, 127, 0, 0, 1, 0, 1, 0, 2],
        &field.unwrap_or_default()[..],
    ]
    .concat();
    [b"\r\n\r\n\0\r\nQUIT\n\x21\x11", &sized(&rest)[..]].concat()
}

/// The user that a client is logged in as.
async fn user_of(mut client: Client, options: ConnectOptions) -> Result<&'static str> {
    client.send_connect(options).await?;
    if client.expect_connack().await?.reason_code != ReasonCode::Success {
        return Ok("refused");
    }
    for user in ["lb", "meter", "anna"] {
        let message = Message::new(&format!("from/{user}"), "x").qos(1);
        if client.publish(message).await? != ReasonCode::NotAuthorized {
            return Ok(user);
        }
    }
    Ok("anonymous")
}

#[tokio::test]
async fn the_certificate_of_a_load_balancer_identifies_no_client() -> Result<()> {
    let proxied = |more: &str| format!("protocol = 'tls'\nproxy_protocol = 'optional'\n{more}");
    let (world, connector) = behind(&[
        ("required", &proxied("")),
        ("open", &proxied("allow_anonymous = true")),
        ("optional", &proxied("client_certificate = 'optional'")),
        ("proxy", &proxied("client_certificate = 'proxy'")),
    ])?;
    let verified = header(Some(b"\x07\0\0\0\0\x22\0\x05meter"));
    let unverified = header(Some(b"\x07\0\0\0\x01\x22\0\x05meter"));
    let (nameless, plain) = (header(Some(b"\x01\0\0\0\0")), header(Some(b"\0\0\0\0\0")));
    let cases: [(&str, &[u8], bool, &str); 13] = [
        ("required", &verified, false, "meter"),
        ("required", &nameless, true, "anna"),
        ("proxy", &verified, false, "meter"),
        ("proxy", &header(None), true, "anna"),
        // TLS is passed through.
        ("required", &header(None), false, "lb"),
        ("required", &plain, false, "lb"),
        ("required", b"", false, "lb"),
        ("required", &unverified, false, "refused"),
        ("required", &nameless, false, "refused"),
        ("open", &nameless, false, "refused"),
        ("optional", &nameless, false, "refused"),
        ("proxy", &plain, false, "refused"),
        ("proxy", b"", false, "refused"),
    ];
    for (listener, header, has_password, expected) in cases {
        let stream = secure(world.broker.address(listener), header, &connector).await?;
        let options = match has_password {
            true => ConnectOptions::v5("").credentials(ANNA.0, ANNA.1.as_bytes()),
            false => ConnectOptions::v5(""),
        };
        let user = user_of(Client::on(stream), options).await?;
        ensure!(user == expected, "{listener}, {header:?}: {user}");
    }
    let without_certificate = tls_config(&world.files.path().join("cert.pem"), None)?.into();
    let stream = secure(world.broker.address("proxy"), &verified, &without_certificate).await?;
    ensure!(
        Client::on(stream)
            .handshake(ConnectOptions::v5(""))
            .await
            .is_err()
    );
    Ok(())
}

/// Sends a WebSocket request and a CONNECT without credentials. Returns the code of the CONNACK.
async fn websocket(stream: &mut impl Transport, forwarded_for: Option<&str>) -> Result<u8> {
    let forwarded = forwarded_for.map(|addresses| format!("X-Forwarded-For: {addresses}\r\n"));
    let request = format!(
        "GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n{}\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
         Sec-WebSocket-Protocol: mqtt\r\n\r\n",
        forwarded.unwrap_or_default()
    );
    let exchange = async {
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            response.push(stream.read_u8().await?);
        }
        let connect = ConnectOptions::v311("").keep_alive(60).encode();
        // A binary frame whose mask is 0.
        let mut frame = vec![0x82, 0x80 | u8::try_from(connect.len())?, 0, 0, 0, 0];
        frame.extend(connect);
        stream.write_all(&frame).await?;
        let mut connack = [0; 6];
        stream.read_exact(&mut connack).await?;
        ensure!(connack[2] == 0x20, "{connack:?}");
        Ok(connack[5])
    };
    timeout(LIMIT, exchange).await.context("no CONNACK")?
}

#[tokio::test]
async fn bans_and_limits_see_the_address_that_a_trusted_proxy_forwards() -> Result<()> {
    let listener = |name: &str, more: &str| {
        format!(
            "[[listeners]]\nname = '{name}'\nprotocol = 'ws'\nbind = '127.0.0.1:0'\nallow_anonymous = true\n{more}\n"
        )
    };
    let config = [
        listener(
            "trusting",
            "proxy_protocol = 'optional'\nproxy_trusted = ['127.0.0.1']",
        ),
        listener("default", ""),
        listener(
            "required",
            "proxy_protocol = 'required'\nproxy_trusted = ['127.0.0.1']",
        ),
        "[limits]\nconnections_per_address_max = 1\n".to_owned(),
    ];
    let world = world(&[], &config.concat())?;
    ctl(
        world.broker.admin_addr(),
        "bans add --address 198.51.100.0/24",
        "",
    )?;
    // The proxy opens all connections before the first request.
    let mut open = Vec::new();
    let cases: [(&str, &[u8], &str, bool); 7] = [
        ("trusting", b"", "192.0.2.1", true),
        ("trusting", b"", "192.0.2.2", true),
        ("trusting", b"", "192.0.2.1", false),
        ("trusting", b"", "192.0.2.3, 198.51.100.1", false),
        ("trusting", b"", "198.51.100.1, 192.0.2.4", true),
        // The header is not read here.
        ("trusting", &header(None), "198.51.100.2", true),
        ("default", b"", "198.51.100.3", true),
    ];
    for (listener, header, _, _) in cases {
        let mut stream = TcpStream::connect(world.broker.address(listener)).await?;
        stream.write_all(header).await?;
        open.push(stream);
    }
    for ((listener, _, addresses, is_accepted), stream) in cases.into_iter().zip(&mut open) {
        let code = websocket(stream, Some(addresses)).await?;
        ensure!(
            (code == ACCEPTED) == is_accepted,
            "{listener}, {addresses}: {code}"
        );
    }
    // Without an address in the PROXY header, the client counts as 127.0.0.1, which is at its
    // limit.
    let mut stream = TcpStream::connect(world.broker.address("required")).await?;
    stream.write_all(b"PROXY UNKNOWN\r\n").await?;
    ensure!(websocket(&mut stream, Some("192.0.2.5")).await? != ACCEPTED);
    world.refused_for("\"192.0.2.1\"").await
}

#[tokio::test]
async fn the_certificate_of_an_http_proxy_identifies_no_client() -> Result<()> {
    let (world, connector) = behind(&[
        ("trusting", "protocol = 'wss'\nproxy_trusted = ['127.0.0.1']"),
        ("default", "protocol = 'wss'"),
    ])?;
    let connect = async |listener: &str, forwarded_for| {
        let mut stream = secure(world.broker.address(listener), b"", &connector).await?;
        websocket(&mut stream, forwarded_for).await
    };
    ensure!(connect("trusting", None).await? == ACCEPTED);
    ensure!(connect("trusting", Some("192.0.2.1")).await? == NOT_AUTHORIZED);
    ensure!(connect("default", Some("192.0.2.1")).await.is_err());
    world.refused_for("its certificate may be that of a proxy").await
}
