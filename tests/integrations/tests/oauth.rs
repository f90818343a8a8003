//! Tokens of OAuth 2, against a provider in the test.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair, UnparsedPublicKey};
use axum::http::{HeaderMap, StatusCode};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use harness::wait_for;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::common::*;
use crate::http::Server;

const FORM: &str = "grant_type=client_credentials&scope=a%20b";

/// Starts a provider that takes this header and form, and numbers its tokens. Returns the keys for it.
async fn provider(header: Option<&'static str>, form: String, lifetime_s: u32) -> Result<String> {
    let issued = Arc::new(AtomicUsize::new(0));
    let handler = async move |headers: HeaderMap, body: String| {
        if headers.get("authorization").and_then(|value| value.to_str().ok()) != header || body != form {
            return (
                StatusCode::UNAUTHORIZED,
                json!({"error": "invalid_client", "got": body}).to_string(),
            );
        }
        let token = format!("token-{}", issued.fetch_add(1, Relaxed));
        (
            StatusCode::OK,
            json!({"access_token": token, "expires_in": lifetime_s}).to_string(),
        )
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    Ok(format!(
        "oauth_url = 'http://{address}/'\noauth_parameters = {{ scope = 'a b' }}\nusername = 'u'\npassword = 'p&'"
    ))
}

/// The key of a service account, as its provider knows it.
pub(crate) struct AccountKey {
    pub(crate) pem: String,
    algorithm: &'static str,
    public: Vec<u8>,
}

impl AccountKey {
    pub(crate) fn rsa() -> Self {
        let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
        Self::new(
            "RS256",
            pair.as_der().unwrap().as_ref(),
            pair.public_key().as_ref(),
        )
    }

    fn p256() -> Self {
        let pair = EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        Self::new(
            "ES256",
            pair.to_pkcs8v1().unwrap().as_ref(),
            pair.public_key().as_ref(),
        )
    }

    fn new(algorithm: &'static str, private: &[u8], public: &[u8]) -> Self {
        let private = STANDARD.encode(private);
        Self {
            pem: format!("-----BEGIN PRIVATE KEY-----\n{private}\n-----END PRIVATE KEY-----\n"),
            algorithm,
            public: public.to_vec(),
        }
    }

    /// Checks a token request with these further fields and claims. The key's id is `first`.
    pub(crate) fn verify(&self, form: &str, fields: &str, wanted: &Value) -> Result<()> {
        let grant = "grant_type=urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer";
        let assertion = form
            .strip_prefix(&format!("{grant}{fields}&assertion="))
            .context("wrong form")?;
        let (signed, proof) = assertion.rsplit_once('.').context("no signature")?;
        let public = match self.algorithm {
            "RS256" => UnparsedPublicKey::new(&signature::RSA_PKCS1_2048_8192_SHA256, &self.public),
            _ => UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, &self.public),
        };
        let proof = URL_SAFE_NO_PAD.decode(proof)?;
        ensure!(
            public.verify(signed.as_bytes(), &proof).is_ok(),
            "wrong signature"
        );
        let (header, claims) = signed.split_once('.').context("no claims")?;
        let header: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header)?)?;
        ensure!(
            header["alg"] == self.algorithm && header["kid"] == "first",
            "{header}"
        );
        let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims)?)?;
        for name in ["iss", "sub", "aud", "scope"] {
            ensure!(claims[name] == wanted[name], "{claims}");
        }
        let issued = claims["iat"].as_u64().context("no iat")?;
        let expires = claims["exp"].as_u64().context("no exp")?;
        let now = UNIX_EPOCH.elapsed()?.as_secs();
        ensure!(
            issued <= now + 1 && now < expires && expires <= issued + 3600,
            "{claims}"
        );
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_key_blocks_and_the_token_of_the_right_one_outlasts_a_refused_message() -> Result<()> {
    let key = Arc::new(AccountKey::p256());
    let pem = key.pem.clone();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/", listener.local_addr()?);
    let claims = json!({"iss": "u", "sub": "u", "aud": url});
    let is_down = Arc::new(AtomicBool::new(false));
    let outage = Arc::clone(&is_down);
    let handler = async move |form: String| {
        let (status, answer) = match key.verify(&form, "&scope=a", &claims) {
            Err(error) => (StatusCode::BAD_REQUEST, json!({"error": error.to_string()})),
            Ok(()) if is_down.load(Relaxed) => (StatusCode::SERVICE_UNAVAILABLE, json!({})),
            Ok(()) => (StatusCode::OK, json!({"access_token": "signed"})),
        };
        (status, answer.to_string())
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let server = Server::start(|request, _| {
        let is_known = request.messages()[0]["topic"] == "data/1";
        if is_known && request.header("authorization") == "Bearer signed" {
            200
        } else {
            401
        }
    })
    .await?;
    let files = tempfile::tempdir()?;
    let file = files.path().join("key.pem");
    std::fs::write(&file, AccountKey::p256().pem)?;
    let node = node_with(&format!(
        "{}oauth_url = '{url}'\noauth_key_file = {file:?}\nusername = 'u'\n\
         oauth_parameters = {{ scope = 'a', kid = 'first' }}",
        server.keys("/")
    ))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 1)).await?;
    let error = wait_state(node.admin_addr(), "blocked").await?;
    ensure!(error.contains("wrong signature"), "{error}");
    std::fs::write(&file, pem)?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());

    outage.store(true, Relaxed);
    publish(node.mqtt_addr(), "stranger", numbered("data/2", 1)).await?;
    wait_error(node.admin_addr(), "401").await?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 5)).await?;
    wait_for(async || server.taken().len() == 6, LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_shared_and_a_revoked_one_is_replaced() -> Result<()> {
    let server = Server::start(|request, _| {
        if request.header("authorization") == "Bearer token-1" {
            200
        } else {
            401
        }
    })
    .await?;
    let node =
        node_with(&(server.keys("/") + &provider(Some("Basic dTpwJTI2"), FORM.to_owned(), 3600).await?))?;
    for meter in numbers(10) {
        publish(node.mqtt_addr(), &meter, numbered("data/1", 2)).await?;
    }
    ensure!(wait_drained(node.admin_addr()).await?.is_empty() && server.taken().len() == 20);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_renewed_without_a_refusal_and_try_shows_no_secret() -> Result<()> {
    let server = Server::start(|_, _| 200).await?;
    let keys = provider(None, format!("{FORM}&client_id=u&client_secret=p%26"), 1).await?;
    let node = node_with(&format!(
        "{}{keys}\nheaders = {{ x-key = 'hidden' }}",
        server.keys("/hidden/${topic}")
    ))?;
    let is_renewed = async || {
        publish(node.mqtt_addr(), "meter", numbered("data/1", 1))
            .await
            .is_ok()
            && server
                .requests()
                .iter()
                .any(|request| request.header("authorization") == "Bearer token-2")
    };
    wait_for(is_renewed, LIMIT).await?;
    let tried = ctl(node.admin_addr(), "integrations try out -t a/b -m 20.5")?;
    ensure!(
        tried.contains("***a%2Fb") && tried.contains("\"payload\":\"20.5\""),
        "{tried}"
    );
    ensure!(!tried.contains("hidden") && !tried.contains("token-"), "{tried}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_secret_blocks() -> Result<()> {
    let server = Server::start(|_, _| 200).await?;
    let node = node_with(&(server.keys("/") + &provider(None, String::new(), 1).await?))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 1)).await?;
    let error = wait_state(node.admin_addr(), "blocked").await?;
    ensure!(
        error == "no token from `oauth_url`: 401 Unauthorized invalid_client" && server.requests().is_empty(),
        "{error}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_renewal_after_a_refusal_holds_up_no_message() -> Result<()> {
    let asked = Arc::new(AtomicUsize::new(0));
    let requests = Arc::clone(&asked);
    let handler = async move || {
        if requests.fetch_add(1, Relaxed) > 0 {
            std::future::pending::<()>().await;
        }
        json!({"access_token": "first"}).to_string()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let server = Server::start(|request, _| {
        let is_known = request.messages()[0]["topic"] == "data/1";
        if is_known { 200 } else { 401 }
    })
    .await?;
    let node = node_with(&format!(
        "{}oauth_url = 'http://{address}/'\nusername = 'u'\npassword = 'p'\ntimeout = '300s'",
        server.keys("/")
    ))?;
    publish(node.mqtt_addr(), "gateway", numbered("data/2", 1)).await?;
    wait_for(async || asked.load(Relaxed) == 2, LIMIT).await?;
    publish(node.mqtt_addr(), "gateway", numbered("data/1", 5)).await?;
    wait_for(async || server.taken().len() == 5, LIMIT).await
}
