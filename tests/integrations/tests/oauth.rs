//! Tokens of OAuth 2, against a provider in the test.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use anyhow::{Result, ensure};
use axum::http::{HeaderMap, StatusCode};
use harness::wait_for;
use serde_json::json;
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
