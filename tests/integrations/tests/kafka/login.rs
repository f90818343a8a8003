//! Logins with SASL/OAUTHBEARER: tokens from a provider or a file, and extensions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::wait_for;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use super::apache::ApacheKafka;
use super::consume::{CONSUME, produce, record};
use crate::common::*;

/// An unsigned token, which the test's Kafka accepts until it ends.
fn token(ends_in_s: i64) -> String {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as i64;
    let claims = json!({"sub": "flotilla", "iat": now - 900, "exp": now + ends_in_s}).to_string();
    [r#"{"alg":"none"}"#, &claims, ""]
        .map(|part| URL_SAFE_NO_PAD.encode(part))
        .join(".")
}

/// Starts a provider, and returns its keys. Kafka refuses its first `refused` tokens.
async fn provider(issued: Arc<AtomicUsize>, refused: usize) -> Result<String> {
    let handler = async move || {
        let mut token = token(600);
        if issued.fetch_add(1, Relaxed) < refused {
            token += "c2lnbmF0dXJl";
        }
        let answer = json!({"access_token": token, "expires_in": 600});
        ([("content-type", "application/json")], answer.to_string())
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    Ok(format!(
        "oauth_url = 'http://{address}/'\nusername = 'u'\npassword = 'p'\ntimeout = '5s'\n"
    ))
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn both_directions_log_in_with_oauth_and_replace_a_refused_token() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let issued = Arc::new(AtomicUsize::new(0));
    let keys = kafka.secure_keys() + &provider(Arc::clone(&issued), 2).await?;
    let node = node(&format!(
        "[integrations.out]\n{keys}{CONSUME}[integrations.up]\n{keys}from = ['data/#']\ntopic = 't'\nkey = 'door'"
    ))?;
    let mut door = commanded_device(&node, "door").await?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    wait_state(node.admin_addr(), "running").await?;
    wait_for(async || door.receive().await.is_ok(), LIMIT).await?;
    ensure!(issued.load(Relaxed) >= 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn both_directions_log_in_with_extensions_and_replace_a_refused_token() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let keys =
        kafka.secure_keys() + &provider(Arc::default(), 2).await? + "sasl_extensions = { pool = 'p-1' }\n";
    let node = node(&format!(
        "[integrations.out]\n{keys}{CONSUME}[integrations.up]\n{keys}from = ['data/#']\ntopic = 't'\nkey = 'door'"
    ))?;
    let mut door = commanded_device(&node, "door").await?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 3)).await?;
    wait_state(node.admin_addr(), "running").await?;
    expect_numbers(&mut door, 3).await
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_renewed_token_file_is_used_without_a_reload() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, token(-600))?;
    let node = node_with(&format!(
        "{}{CONSUME}token_file = {:?}",
        kafka.secure_keys(),
        file.path()
    ))?;
    wait_state(node.admin_addr(), "blocked").await?;
    ensure!(node.log().contains("librdkafka warns"));
    std::fs::write(&file, token(600) + "\r\n")?;
    wait_state(node.admin_addr(), "running").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(missing = "apache-kafka", ignore = "needs apache-kafka")]
async fn a_silent_provider_holds_up_no_command() -> Result<()> {
    let kafka = ApacheKafka::new(1).await?;
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let handler = async move || {
        if count.fetch_add(1, Relaxed) > 0 {
            std::future::pending::<()>().await;
        }
        json!({"access_token": token(600), "expires_in": 15}).to_string()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let node = node_with(&format!(
        "{}{CONSUME}oauth_url = 'http://{address}/'\nusername = 'u'\npassword = 'p'\ntimeout = '300s'",
        kafka.secure_keys()
    ))?;
    let mut door = commanded_device(&node, "door").await?;
    wait_for(async || asked.load(Relaxed) > 1, LIMIT).await?;
    produce(&kafka.producer()?, record(0, "door", "open")).await?;
    assert_eq!(next_message(&mut door).await?.1, "open");
    Ok(())
}

/// Starts a server that takes a client's first message of SASL, and hangs up.
async fn stand_in() -> Result<(SocketAddr, watch::Receiver<String>)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let (logins, last) = watch::channel(String::new());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(login) = read_login(stream).await {
                logins.send_replace(login);
            }
        }
    });
    Ok((address, last))
}

async fn read_login(mut stream: TcpStream) -> Result<String> {
    const SASL_HANDSHAKE: u8 = 17;
    const API_VERSIONS: u8 = 18;
    const SASL_AUTHENTICATE: u8 = 36;
    let handshake = [0, SASL_HANDSHAKE, 0, 0, 0, 1];
    let authenticate = [0, SASL_AUTHENTICATE, 0, 0, 0, 0];
    loop {
        let mut request = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut request).await?;
        let (key, version) = (request[1], request[3]);
        let body: &[u8] = match (key, version) {
            // No error, and two keys with their lowest and highest versions.
            (API_VERSIONS, 0) => &[&[0, 0, 0, 0, 0, 2], &handshake[..], &authenticate].concat(),
            // The error "unsupported version".
            (API_VERSIONS, _) => &[0, 35, 0, 0, 0, 0],
            (SASL_HANDSHAKE, _) => b"\0\0\0\0\0\x01\0\x0bOAUTHBEARER",
            _ => return Ok(String::from_utf8_lossy(&request).into_owned()),
        };
        let answer = [&(body.len() as u32 + 4).to_be_bytes(), &request[4..8], body].concat();
        stream.write_all(&answer).await?;
    }
}

async fn expect_login(logins: &mut watch::Receiver<String>, text: &str) -> Result<()> {
    let is_seen = timeout(LIMIT, logins.wait_for(|login| login.contains(text)))
        .await
        .map(drop);
    is_seen.with_context(|| format!("the last login lacks {text:?}: {:?}", *logins.borrow()))
}

#[tokio::test(flavor = "multi_thread")]
async fn extensions_and_the_newest_token_of_a_file_reach_the_server() -> Result<()> {
    let (address, mut logins) = stand_in().await?;
    let keys = format!("kind = 'kafka'\nservers = ['{address}']\nfrom = ['data/#']\ntopic = 't'\n");
    let extensions = "sasl_extensions = { logicalCluster = 'lkc-1', identityPoolId = 'pool-2' }";
    let node = node_with(&format!(
        "{keys}{}{extensions}",
        provider(Arc::default(), 0).await?
    ))?;
    expect_login(
        &mut logins,
        "\x01identityPoolId=pool-2\x01logicalCluster=lkc-1\x01",
    )
    .await?;
    drop(node);

    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, "first")?;
    let _node = node_with(&format!("{keys}token_file = {:?}", file.path()))?;
    expect_login(&mut logins, "auth=Bearer first\x01").await?;
    std::fs::write(&file, "second")?;
    expect_login(&mut logins, "auth=Bearer second\x01").await
}
