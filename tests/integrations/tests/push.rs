//! The manual's recipe that wakes a phone, against a mock of FCM's HTTP v1 API.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use harness::{Message, wait_for};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::common::*;
use crate::oauth::AccountKey;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/commands.md");
const ORIGIN: &str = "https://fcm.googleapis.com";

/// FCM with one registered phone, whose first push it throttles.
#[derive(Default)]
struct Fcm {
    throttled_at: Option<Instant>,
    /// The accepted messages, with the time since the throttling.
    pushes: Vec<(Value, Duration)>,
}

impl Fcm {
    fn answer(&mut self, headers: &HeaderMap, body: &str) -> Response {
        let has = |name: &str, wanted: &str| headers.get(name).is_some_and(|value| value == wanted);
        if !has("authorization", "Bearer fresh") {
            return error(StatusCode::UNAUTHORIZED, "UNAUTHENTICATED");
        }
        if !has("content-type", "application/json") {
            return error(StatusCode::BAD_REQUEST, "INVALID_ARGUMENT: not JSON");
        }
        let message = match valid_message(body) {
            Ok(message) => message,
            Err(reason) => return error(StatusCode::BAD_REQUEST, &format!("INVALID_ARGUMENT: {reason}")),
        };
        if message["token"] != "registered:phone" {
            return error(StatusCode::NOT_FOUND, "UNREGISTERED");
        }
        let Some(throttled_at) = self.throttled_at else {
            self.throttled_at = Some(Instant::now());
            let refusal = error(StatusCode::TOO_MANY_REQUESTS, "QUOTA_EXCEEDED");
            return ([("retry-after", "1")], refusal).into_response();
        };
        self.pushes.push((message, throttled_at.elapsed()));
        r#"{"name": "projects/my-project/messages/1"}"#.into_response()
    }
}

fn error(status: StatusCode, code: &str) -> Response {
    let body = json!({"error": {"code": status.as_u16(), "details": [{"errorCode": code}]}});
    (status, body.to_string()).into_response()
}

/// Checks a request for a silent push to one phone.
fn valid_message(body: &str) -> Result<Value> {
    let request: Value = serde_json::from_str(body)?;
    let message = &request["message"];
    let apns = &message["apns"];
    for (object, known) in [
        (&request, &["message"][..]),
        (message, &["token", "data", "android", "apns"]),
        (&message["android"], &["priority"]),
        (apns, &["headers", "payload"]),
    ] {
        for key in object.as_object().context("not an object")?.keys() {
            ensure!(known.contains(&key.as_str()), "unknown field {key}");
        }
    }
    ensure!(message["token"].as_str().is_some_and(|token| !token.is_empty()));
    for map in [&message["data"], &apns["headers"]] {
        for (key, value) in map.as_object().context("not a map")? {
            ensure!(value.is_string(), "{key} is not a string");
            let reserved = ["from", "message_type", "google", "gcm"];
            ensure!(
                !reserved.iter().any(|word| key.starts_with(word)),
                "{key} is reserved"
            );
        }
    }
    ensure!(message["data"].to_string().len() <= 4096);
    ensure!(matches!(
        message["android"]["priority"].as_str(),
        Some("NORMAL" | "HIGH")
    ));
    ensure!(apns["headers"]["apns-priority"] == "5" && apns["payload"]["aps"]["content-available"] == 1);
    Ok(message.clone())
}

/// Serves Google's token endpoint, and returns the key file for it. Its first token is revoked.
async fn service_account() -> Result<Value> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let key = Arc::new(AccountKey::rsa());
    let account = json!({
        "type": "service_account",
        "project_id": "my-project",
        "private_key_id": "first",
        "private_key": key.pem,
        "client_email": "push@my-project.example",
        "token_uri": format!("http://{}/token", listener.local_addr()?),
    });
    let claims = json!({
        "iss": account["client_email"],
        "aud": account["token_uri"],
        "scope": "https://www.googleapis.com/auth/firebase.messaging",
    });
    let next = Arc::new(Mutex::new("revoked"));
    let handler = async move |form: String| {
        if let Err(error) = key.verify(&form, "", &claims) {
            return (
                StatusCode::BAD_REQUEST,
                json!({"error": error.to_string()}).to_string(),
            );
        }
        let token = std::mem::replace(&mut *next.lock().unwrap(), "fresh");
        (
            StatusCode::OK,
            json!({"access_token": token, "expires_in": 3599}).to_string(),
        )
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    Ok(account)
}

/// Serves the mock, and returns the page's configuration for it.
async fn recipe(fcm: Arc<Mutex<Fcm>>, key_file: &Path) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let origin = format!("http://{}", listener.local_addr()?);
    let handler = async move |headers: HeaderMap, body: String| fcm.lock().unwrap().answer(&headers, &body);
    let router = axum::Router::new().route(
        "/v1/projects/my-project/messages:send",
        axum::routing::post(handler),
    );
    tokio::spawn(axum::serve(listener, router).into_future());
    let blocks = harness::code_blocks(&std::fs::read_to_string(PAGE)?);
    let block = blocks
        .iter()
        .find(|block| block.text.contains(ORIGIN))
        .context("no recipe")?;
    Ok(block
        .text
        .replace(ORIGIN, &origin)
        .replace("/etc/flotilla/service-account.json", &key_file.to_string_lossy())
        .replace("integrations.push", "integrations.out"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recipe_wakes_a_phone_despite_an_old_token_a_removed_app_and_throttling() -> Result<()> {
    let files = tempfile::tempdir()?;
    let key_file = files.path().join("service-account.json");
    std::fs::write(&key_file, format!("{:#}", service_account().await?))?;
    let fcm = Arc::new(Mutex::new(Fcm::default()));
    let node = node(&recipe(Arc::clone(&fcm), &key_file).await?)?;
    for name in ["door", "removed", "phone"] {
        commanded_device(&node, name).await?.disconnect().await?;
    }
    let command = |name: &str| Message::new(&format!("commands/{name}"), "ring");
    let removed = command("removed").user_property("push-token", "unregistered:phone");
    publish(node.mqtt_addr(), "app", [command("door"), removed]).await?;
    wait_error(node.admin_addr(), "UNREGISTERED").await?;

    let ring = command("phone").user_property("push-token", "registered:phone");
    publish(node.mqtt_addr(), "app", [ring]).await?;
    wait_for(async || !fcm.lock().unwrap().pushes.is_empty(), LIMIT).await?;
    let (push, pause) = fcm.lock().unwrap().pushes.remove(0);
    ensure!(pause >= Duration::from_millis(900), "retried after {pause:?}");
    let received = resume(&node, "phone").await?.receive().await?;
    let properties = received.publication.properties().user_properties;
    let (_, id) = properties
        .iter()
        .find(|(name, _)| name == "receipt-id")
        .context("no id")?;
    assert_eq!(push["data"]["id"].as_str(), Some(&**id));
    // The command without a token has caused no request.
    let letters = ctl(
        node.admin_addr(),
        "integrations dead-letters list out --output json",
    )?;
    ensure!(!letters.contains("INVALID_ARGUMENT"), "{letters}");
    Ok(())
}
