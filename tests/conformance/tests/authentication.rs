//! Sections 3.15 and 4.12: AUTH and enhanced authentication. The broker supports SCRAM-SHA-256 for
//! users with a stored verifier.

use anyhow::{Context, Result, bail, ensure};
use harness::{Broker, Client, ConnectOptions, Scram};
use mqtt_codec::{Auth, ConnAck, Packet, ReasonCode, encoded_len};

use crate::common::*;

const METHOD: &str = "SCRAM-SHA-256";
const ANNA: (&str, &str) = ("anna", "pencil");

/// Starts a broker with one user.
fn with_a_user() -> Result<(tempfile::TempDir, Broker)> {
    let files = tempfile::tempdir()?;
    let users = files.path().join("users");
    harness::passwd(&users, ANNA.0, ANNA.1, &["--scram"])?;
    let broker = with_config(&format!("[auth]\npassword_file = '{}'", users.display()))?;
    Ok((files, broker))
}

fn enhanced(scram: &Scram) -> ConnectOptions {
    let mut options = ConnectOptions::v5(unique("enhanced"));
    options.connect.properties.authentication_method = Some(METHOD.into());
    options.connect.properties.authentication_data = Some(scram.first().into());
    options
}

async fn asked(client: &mut Client) -> Result<Auth> {
    match client.receive_packet().await? {
        Packet::Auth(auth) => Ok(auth),
        other => bail!("expected AUTH, got {other:?}"),
    }
}

async fn answer(client: &mut Client, scram: &Scram, challenge: &Auth) -> Result<()> {
    let (proof, _) = scram.last(challenge.data.as_deref().context("a challenge")?)?;
    let answer = Auth {
        reason_code: ReasonCode::ContinueAuthentication,
        method: Some(METHOD.into()),
        data: Some(proof.into()),
        ..Auth::default()
    };
    client.send(&Packet::Auth(answer)).await
}

/// Authenticates twice on one connection. Returns the client, all AUTH packets, and the CONNACK
/// after the first exchange.
async fn authenticated_twice(broker: &Broker, options: ConnectOptions) -> Result<(Vec<Auth>, ConnAck)> {
    let scram = Scram::new(ANNA);
    let mut client = Client::open(broker.mqtt_addr()).await?;
    client.send_connect(options).await?;
    let mut received = vec![asked(&mut client).await?];
    answer(&mut client, &scram, &received[0]).await?;
    let connack = client.expect_connack().await?;
    let again = Auth {
        reason_code: ReasonCode::ReAuthenticate,
        method: Some(METHOD.into()),
        data: Some(scram.first().into()),
        ..Auth::default()
    };
    client.send(&Packet::Auth(again)).await?;
    received.push(asked(&mut client).await?);
    answer(&mut client, &scram, &received[1]).await?;
    received.push(asked(&mut client).await?);
    client.ping().await?;
    Ok((received, connack))
}

/// AUTH has one of the reason codes that the standard allows for it.
#[tokio::test]
async fn mqtt_3_15_2_1_the_reason_is_one_of_auth() -> Result<()> {
    let (_files, broker) = with_a_user()?;
    let (received, _) = authenticated_twice(&broker, enhanced(&Scram::new(ANNA))).await?;
    let reasons: Vec<ReasonCode> = received.iter().map(|auth| auth.reason_code).collect();
    let continues = ReasonCode::ContinueAuthentication;
    ensure!(
        reasons == [continues, continues, ReasonCode::Success],
        "{reasons:?}"
    );
    Ok(())
}

/// The server omits a reason string that would make AUTH larger than the receiver accepts.
#[tokio::test]
async fn mqtt_3_15_2_2_a_reason_string_does_not_make_auth_too_large() -> Result<()> {
    for auth in with_just_enough_room().await? {
        ensure!(auth.reason_string.is_none(), "{auth:?}");
    }
    Ok(())
}

/// The server omits user properties that would make AUTH larger than the receiver accepts.
#[tokio::test]
async fn mqtt_3_15_2_3_user_properties_do_not_make_auth_too_large() -> Result<()> {
    for auth in with_just_enough_room().await? {
        ensure!(auth.user_properties.is_empty(), "{auth:?}");
    }
    Ok(())
}

/// AUTH packets for a client whose maximum packet size is that of the largest AUTH in the exchange.
async fn with_just_enough_room() -> Result<Vec<Auth>> {
    let (_files, broker) = with_a_user()?;
    let (plain, connack) = authenticated_twice(&broker, enhanced(&Scram::new(ANNA))).await?;
    let len = |packet: &Packet| encoded_len(packet, mqtt_codec::ProtocolVersion::V5);
    let mut largest = len(&Packet::ConnAck(Box::new(connack)))?;
    for auth in &plain {
        largest = largest.max(len(&Packet::Auth(auth.clone()))?);
    }
    let mut options = enhanced(&Scram::new(ANNA));
    options.connect.properties.maximum_packet_size = Some(largest.try_into()?);
    let (received, _) = authenticated_twice(&broker, options).await?;
    Ok(received)
}

/// A server that needs more data to authenticate sends an AUTH with reason code 0x18.
#[tokio::test]
async fn mqtt_4_12_0_2_more_data_is_asked_for_with_auth() -> Result<()> {
    let (_files, broker) = with_a_user()?;
    let mut client = Client::open(broker.mqtt_addr()).await?;
    client.send_connect(enhanced(&Scram::new(ANNA))).await?;
    let asked = asked(&mut client).await?;
    ensure!(
        asked.reason_code == ReasonCode::ContinueAuthentication,
        "{asked:?}"
    );
    Ok(())
}

/// All AUTH packets and the CONNACK name the authentication method of the CONNECT.
#[tokio::test]
async fn mqtt_4_12_0_5_auth_and_connack_name_the_method() -> Result<()> {
    let (_files, broker) = with_a_user()?;
    let (received, connack) = authenticated_twice(&broker, enhanced(&Scram::new(ANNA))).await?;
    let named = connack.properties.authentication_method.as_deref();
    ensure!(named == Some(METHOD), "{connack:?}");
    for auth in received {
        ensure!(auth.method.as_deref() == Some(METHOD), "{auth:?}");
    }
    Ok(())
}

/// The flags of AUTH are zero; anything else is malformed and ends the connection.
#[tokio::test]
async fn mqtt_3_15_1_1_the_flags_of_auth_are_checked() -> Result<()> {
    for first in [0xf1, 0xf2, 0xff] {
        expect_fatal(&frame(first, [0x18, 0]), ReasonCode::MalformedPacket).await?;
    }
    Ok(())
}

/// An authentication method that the server does not support is refused with 0x8C, and the
/// connection is closed.
#[tokio::test]
async fn mqtt_4_12_0_1_an_unknown_method_is_refused() -> Result<()> {
    let options = ConnectOptions::v5("auth").authentication_method("no such method");
    expect_refused(&options.encode(), ReasonCode::BadAuthenticationMethod)
        .await
        .map(|_| ())
}

/// A server that rejects the authentication closes the connection.
#[tokio::test]
async fn mqtt_4_12_0_4_a_rejected_authentication_ends_the_connection() -> Result<()> {
    let options = ConnectOptions::v5("auth")
        .authentication_method("PLAIN")
        .authentication_data(b"\0user\0password");
    expect_refused(&options.encode(), ReasonCode::BadAuthenticationMethod)
        .await
        .map(|_| ())
}

/// If the CONNECT names no authentication method, the server sends no AUTH, and no method in the
/// CONNACK.
#[tokio::test]
async fn mqtt_4_12_0_6_no_auth_without_a_method() -> Result<()> {
    let mut client = opened().await?;
    client
        .send_connect(ConnectOptions::v5(unique("plain")).credentials("user", b"secret"))
        .await?;
    // `expect_connack` fails on an AUTH.
    let connack = client.expect_connack().await?;
    ensure!(connack.properties.authentication_method.is_none(), "{connack:?}");
    ensure!(connack.properties.authentication_data.is_none(), "{connack:?}");
    client.ping().await
}

/// A client that named no authentication method must not send AUTH. The server treats it as a
/// protocol error.
#[tokio::test]
async fn mqtt_4_12_0_7_auth_without_a_method_is_a_protocol_error() -> Result<()> {
    for reason_code in [ReasonCode::ContinueAuthentication, ReasonCode::ReAuthenticate] {
        let auth = Auth {
            reason_code,
            method: Some("method".into()),
            ..Auth::default()
        };
        expect_fatal(&encode_v5(&Packet::Auth(auth)), ReasonCode::ProtocolError).await?;
    }
    Ok(())
}

/// A re-authentication that fails ends the connection.
#[tokio::test]
async fn mqtt_4_12_1_2_a_failed_re_authentication_ends_the_connection() -> Result<()> {
    let mut client = client("again").await?;
    let again = Auth {
        reason_code: ReasonCode::ReAuthenticate,
        method: Some("method".into()),
        data: Some("data".into()),
        ..Auth::default()
    };
    client.send(&Packet::Auth(again)).await?;
    let answer = client.receive_packet().await?;
    let Packet::Disconnect(disconnect) = answer else {
        anyhow::bail!("{answer:?}")
    };
    ensure!(disconnect.reason_code as u8 >= 0x80, "{disconnect:?}");
    client.expect_closed().await
}

#[tokio::test]
async fn authentication_data_without_a_method_is_a_protocol_error() -> Result<()> {
    let data = [&[0x16][..], &string("data")].concat();
    expect_refused(&connect_frame(b"auth", 2, &data, &[]), ReasonCode::ProtocolError)
        .await
        .map(|_| ())
}
