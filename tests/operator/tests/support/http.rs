//! Requests to a node's admin listener.

use std::io::{BufRead, Lines};
use std::net::SocketAddr;

use anyhow::{Context, Result};
use serde_json::Value;

/// Client of a node's API.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    address: SocketAddr,
    /// Further header lines.
    head: Vec<String>,
}

/// A stream of events from a node.
pub(crate) struct Events(Lines<Box<dyn BufRead + Send>>);

/// An HTTP answer.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    /// HTTP status.
    pub(crate) status: u16,
    /// Body.
    pub(crate) body: String,
}

impl Api {
    /// Creates a client without a token.
    pub(crate) fn at(address: SocketAddr) -> Self {
        Self {
            address,
            head: Vec::new(),
        }
    }

    /// Adds a header line to every request.
    pub(crate) fn with(mut self, line: &str) -> Self {
        self.head.push(line.to_owned());
        self
    }

    /// Adds a token to every request.
    pub(crate) fn token(self, token: &str) -> Self {
        self.with(&format!("Authorization: Bearer {token}"))
    }

    /// Sends a request with an optional JSON body.
    pub(crate) fn ask(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Answer> {
        let line = format!("{method} {path}");
        let (status, body) = self.open(&line, &body.map(Value::to_string).unwrap_or_default())?;
        let body = std::io::read_to_string(body).context(line)?;
        Ok(Answer { status, body })
    }

    /// Opens an event stream, and waits until the node has confirmed it.
    pub(crate) fn follow(&self, path: &str) -> Result<Events> {
        let (status, body) = self.open(&format!("GET {path}"), "")?;
        anyhow::ensure!(status == 200, "{path}: {status}");
        Ok(Events(body.lines()))
    }

    fn open(&self, line: &str, body: &str) -> Result<(u16, Box<dyn BufRead + Send>)> {
        let headers: Vec<_> = self
            .head
            .iter()
            .filter_map(|line| line.split_once(": "))
            .collect();
        test_tools::http::open(self.address, line, &headers, body).with_context(|| line.to_owned())
    }

    /// Sends GET and expects a successful JSON answer.
    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        self.ask("GET", path, None)?.good()
    }

    /// Sends POST with JSON and expects a successful answer.
    pub(crate) fn post(&self, path: &str, body: &Value) -> Result<Value> {
        self.ask("POST", path, Some(body))?.good()
    }
}

impl Iterator for Events {
    type Item = Result<Value>;

    /// The next event; `None` at the end of the stream.
    fn next(&mut self) -> Option<Result<Value>> {
        loop {
            match self.0.next()? {
                Err(error) => return Some(Err(error.into())),
                Ok(line) => {
                    let Some(json) = line.strip_prefix("data: ") else {
                        continue;
                    };
                    return Some(serde_json::from_str(json).context(line));
                }
            }
        }
    }
}

impl Answer {
    /// The JSON body of a successful answer.
    pub(crate) fn good(self) -> Result<Value> {
        anyhow::ensure!(
            (200..300).contains(&self.status),
            "{}: {}",
            self.status,
            self.body
        );
        match self.body.is_empty() {
            true => Ok(Value::Null),
            false => serde_json::from_str(&self.body).context(self.body),
        }
    }
}
