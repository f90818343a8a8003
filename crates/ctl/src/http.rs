//! Minimal HTTP client for the admin listener of a node. Each request has its own connection.

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, BufWriter, ErrorKind, Read, Write};

use anyhow::{Context, bail, ensure};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde_json::{Value, json};

use super::endpoint::{Endpoint, Stream};
use terminal::plain;

const USE_PRINTED: &str =
    "set --admin or FLOTILLA_ADMIN to the dashboard address that `flotilla start` printed";
/// Maximum size of the status line and the headers of a response.
const HEAD_BYTES_MAX: u64 = 64 * 1024;
/// Larger than any response of a node.
const RESPONSE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Enough for the headers of a node and of proxies in front of it.
const HEADERS_MAX: usize = 100;
/// The characters to escape: all but the unreserved ones of RFC 3986 section 2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A request to a node.
#[derive(Debug)]
pub struct Request<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    pub(crate) token: Option<&'a str>,
    /// A JSON document.
    pub(crate) body: Option<String>,
}

/// The response to a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: String,
}

impl<'a> Request<'a> {
    /// A GET request without a token.
    pub fn get(endpoint: &'a Endpoint, path: &'a str) -> Self {
        Self {
            endpoint,
            method: "GET",
            path,
            token: None,
            body: None,
        }
    }

    /// Opens a connection and sends the request. With HTTP 1.0, the response is not chunked: its
    /// body ends with the connection.
    fn send(&self) -> anyhow::Result<Box<dyn Stream>> {
        let Self {
            endpoint,
            method,
            path,
            ..
        } = self;
        let (prefix, host) = (&endpoint.prefix, endpoint.authority());
        let mut head = format!("{method} {prefix}{path} HTTP/1.0\r\nHost: {host}\r\nConnection: close\r\n");
        if let Some(token) = self.token {
            ensure!(
                token.bytes().all(|byte| byte.is_ascii_graphic()),
                "the token contains characters that are not allowed in a token"
            );
            // Writing to a String cannot fail.
            let _ = write!(head, "Authorization: Bearer {token}\r\n");
        }
        if self.body.is_some() {
            head.push_str("Content-Type: application/json\r\n");
        }
        let body = self.body.as_deref().unwrap_or("");
        let mut stream = BufWriter::new(endpoint.connect()?);
        write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len())?;
        stream.flush()?;
        Ok(stream.into_parts().0)
    }

    /// Sends the request and reads the head of the response, which has to come from a node.
    fn open(&self) -> anyhow::Result<(Head, BufReader<Box<dyn Stream>>)> {
        let mut reader = BufReader::new(self.send()?);
        let head = Head::read(&mut reader)?;
        head.check_sender(self.path)?;
        Ok((head, reader))
    }

    fn context(&self) -> String {
        format!("requesting {} (--admin)", self.endpoint)
    }
}

/// Sends a request and waits for the whole response.
pub fn ask(request: &Request<'_>) -> anyhow::Result<Answer> {
    let answer = request.open().and_then(|(head, reader)| head.read_body(reader));
    answer.with_context(|| request.context())
}

/// Sends a request and passes each line of the response to `show` as it arrives, until the response
/// ends or `show` fails. If the status is not 200, returns the whole body instead.
pub(crate) fn follow(
    request: &Request<'_>,
    mut show: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<Answer> {
    let (head, reader) = request.open().with_context(|| request.context())?;
    if head.status != 200 {
        return head.read_body(reader);
    }
    for line in reader.lines() {
        match line {
            Err(error) if is_end_of_tls(&error) => break,
            line => show(&line?)?,
        }
    }
    Ok(Answer {
        status: head.status,
        body: String::new(),
    })
}

/// Whether a proxy closed a TLS connection without announcing it, as many do.
fn is_end_of_tls(error: &std::io::Error) -> bool {
    error.kind() == ErrorKind::UnexpectedEof
}

/// The status line and the headers of a response.
struct Head {
    status: u16,
    /// Names in lower case, and values.
    headers: Vec<(String, String)>,
}

impl Head {
    fn read(reader: impl BufRead) -> anyhow::Result<Self> {
        let (mut reader, mut bytes) = (reader.take(HEAD_BYTES_MAX), Vec::new());
        loop {
            let count = reader.read_until(b'\n', &mut bytes)?;
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut response = httparse::Response::new(&mut headers);
            match response.parse(&bytes) {
                Ok(httparse::Status::Complete(_)) => {}
                Ok(httparse::Status::Partial) if count > 0 => continue,
                _ => bail!("no HTTP response. If this is an MQTT or TLS port, {USE_PRINTED}"),
            }
            let headers = response.headers.iter().map(|header| {
                let value = String::from_utf8_lossy(header.value);
                (header.name.to_ascii_lowercase(), plain(value.trim()))
            });
            return Ok(Self {
                status: response.code.context("the response has no status")?,
                headers: headers.collect(),
            });
        }
    }

    /// The value of a header; empty if it is missing.
    fn header(&self, wanted: &str) -> &str {
        let found = self.headers.iter().find(|(name, _)| name == wanted);
        found.map_or("", |(_, value)| value)
    }

    /// Fails if another program has answered. The API and the health checks of every version never
    /// return HTML, and mark their plain text with `no-store`.
    fn check_sender(&self, path: &str) -> anyhow::Result<()> {
        let (status, content) = (self.status, self.header("content-type"));
        let is_data = ["json", "csv", "event-stream"]
            .iter()
            .any(|name| content.contains(name));
        let fits_api = (status == 200 && is_data) || matches!(status, 202 | 204 | 405 | 413);
        let is_node =
            self.header("cache-control").contains("no-store") || (path.starts_with("/api/") && fits_api);
        match status {
            300..=399 => bail!(
                "the server redirects to {}: use its address",
                self.header("location")
            ),
            _ if is_node && !content.contains("html") => Ok(()),
            401 | 403 | 413 => bail!("a proxy or another program refuses the request with HTTP {status}"),
            502..=504 => bail!("a proxy answers with HTTP {status}: check that it can reach the node"),
            _ => bail!(
                "the answer (HTTP {status}) is not from Flotilla's API. Another program may have this \
                 port, as node_exporter has 9100: {USE_PRINTED}"
            ),
        }
    }

    fn read_body(&self, reader: impl Read) -> anyhow::Result<Answer> {
        let (length, mut body) = (self.header("content-length").parse::<usize>().ok(), Vec::new());
        match reader.take(RESPONSE_BYTES_MAX).read_to_end(&mut body) {
            Err(error) if !(is_end_of_tls(&error) && length.is_some()) => return Err(error.into()),
            _ => {}
        }
        ensure!(
            length.is_none_or(|length| length == body.len()),
            "the response is incomplete: the connection was closed early"
        );
        Ok(Answer {
            status: self.status,
            body: String::from_utf8(body).context("the response is not UTF-8 text")?,
        })
    }
}

/// Formats the parameters that differ from their defaults as the query of a URL. An older node
/// rejects parameters that it does not know.
pub(crate) fn query_string<Q: Serialize + Default>(query: &Q) -> String {
    let (given, defaults) = (json!(query), json!(Q::default()));
    let parameters = given.as_object().into_iter().flatten();
    let changed = parameters.filter(|(name, value)| defaults[name] != **value);
    let pairs = changed.map(|(name, value)| match value {
        Value::String(text) => format!("{name}={}", escaped(text)),
        other => format!("{name}={other}"),
    });
    pairs.collect::<Vec<_>>().join("&")
}

/// Percent-encodes a part of a path or query (RFC 3986 section 2.1).
pub(crate) fn escaped(part: &str) -> String {
    utf8_percent_encode(part, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(mut response: &[u8]) -> anyhow::Result<Answer> {
        Head::read(&mut response)?.read_body(response)
    }

    #[test]
    fn responses_have_status_and_body() {
        let answer = parse(b"HTTP/1.1 409 Conflict\r\nContent-Length: 3\r\n\r\nno\n").unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (409, "no\n"));
        for broken in [
            &b""[..],
            b"HTTP/1.1 200 OK\r\n",
            b"HTTP/1.1\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nno",
        ] {
            assert!(parse(broken).is_err(), "{broken:?}");
        }
    }

    #[test]
    fn path_parts_are_escaped() {
        assert_eq!(escaped("node-1.a"), "node-1.a");
        assert_eq!(escaped("../a b?%"), "..%2Fa%20b%3F%25");
    }

    #[test]
    fn tokens_with_line_breaks_are_rejected() {
        let endpoint = "127.0.0.1:1".parse().unwrap();
        let request = Request {
            token: Some("a\r\nX: y"),
            ..Request::get(&endpoint, "/")
        };
        assert!(
            request
                .send()
                .is_err_and(|error| error.to_string().contains("token"))
        );
    }
}
