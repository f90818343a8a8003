//! An HTTPS service that authenticates clients, and one that publishes token keys.

mod emqx;
mod go_auth;
mod hiccups;
mod mock;
mod renewed_tokens;
mod topics;
mod vernemq;
mod withdrawn;

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::{BrokerOptions, Certificate, ConnectOptions, wait_for};
use mqtt_codec::ReasonCode;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::common::*;
use crate::tokens::{SECRET, signed};

const PLANTED: &str = "password-that-no-log-shows";

/// Runs an HTTPS server on localhost with this certificate until the test ends. Returns its port.
async fn service(certificate: &Certificate) -> Result<u16> {
    service_that(certificate, answer).await
}

/// Like `service`, with this function for the answers.
pub(crate) async fn service_that(certificate: &Certificate, answer: fn(&str) -> String) -> Result<u16> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(
            vec![CertificateDer::from_pem_file(&certificate.chain_path)?],
            PrivateKeyDer::from_pem_file(&certificate.key_path)?,
        )?;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let socket = TcpListener::bind("127.0.0.1:0").await?;
    let port = socket.local_addr()?.port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = socket.accept().await {
            tokio::spawn(serve(acceptor.clone(), stream, answer));
        }
    });
    Ok(port)
}

async fn serve(acceptor: TlsAcceptor, stream: TcpStream, answer: fn(&str) -> String) -> Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    let mut input = Vec::new();
    // Each request has its own connection. It ends with its header (GET) or with its JSON document.
    let is_whole = |input: &[u8]| match input.starts_with(b"GET") {
        true => input.ends_with(b"\r\n\r\n"),
        false => input.ends_with(b"}"),
    };
    while !is_whole(&input) {
        ensure!(stream.read_buf(&mut input).await? > 0, "the request ended early");
    }
    let answer = answer(&String::from_utf8(input)?);
    // As with simple servers, the body ends with the connection, which ends without close_notify.
    let response = format!("HTTP/1.0 200 OK\r\n\r\n{answer}");
    stream.write_all(response.as_bytes()).await?;
    stream.flush().await?;
    Ok(())
}

fn answer(request: &str) -> String {
    let keys = format!(
        r#"{{"keys":[{{"kty":"oct","kid":"one","k":"{}"}}]}}"#,
        URL_SAFE_NO_PAD.encode(SECRET)
    );
    let answer = match () {
        () if request.starts_with("GET /keys ") => keys.as_str(),
        () if !request.starts_with("POST /who ") => "{}",
        () if request.contains(r#""user":"anna""#) && request.contains(PLANTED) => {
            r#"{"result":"allow","groups":["staff"],"claims":{"site":7}}"#
        }
        () => r#"{"result":"deny"}"#,
    };
    answer.to_owned()
}

async fn with_service(config: &str) -> Result<World> {
    let files = TempDir::with_prefix("flotilla-access-")?;
    let certificate = Certificate::create(files.path())?;
    let port = service(&certificate).await?;
    start(
        files,
        &config.replace("PORT", &port.to_string()),
        BrokerOptions::default(),
    )
}

#[tokio::test]
async fn an_https_service_authenticates_clients_and_supplies_groups_and_claims() -> Result<()> {
    let config = "[auth.http]\nurl = 'https://localhost:PORT/who'\nca = 'FILES/cert.pem'\n\
                  [access]\nrules = 'FILES/rules'\n[log]\nlevel = 'trace'\n";
    let files = TempDir::with_prefix("flotilla-access-")?;
    let certificate = Certificate::create(files.path())?;
    std::fs::write(
        files.path().join("rules"),
        "allow all sites/${claim.site}/# group=staff\n",
    )?;
    let port = service(&certificate).await?;
    let world = start(
        files,
        &config.replace("PORT", &port.to_string()),
        BrokerOptions::default(),
    )?;

    let mut anna = world.client(("anna", PLANTED), ConnectOptions::v5("c-1")).await?;
    ensure!(anna.subscribe("sites/7/#", 1).await? == ReasonCode::GrantedQoS1);
    ensure!(anna.subscribe("sites/8/#", 1).await? == ReasonCode::NotAuthorized);
    let eve = ConnectOptions::v5("c-2").credentials("eve", PLANTED.as_bytes());
    ensure!(world.refusal(eve).await? == ReasonCode::BadUserNameOrPassword);

    // Operators see each refusal and its reason.
    let refusals = world.broker.admin_get("/api/v1/refusals?client=c-1")?;
    for part in [
        r#""action":"subscribe""#,
        r#""topic":"sites/8/#""#,
        r#""reason":"no access rule allows it""#,
    ] {
        ensure!(refusals.contains(part), "{part}: {refusals}");
    }
    let refusals = world.broker.admin_get("/api/v1/refusals?user=eve")?;
    for part in [
        r#""action":"connect""#,
        r#""client_id":"c-2""#,
        r#""reason_code":134"#,
        "user name or password is wrong",
    ] {
        ensure!(refusals.contains(part), "{part}: {refusals}");
    }
    ensure!(
        !world.broker.log().contains(PLANTED),
        "the log contains a password"
    );
    ensure!(!world.broker.admin_get("/api/v1/refusals")?.contains(PLANTED));
    ensure!(world.counter("flotilla_auth_total{backend=\"http\",result=\"allow\"}")? == 1);
    ensure!(world.counter("flotilla_auth_total{backend=\"http\",result=\"deny\"}")? == 1);
    Ok(())
}

#[tokio::test]
async fn tokens_are_verified_with_published_keys() -> Result<()> {
    let world = with_service(
        "[auth]\njwt_keys_url = 'https://localhost:PORT/keys'\njwt_keys_ca = 'FILES/cert.pem'\njwt_algorithms = ['HS256']\n\
         jwt_audience = 'mqtt'\n",
    )
    .await?;
    let claims = r#"{"sub":"anna","aud":"mqtt","exp":99999999999}"#;
    let good = signed(r#"{"alg":"HS256","kid":"one"}"#, claims, SECRET);
    world.client(("", &good), ConnectOptions::v5("c-1")).await?;
    let unknown = signed(r#"{"alg":"HS256","kid":"two"}"#, claims, SECRET);
    let unknown = ConnectOptions::v5("c-2").credentials("", unknown.as_bytes());
    ensure!(world.refusal(unknown).await? == ReasonCode::BadUserNameOrPassword);
    ensure!(world.counter("flotilla_jwt_key_fetches_total{result=\"done\"}")? == 1);
    Ok(())
}

#[tokio::test]
async fn an_authentication_service_with_an_untrusted_certificate_is_refused() -> Result<()> {
    let files = TempDir::with_prefix("flotilla-access-")?;
    let other = TempDir::with_prefix("flotilla-access-")?;
    Certificate::create(files.path())?;
    let port = service(&Certificate::create(other.path())?).await?;
    let config = format!(
        "[auth.http]\nurl = 'https://localhost:{port}/who'\nca = 'FILES/cert.pem'\nfailures_max = 1\n"
    );
    let world = start(files, &config, BrokerOptions::default())?;
    let anna = ConnectOptions::v5("c-1").credentials("anna", PLANTED.as_bytes());
    world.turns_away(anna, "has not decided").await?;
    let says = "the auth.http service is failing";
    wait_for(
        async || world.broker.log().contains(says),
        std::time::Duration::from_secs(10),
    )
    .await
    .context("the log does not report the failure")
}
