//! The HTTP client of tests and tasks. Like `flotilla ctl`, it sends the token from a node's file
//! `API_TOKEN` when the node asks for it, unless the request has an `authorization` header.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader};
use std::time::Duration;

use ureq::http::Request;

/// Time limit for a connection, and for the head of a response.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a whole GET. A paused node accepts connections, but does not answer.
const GET_TIMEOUT: Duration = Duration::from_secs(5);

/// A status, and the body as it arrives.
pub type Response = (u16, Box<dyn BufRead + Send>);

/// Sends a request such as `PUT /path`, with a JSON body unless that is empty. Returns the status,
/// and the body as it arrives.
///
/// # Errors
/// There is no HTTP response in time.
pub fn open(address: impl Display, line: &str, headers: &[(&str, &str)], body: &str) -> io::Result<Response> {
    send_with_token(&address, line, headers, body, 4 * TIMEOUT)
}

/// The body of a GET request.
///
/// # Errors
/// There is no response in time, or its status is not 200.
pub fn get(address: impl Display, path: &str) -> io::Result<String> {
    let (status, body) = send_with_token(&address, &format!("GET {path}"), &[], "", GET_TIMEOUT)?;
    match (status, io::read_to_string(body)?) {
        (200, body) => Ok(body),
        (status, body) => Err(io::Error::other(format!("GET {path} answered {status}: {body}"))),
    }
}

fn send_with_token(
    address: &dyn Display,
    line: &str,
    headers: &[(&str, &str)],
    body: &str,
    limit: Duration,
) -> io::Result<Response> {
    let (status, answer) = send(address, line, headers, body, limit)?;
    let has_token = headers
        .iter()
        .any(|(name, _)| name.eq_ignore_ascii_case("authorization"));
    if status != 401 || has_token {
        return Ok((status, answer));
    }
    let reason = io::read_to_string(answer)?;
    // The text ends with the file's absolute path.
    let file = reason.find(" /").map(|at| reason[at..].trim());
    let Some(file) = file.filter(|file| file.ends_with("/API_TOKEN")) else {
        return Ok((status, Box::new(io::Cursor::new(reason))));
    };
    let bearer = format!("Bearer {}", std::fs::read_to_string(file)?.trim());
    let headers = [headers, &[("authorization", bearer.as_str())]].concat();
    send(address, line, &headers, body, limit)
}

fn send(
    address: &dyn Display,
    line: &str,
    headers: &[(&str, &str)],
    body: &str,
    limit: Duration,
) -> io::Result<Response> {
    let (method, path) = line.split_once(' ').ok_or(io::ErrorKind::InvalidInput)?;
    let mut request = Request::builder()
        .method(method)
        .uri(format!("http://{address}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let agent = agent(limit);
    let response = match body {
        // `()` would be sent as a chunked body, which Chromium refuses.
        "" if matches!(method, "POST" | "PUT") => agent.run(request.body("").map_err(io::Error::other)?),
        "" => agent.run(request.body(()).map_err(io::Error::other)?),
        _ => {
            let request = request.header("content-type", "application/json");
            agent.run(request.body(body).map_err(io::Error::other)?)
        }
    };
    let (head, body) = response.map_err(ureq::Error::into_io)?.into_parts();
    Ok((head.status.as_u16(), Box::new(BufReader::new(body.into_reader()))))
}

fn agent(total: Duration) -> ureq::Agent {
    let config = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .timeout_connect(Some(TIMEOUT))
        .timeout_recv_response(Some(TIMEOUT))
        .timeout_global(Some(total));
    config.build().into()
}
