//! Writes requests to the audit log: changes, and reads of payloads.
//!
//! Programs publish and read all the time. So each caller has a rate limit for those lines, and a
//! read that it repeats is logged once a minute.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use api::Role;
use axum::Extension;
use axum::extract::{ConnectInfo, Query, Request, State};
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::Response;
use broker::LogLimit;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;
use tracing::info;

use crate::access::{Granted, Peer};

/// The routes whose answers have payloads. A trace has its own line.
const PAYLOAD_PATHS: [&str; 11] = [
    "/api/v1/queue",
    "/api/v1/retained",
    "/api/v1/retained/message",
    "/api/v1/retained/tree",
    "/api/v1/sessions",
    "/api/v1/streams/backup/messages",
    "/api/v1/streams/dead-letters/message",
    "/api/v1/streams/messages",
    "/api/v1/timers",
    "/api/v1/timers/backup",
    "/api/v1/watch",
];
const PUBLISH_PATH: &str = "/api/v1/publish";
/// Average interval between a caller's lines about publishes or reads, and their burst.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
const LINE_BURST: u32 = 50;
/// Time for which the same read gets no further line.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of tracked callers. One more resets the limits of all.
const CALLERS_MAX: usize = 1000;
/// Topics in one line.
const TOPICS_MAX: usize = 10;

/// The messages of a request, which its handler adds to the response.
#[derive(Clone)]
pub(crate) struct Published {
    count: usize,
    /// The first of their topics, each once.
    topics: Vec<String>,
    /// The topic of the reply in the response, if it has one.
    pub(crate) reply_topic: Option<String>,
}

impl Published {
    pub(crate) fn to<'a>(all: impl ExactSizeIterator<Item = &'a String>) -> Self {
        let count = all.len();
        let mut topics = Vec::new();
        for topic in all {
            if topics.len() < TOPICS_MAX && !topics.contains(topic) {
                topics.push(topic.clone());
            }
        }
        Self {
            count,
            topics,
            reply_topic: None,
        }
    }
}

/// The limits of all callers, by address, role, and the name of the token or person.
#[derive(Default)]
pub(crate) struct Callers(Mutex<HashMap<Caller, Limits>>);

type Caller = (IpAddr, u8, Option<String>);

struct Limits {
    publishes: LogLimit,
    /// One for each route, so that a flood of look-ups hides no watch or backup.
    reads: HashMap<String, LogLimit>,
    /// The reads that have a recent line, with its time.
    logged: HashMap<PayloadRead, Instant>,
}

/// A request for payloads, without its position in the list.
#[derive(Default, Clone, PartialEq, Eq, Hash, Deserialize)]
struct PayloadRead {
    #[serde(skip)]
    path: String,
    #[serde(alias = "branch")]
    filter: Option<String>,
    topic: Option<String>,
    name: Option<String>,
    client: Option<String>,
}

impl PayloadRead {
    fn of(uri: &Uri) -> Option<Self> {
        if !PAYLOAD_PATHS.contains(&uri.path()) {
            return None;
        }
        let Query(subject) = Query::<Self>::try_from_uri(uri).unwrap_or_default();
        let path = uri.path().to_owned();
        Some(Self { path, ..subject })
    }

    /// The reply that a publish has waited for.
    fn of_reply(published: &Published) -> Option<Self> {
        Some(Self {
            path: PUBLISH_PATH.to_owned(),
            topic: Some(published.reply_topic.clone()?),
            ..Self::default()
        })
    }
}

impl Callers {
    fn with<T>(&self, peer: Peer, granted: &Granted, decide: impl FnOnce(&mut Limits) -> T) -> T {
        let mut callers = self.0.lock();
        if callers.len() > CALLERS_MAX {
            callers.clear();
        }
        let caller = (
            peer.address.ip(),
            granted.role as u8,
            granted.name.clone().or_else(|| granted.person.clone()),
        );
        decide(callers.entry(caller).or_insert_with(Limits::new))
    }
}

fn line_limit() -> LogLimit {
    LogLimit::with_burst(LINE_INTERVAL, LINE_BURST)
}

impl Limits {
    fn new() -> Self {
        Self {
            publishes: line_limit(),
            reads: HashMap::new(),
            logged: HashMap::new(),
        }
    }

    /// The number of reads that were left out before this one, if it gets a line.
    fn read_line(&mut self, read: &PayloadRead) -> Option<u64> {
        self.logged.retain(|_, at| at.elapsed() < REPEAT_INTERVAL);
        if self.logged.contains_key(read) {
            return None;
        }
        let left_out = self
            .reads
            .entry(read.path.clone())
            .or_insert_with(line_limit)
            .line()?;
        self.logged.insert(read.clone(), Instant::now());
        Some(left_out)
    }
}

/// Middleware behind `access::guard`.
pub(crate) async fn log(
    State(callers): State<Arc<Callers>>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    Extension(granted): Extension<Granted>,
    request: Request,
    next: Next,
) -> Response {
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let answer = next.run(request).await;
    let (by, path, token_name) = (granted.by, uri.path(), &granted.name);
    let (person, of_tenant) = (&granted.person, granted.tenant_name());
    let published = answer.extensions().get::<Published>();
    let is_read = matches!(method, Method::GET | Method::HEAD);
    let read = if is_read {
        PayloadRead::of(&uri)
    } else {
        published.and_then(PayloadRead::of_reply)
    };
    if answer.status().is_success()
        && let Some(read) = read
        && let Some(left_out) = callers.with(peer, &granted, |limits| limits.read_line(&read))
    {
        let subjects = [read.filter, read.topic, read.name, read.client];
        let subject = subjects.into_iter().flatten().find(|text| !text.is_empty());
        info!(target: "audit", event = "payloads read", %peer, by, path, subject = ?subject.unwrap_or_default(),
            left_out, token_name, person, of_tenant);
    }
    // The messages of a back end are traffic, like those of clients.
    if is_read || (granted.role == Role::Publish && answer.status() != StatusCode::FORBIDDEN) {
        return answer;
    }
    let mut left_out = None;
    if path == PUBLISH_PATH {
        left_out = callers.with(peer, &granted, |limits| limits.publishes.line());
        if left_out.is_none() {
            return answer;
        }
    }
    info!(target: "audit", event = "operator change", %peer, by, %method, path,
        status = answer.status().as_u16(), messages = published.map(|published| published.count),
        topics = published.map(|published| tracing::field::debug(&published.topics)), left_out,
                token_name, person, of_tenant);
    answer
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Whether a schema, or one that it refers to, has the property `payload`.
    fn has_payload(document: &Value, schema: &Value) -> bool {
        match schema {
            Value::Object(fields) => {
                fields
                    .iter()
                    .any(|(name, value)| match (name.as_str(), value.as_str()) {
                        ("payload", _) => true,
                        ("$ref", Some(target)) => {
                            has_payload(document, document.pointer(&target[1..]).unwrap())
                        }
                        _ => has_payload(document, value),
                    })
            }
            Value::Array(items) => items.iter().any(|item| has_payload(document, item)),
            _ => false,
        }
    }

    #[test]
    fn every_route_that_answers_with_payloads_is_listed() {
        let document: Value = serde_json::from_str(crate::routes::document()).unwrap();
        let paths = document["paths"].as_object().unwrap().iter();
        let found = paths.filter(|(_, methods)| has_payload(&document, &methods["get"]["responses"]));
        let mut found: Vec<&str> = found.map(|(path, _)| path.as_str()).collect();
        // Server-sent events have no schema.
        found.push("/api/v1/watch");
        found.sort_unstable();
        assert_eq!(found, PAYLOAD_PATHS);
    }
}
