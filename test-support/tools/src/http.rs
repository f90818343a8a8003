//! The HTTP client of tests and tasks.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader};
use std::time::Duration;

use ureq::http::Request;

/// Time limit for a connection, and for the head of a response.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a whole GET. A paused node accepts connections, but does not answer.
const GET_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a request such as `PUT /path`, with a JSON body unless that is empty. Returns the status,
/// and the body as it arrives.
///
/// # Errors
/// There is no HTTP response in time.
pub fn open(
    address: impl Display,
    line: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> io::Result<(u16, Box<dyn BufRead + Send>)> {
    let (method, path) = line.split_once(' ').ok_or(io::ErrorKind::InvalidInput)?;
    let mut request = Request::builder()
        .method(method)
        .uri(format!("http://{address}{path}"));
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let agent = agent(4 * TIMEOUT);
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

/// The body of a GET request.
///
/// # Errors
/// There is no response in time, or its status is not 200.
pub fn get(address: impl Display, path: &str) -> io::Result<String> {
    let response = agent(GET_TIMEOUT).get(format!("http://{address}{path}")).call();
    let (head, body) = response.map_err(ureq::Error::into_io)?.into_parts();
    match (head.status.as_u16(), io::read_to_string(body.into_reader())?) {
        (200, body) => Ok(body),
        (status, body) => Err(io::Error::other(format!("GET {path} answered {status}: {body}"))),
    }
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
