//! The target `http`, against a server in the test.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use aws_lc_rs::hmac;
use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::IntoResponse;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use harness::{Cut, Link, Message, wait_for};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::common::*;
use crate::story::{self, PASSWORD, Target};

#[derive(Clone, Debug)]
pub(crate) struct Request {
    uri: String,
    headers: HeaderMap,
    body: Bytes,
    at: Instant,
    status: u16,
}

/// A server that keeps all requests. Its responses have `Retry-After: 2` with the status 429,
/// and on the path `/later`.
pub(crate) struct Server {
    pub(crate) link: Link,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Request {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    /// The objects of a body with one or several.
    pub(crate) fn messages(&self) -> Vec<Value> {
        match serde_json::from_slice(&self.body).unwrap_or_default() {
            Value::Array(all) => all,
            one => vec![one],
        }
    }
}

impl Server {
    /// `status` gets a request and the number of earlier ones.
    pub(crate) async fn start(
        status: impl Fn(&Request, usize) -> u16 + Clone + Send + Sync + 'static,
    ) -> Result<Self> {
        let (listener, requests) = (
            TcpListener::bind("127.0.0.1:0").await?,
            Arc::new(Mutex::new(Vec::new())),
        );
        let (link, kept) = (Link::to(listener.local_addr()?)?, Arc::clone(&requests));
        let handler = async move |uri: Uri, headers: HeaderMap, body: Bytes| {
            let (uri, at, mut kept) = (uri.to_string(), Instant::now(), kept.lock().unwrap());
            let mut request = Request {
                uri,
                headers,
                body,
                at,
                status: 0,
            };
            request.status = status(&request, kept.len());
            let status = StatusCode::from_u16(request.status).unwrap();
            let asks_to_wait = status == StatusCode::TOO_MANY_REQUESTS || request.uri == "/later";
            kept.push(request);
            let pause = asks_to_wait.then_some([("retry-after", "2")]);
            (status, pause, [("location", "/elsewhere")], "that is the answer").into_response()
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
        Ok(Self { link, requests })
    }

    /// The keys of an integration that sends `data/#` to this path.
    pub(crate) fn keys(&self, path: &str) -> String {
        format!(
            "kind = 'http'\nfrom = ['data/#']\nurl = 'http://{}{path}'\n",
            self.link.address()
        )
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    /// The messages of the requests that have succeeded.
    pub(crate) fn taken(&self) -> Vec<Value> {
        self.requests()
            .iter()
            .filter(|request| request.status == 200)
            .flat_map(Request::messages)
            .collect()
    }

    pub(crate) fn payloads(&self) -> Vec<String> {
        self.taken()
            .iter()
            .map(|message| text(&message["payload"]))
            .collect()
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

impl Target for (Server, usize) {
    fn keys(&self, password_file: &Path) -> String {
        let (address, batch_max) = (self.0.link.address(), self.1);
        format!(
            "kind = 'http'\nurl = 'http://{address}/in'\nbatch_max = {batch_max}\ntoken_file = {password_file:?}"
        )
    }

    async fn stop(&mut self) -> Result<()> {
        self.0.link.cut(Cut::Refuse);
        Ok(())
    }

    async fn start(&mut self) -> Result<()> {
        self.0.link.heal();
        Ok(())
    }

    fn poison(&self) -> (Message, &'static str) {
        (
            Message::new("data/poison", "poison"),
            "422 Unprocessable Entity: that is the answer",
        )
    }

    async fn arrived(&mut self) -> Result<Vec<(String, String)>> {
        Ok(self
            .0
            .taken()
            .iter()
            .map(|message| (text(&message["topic"]), text(&message["payload"])))
            .collect())
    }
}

async fn run_story(batch_max: usize) -> Result<()> {
    let status = |request: &Request, _| match () {
        () if request.header("authorization") != format!("Bearer {PASSWORD}") => 401,
        () if request
            .messages()
            .iter()
            .any(|message| message["payload"] == "poison") =>
        {
            422
        }
        () => 200,
    };
    story::run(&mut (Server::start(status).await?, batch_max)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn single_requests_pass_the_story() -> Result<()> {
    run_story(1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_pass_the_story() -> Result<()> {
    run_story(100).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_waits_keeps_its_id_and_is_signed_anew_with_each_key() -> Result<()> {
    let server =
        Server::start(|_, earlier| [307, 408, 503, 429].get(earlier).copied().unwrap_or(200)).await?;
    let (keys, file) = ([[1; 24], [2; 24]], tempfile::NamedTempFile::new()?);
    std::fs::write(
        &file,
        keys.map(|key| format!("whsec_{}\r\n", STANDARD.encode(key)))
            .concat(),
    )?;
    let node = node_with(&format!("{}secret_file = {:?}", server.keys("/in"), file.path()))?;
    publish(
        node.mqtt_addr(),
        "meter",
        [Message::new("data/1", "20.5").user_property("unit", "kW")],
    )
    .await?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    let (requests, message) = (server.requests(), server.taken().remove(0));
    ensure!(
        requests.len() == 5 && requests[4].at - requests[3].at >= Duration::from_secs(2),
        "{requests:?}"
    );
    ensure!(requests[0].header("webhook-timestamp") != requests[4].header("webhook-timestamp"));
    for request in &requests {
        ensure!(
            (&*request.uri, request.header("webhook-id")) == ("/in", &*text(&message["id"])),
            "{request:?}"
        );
        let head = format!(
            "{}.{}.",
            request.header("webhook-id"),
            request.header("webhook-timestamp")
        );
        let sign = |key: [u8; 24]| {
            hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, &key),
                &[head.as_bytes(), &request.body].concat(),
            )
        };
        ensure!(
            request.header("webhook-signature")
                == keys
                    .map(|key| format!("v1,{}", STANDARD.encode(sign(key))))
                    .join(" ")
        );
    }
    ensure!(
        message["client"] == "meter" && message["properties"] == json!({"user_properties": [["unit", "kW"]]}),
        "{message}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_is_too_large_is_halved_and_no_id_is_reused() -> Result<()> {
    let server = Server::start(|request, _| if request.messages().len() > 10 { 413 } else { 200 }).await?;
    let node = node_with(&(server.keys("/in") + "batch_max = 100"))?;
    ctl(node.admin_addr(), "integrations pause out")?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 100)).await?;
    ctl(node.admin_addr(), "integrations resume out")?;
    ensure!(wait_drained(node.admin_addr()).await?.is_empty());
    ensure!(server.payloads() == Vec::from_iter((0..100).map(|number| number.to_string())));
    let requests = server.requests();
    ensure!(requests.iter().any(|request| request.status == 413));
    for (one, other) in requests
        .iter()
        .flat_map(|one| requests.iter().map(move |other| (one, other)))
    {
        ensure!((one.header("webhook-id") == other.header("webhook-id")) == (one.body == other.body));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn gone_pauses_until_an_operator_resumes() -> Result<()> {
    let status = Arc::new(Mutex::new(410));
    let shared = Arc::clone(&status);
    let server = Server::start(move |_, _| *shared.lock().unwrap()).await?;
    let mut node = node_with(&server.keys("/in"))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 1)).await?;
    wait_view(node.admin_addr(), |view| {
        view["state"] == "paused" && text(&view["last_error"]).starts_with("410")
    })
    .await?;
    *status.lock().unwrap() = 200;
    tokio::task::block_in_place(|| node.restart())?;
    wait_view(node.admin_addr(), |view| {
        view["state"] == "paused" && view["stream"]["backlog"] == 1
    })
    .await?;
    ctl(node.admin_addr(), "integrations resume out")?;
    wait_for(async || server.payloads() == ["0"], LIMIT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binary_payload_arrives_unchanged_and_an_unknown_device_holds_up_no_other() -> Result<()> {
    let server = Server::start(|request, _| if request.uri.contains("unknown") { 404 } else { 200 }).await?;
    let node = node_with(&(server.keys("/devices/${client}") + "format = 'raw'"))?;
    let binary = Vec::from_iter(0..=255);
    publish(node.mqtt_addr(), "unknown", numbered("data/1", 1)).await?;
    ensure!(wait_state(node.admin_addr(), "blocked").await?.starts_with("404"));
    publish(
        node.mqtt_addr(),
        "a/b c",
        [Message::new("data/ü", &binary).content_type("image/png")],
    )
    .await?;
    ensure!(wait_drained(node.admin_addr()).await?.len() == 1);
    let taken = server
        .requests()
        .into_iter()
        .find(|request| request.status == 200)
        .unwrap();
    let head = [
        &taken.uri,
        taken.header("flotilla-topic"),
        taken.header("content-type"),
    ];
    ensure!(
        head == ["/devices/a%2Fb%20c", "data/%C3%BC", "image/png"] && taken.body == binary,
        "{taken:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_target_holds_up_no_other_integration() -> Result<()> {
    let (silent, healthy) = (Server::start(|_, _| 200).await?, Server::start(|_, _| 200).await?);
    silent.link.cut(Cut::Silent);
    let node = node_with(&format!(
        "{}timeout = '1s'\n[integrations.other]\n{}",
        silent.keys("/"),
        healthy.keys("/")
    ))?;
    publish(node.mqtt_addr(), "meter", numbered("data/1", 200)).await?;
    wait_for(async || healthy.payloads().len() == 200, LIMIT).await?;
    ensure!(wait_state(node.admin_addr(), "retrying").await? == "no response within 1s");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_payload_has_a_length_and_both_kinds_of_login() -> Result<()> {
    let (server, token) = (Server::start(|_, _| 200).await?, tempfile::NamedTempFile::new()?);
    std::fs::write(&token, "key\n")?;
    let keys = "format = 'raw'\nusername = 'u'\npassword = 'p'\ntoken_header = 'x-key'";
    let node = node_with(&format!(
        "{}{keys}\ntoken_file = {:?}",
        server.keys("/"),
        token.path()
    ))?;
    publish(node.mqtt_addr(), "meter", [Message::new("data/1", "")]).await?;
    wait_drained(node.admin_addr()).await?;
    let request = server.requests().remove(0);
    let headers = ["content-length", "authorization", "x-key"].map(|name| request.header(name));
    ensure!(headers == ["0", "Basic dTpw", "key"], "{request:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_is_too_large_to_get_an_answer_holds_up_no_other() -> Result<()> {
    // The panic ends the connection's task without a response.
    let handler = async |body: Bytes| assert!(body.len() < 100_000);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let keys = format!(
        "kind = 'http'\nfrom = ['data/#']\nurl = 'http://{}/'",
        listener.local_addr()?
    );
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(handler)).into_future());
    let node = node_with(&keys)?;
    let large = Message::new("data/large", "x".repeat(200_000));
    publish(
        node.mqtt_addr(),
        "meter",
        [large].into_iter().chain(numbered("data/1", 5)),
    )
    .await?;
    ensure!(wait_drained(node.admin_addr()).await?.len() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn too_large_is_temporary_only_with_retry_after() -> Result<()> {
    for (path, dead_letters) in [("/later", 0), ("/never", 1)] {
        let server = Server::start(|_, earlier| if earlier == 0 { 413 } else { 200 }).await?;
        let node = node_with(&server.keys(path))?;
        publish(node.mqtt_addr(), "meter", numbered("data/1", 1)).await?;
        ensure!(
            wait_drained(node.admin_addr()).await?.len() == dead_letters,
            "{path}"
        );
        ensure!(server.payloads().len() == 1 - dead_letters, "{path}");
    }
    Ok(())
}
