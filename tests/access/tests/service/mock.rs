//! A login service on loopback, whose answers a test writes as a function.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use harness::{LIMIT, wait_for};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::common::{World, world};

/// `None`: the request has the wrong shape. That gives status 500, unlike a denial.
type Answer = fn(&Request) -> Option<Response>;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Up,
    /// All requests get this status.
    Failing(StatusCode),
    /// Requests with this text wait until the mode changes.
    Holding(&'static str),
    /// Requests with this text get status 403.
    Denying(&'static str),
    /// Requests for this path get status 500.
    Broken(&'static str),
}

pub(super) struct Request {
    pub(super) method: Method,
    pub(super) uri: Uri,
    headers: HeaderMap,
    body: String,
}

impl Request {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The body of a POST, if it is declared as JSON.
    pub(super) fn json(&self) -> Option<Value> {
        require(self.method == Method::POST && self.header("content-type")? == "application/json")?;
        serde_json::from_str(&self.body).ok()
    }

    /// The form in the body or the query, if it has exactly these fields.
    pub(super) fn form(&self, names: &[&str]) -> Option<BTreeMap<String, String>> {
        let uri = if self.method == Method::GET {
            self.uri.clone()
        } else {
            require(self.header("content-type")? == "application/x-www-form-urlencoded")?;
            format!("/?{}", self.body).parse().ok()?
        };
        let Query(fields) = Query::<Vec<(String, String)>>::try_from_uri(&uri).ok()?;
        require(fields.iter().map(|(name, _)| name).eq(names))?;
        Some(fields.into_iter().collect())
    }
}

pub(super) fn require(holds: bool) -> Option<()> {
    holds.then_some(())
}

pub(super) fn reply(body: Value) -> Response {
    Json(body).into_response()
}

pub(super) struct MockService {
    address: SocketAddr,
    answer: Answer,
    mode: watch::Sender<Mode>,
    bodies: watch::Sender<Vec<String>>,
}

impl MockService {
    /// Serves on the test's runtime, until the test ends.
    pub(super) async fn start(answer: Answer) -> Result<Arc<Self>> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let service = Arc::new(Self {
            address: listener.local_addr()?,
            answer,
            mode: watch::Sender::new(Mode::Up),
            bodies: watch::Sender::new(Vec::new()),
        });
        let router = Router::new().fallback(handle).with_state(Arc::clone(&service));
        tokio::spawn(axum::serve(listener, router).into_future());
        Ok(service)
    }

    /// The section `[auth.http]`, followed by more. `SERVICE` stands for the URL of this service.
    pub(super) fn config(&self, more: &str) -> String {
        let urls = "url = 'SERVICE/login'\npublish_url = 'SERVICE/topic'\nsubscribe_url = 'SERVICE/topic'";
        format!("[auth.http]\n{urls}\n{more}").replace("SERVICE", &format!("http://{}", self.address))
    }

    /// Starts a broker that asks this service.
    pub(super) fn world(&self, more: &str) -> Result<World> {
        world(&[], &self.config(more))
    }

    pub(super) fn set(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }

    /// The number of requests with a text in their body.
    pub(super) fn asked(&self, text: &str) -> usize {
        self.bodies
            .borrow()
            .iter()
            .filter(|body| body.contains(text))
            .count()
    }

    pub(super) async fn wait_asked(&self, text: &str) -> Result<()> {
        wait_for(async || self.asked(text) > 0, LIMIT).await
    }
}

async fn handle(
    State(service): State<Arc<MockService>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> Response {
    service.bodies.send_modify(|bodies| bodies.push(body.clone()));
    let is_free = |mode: &Mode| !matches!(mode, Mode::Holding(text) if body.contains(text));
    let mode = *service
        .mode
        .subscribe()
        .wait_for(is_free)
        .await
        .expect("the service has the sender");
    match mode {
        Mode::Failing(status) => return status.into_response(),
        Mode::Denying(text) if body.contains(text) => return StatusCode::FORBIDDEN.into_response(),
        Mode::Broken(path) if uri.path() == path => return StatusCode::INTERNAL_SERVER_ERROR.into_response(),
        _ => {}
    }
    let request = Request {
        method,
        uri,
        headers,
        body,
    };
    (service.answer)(&request).unwrap_or_else(|| StatusCode::INTERNAL_SERVER_ERROR.into_response())
}
