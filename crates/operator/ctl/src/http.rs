//! Requests to the admin listener of a node. Each request has its own connection.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, ErrorKind};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, anyhow, bail, ensure};
use terminal::plain;
use ureq::Body;
use ureq::http::Response;

use super::connection;
use super::endpoint::Endpoint;

const USE_PRINTED: &str =
    "set --admin or FLOTILLA_ADMIN to the dashboard address that `flotilla start` printed";
/// The largest responses of a node are the parts of a backup.
const RESPONSE_BYTES_MAX: u64 = api::BACKUP_PART_BYTES_MAX as u64;

/// The warnings that this command has printed.
static WARNINGS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Whether the node has answered any request of this command with a warning.
pub(crate) fn has_warned() -> bool {
    !WARNINGS.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
}

/// A request to a node.
#[derive(Debug)]
pub struct Request<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
    pub(crate) token: Option<&'a str>,
    /// A JSON document.
    pub(crate) body: Option<&'a str>,
    pub(crate) headers: &'a [(&'static str, String)],
}

/// The response to a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: String,
    /// The node has understood a name in hex.
    pub(crate) is_name_decoded: bool,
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
            headers: &[],
        }
    }

    /// Sends the request and reads the head of the response, which has to come from a node.
    fn open(&self) -> anyhow::Result<Response<Body>> {
        let (host, prefix) = (self.endpoint.authority(), &self.endpoint.prefix);
        // The connection has TLS already if the endpoint asks for it.
        let mut request = ureq::http::Request::builder()
            .method(self.method)
            .uri(format!("http://{host}{prefix}{}", self.path))
            .header("host", host)
            .header("connection", "close");
        for (name, value) in self.headers {
            request = request.header(*name, value);
        }
        if let Some(token) = self.token {
            ensure!(
                token.bytes().all(|byte| byte.is_ascii_graphic()),
                "the token contains characters that are not allowed in a token"
            );
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let agent = connection::agent(self.endpoint.connect()?);
        let response = match self.body {
            Some(body) => agent.run(request.header("content-type", "application/json").body(body)?),
            // `()` would be sent as a chunked body, which some proxies refuse.
            None if matches!(self.method, "POST" | "PUT") => agent.run(request.body("")?),
            None => agent.run(request.body(())?),
        };
        let response = response.map_err(|error| match error {
            ureq::Error::Io(error) if error.kind() == ErrorKind::BrokenPipe && self.body.is_some() => {
                anyhow!(
                    "the connection was closed before the whole request was sent. The request may be too \
                     large for the node or a proxy, or the token may not permit it"
                )
            }
            ureq::Error::Io(error) if error.kind() != ErrorKind::UnexpectedEof => error.into(),
            ureq::Error::Io(_) if self.body.is_some() => anyhow!(
                "no HTTP response, so the request may or may not have taken effect. The node may have \
                 stopped. If this is an MQTT or TLS port, {USE_PRINTED}"
            ),
            _ => anyhow!("no HTTP response. If this is an MQTT or TLS port, {USE_PRINTED}"),
        })?;
        check_sender(&response, self.path)?;
        for warning in response.headers().get_all(api::WARNING_HEADER) {
            let text: String = serde_json::from_slice(warning.as_bytes()).context("reading a warning")?;
            // A command with many requests gets the same warning with each.
            let mut printed = WARNINGS.lock().unwrap_or_else(PoisonError::into_inner);
            if printed.insert(text.clone()) {
                eprintln!("warning: {}", plain(&text));
            }
        }
        Ok(response)
    }

    fn context(&self) -> String {
        format!("requesting {} (--admin)", self.endpoint)
    }
}

/// Sends a request and waits for the whole response.
pub fn ask(request: &Request<'_>) -> anyhow::Result<Answer> {
    let answer = request.open().and_then(read_body);
    answer.with_context(|| request.context())
}

/// Sends a request and passes each line of the response to `show` as it arrives, until the response
/// ends or `show` fails. If the status is not 200, returns the whole body instead.
pub(crate) fn follow(
    request: &Request<'_>,
    mut show: impl FnMut(&str) -> anyhow::Result<()>,
) -> anyhow::Result<Answer> {
    let response = request.open().with_context(|| request.context())?;
    if response.status() != 200 {
        return read_body(response);
    }
    for line in BufReader::new(response.into_body().into_reader()).lines() {
        match line.map_err(ureq::Error::from) {
            // The node has stopped, or a proxy has closed the connection.
            Err(error) if is_cut_off(&error) => break,
            line => show(&line?)?,
        }
    }
    Ok(Answer {
        status: 200,
        body: String::new(),
        is_name_decoded: false,
    })
}

/// Fails if another program has answered. The API and the health checks of every version never
/// return HTML, and mark their plain text with `no-store`.
fn check_sender(response: &Response<Body>, path: &str) -> anyhow::Result<()> {
    let header = |name: &str| {
        let value = response.headers().get(name).map(|value| value.as_bytes());
        plain(&String::from_utf8_lossy(value.unwrap_or_default()))
    };
    let status = response.status().as_u16();
    let content = header("content-type");
    let is_data = ["json", "csv", "event-stream"]
        .iter()
        .any(|name| content.contains(name));
    let fits_api = (status == 200 && is_data) || matches!(status, 202 | 204 | 405 | 413);
    let has_metrics = path == "/metrics" && status == 200;
    let is_node = header("cache-control").contains("no-store")
        || has_metrics
        || (path.starts_with("/api/") && fits_api);
    match status {
        300..=399 => bail!("the server redirects to {}: use its address", header("location")),
        _ if is_node && !content.contains("html") => Ok(()),
        401 | 403 | 413 => bail!("a proxy or another program refuses the request with HTTP {status}"),
        502..=504 => bail!("a proxy answers with HTTP {status}: check that it can reach the node"),
        _ => bail!(
            "the answer (HTTP {status}) is not from Flotilla's API. Another program may have this \
             port, as node_exporter has 9100: {USE_PRINTED}"
        ),
    }
}

/// Whether the connection has ended in the middle of a response.
fn is_cut_off(error: &ureq::Error) -> bool {
    match error {
        ureq::Error::Io(error) => error.kind() == ErrorKind::UnexpectedEof,
        error => matches!(error, ureq::Error::BodyStalled),
    }
}

pub(crate) fn read_body(mut response: Response<Body>) -> anyhow::Result<Answer> {
    let limited = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX);
    let body = limited.read_to_vec().map_err(|error| match error {
        error if is_cut_off(&error) => anyhow!("the response is incomplete: the connection was closed early"),
        error => error.into(),
    })?;
    Ok(Answer {
        status: response.status().as_u16(),
        body: String::from_utf8(body).context("the response is not UTF-8 text")?,
        is_name_decoded: response.headers().contains_key(api::HEX_NAME_HEADER),
    })
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read, Write};
    use std::net::TcpListener;

    use super::*;

    /// Asks a server that sends these bytes.
    fn parse(response: &'static [u8]) -> anyhow::Result<Answer> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let endpoint = listener.local_addr()?.to_string().parse()?;
        std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let mut head = BufReader::new(&socket).lines();
            while !head.next().unwrap().unwrap().is_empty() {}
            socket.write_all(response).unwrap();
        });
        ask(&Request::get(&endpoint, "/"))
    }

    #[test]
    fn responses_have_status_and_body() {
        let answer =
            parse(b"HTTP/1.1 409 Conflict\r\nCache-Control: no-store\r\nContent-Length: 3\r\n\r\nno\n")
                .unwrap();
        assert_eq!((answer.status, answer.body.as_str()), (409, "no\n"));
        for broken in [
            &b""[..],
            b"HTTP/1.1 200 OK\r\n",
            b"HTTP/1.1\r\n\r\n",
            b"HTTP/1.1 200 OK\r\ncache-control: no-store\r\ncontent-length: 9\r\n\r\nno",
        ] {
            assert!(parse(broken).is_err(), "{broken:?}");
        }
    }

    /// A connection that receives these bytes, and then ends with this error or with none. rustls
    /// reports an end without `close_notify` as `UnexpectedEof`.
    #[derive(Debug)]
    struct Ending {
        received: &'static [u8],
        error: Option<ErrorKind>,
    }

    impl Read for Ending {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            match self.error {
                Some(error) if self.received.is_empty() => Err(error.into()),
                _ => self.received.read(buffer),
            }
        }
    }

    impl Write for Ending {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_response_without_a_length_is_complete_only_after_an_orderly_end() {
        let read = |error| {
            let agent = connection::agent(Box::new(Ending {
                received: b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nsome lines",
                error,
            }));
            read_body(agent.get("http://node/").call()?)
        };
        assert_eq!(read(None).unwrap().body, "some lines");
        for kind in [
            ErrorKind::UnexpectedEof,
            ErrorKind::ConnectionReset,
            ErrorKind::ConnectionAborted,
        ] {
            let error = read(Some(kind)).unwrap_err().to_string();
            assert!(error.contains("incomplete"), "{kind}: {error}");
        }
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
                .open()
                .is_err_and(|error| error.to_string().contains("token"))
        );
    }
}
