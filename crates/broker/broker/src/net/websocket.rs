//! The HTTP upgrade to MQTT over WebSocket (MQTT 5.0, section 6). `websocket_frames` handles the
//! data after it.

use std::net::IpAddr;

use config::Listener;
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::http::{HeaderMap, HeaderValue, StatusCode};

use crate::net::Stream;
use crate::net::forwarded::ForwardedFor;
use crate::net::websocket_frames::ByteStream;

/// Reason why the upgrade failed.
pub(crate) enum Failed {
    Handshake(Error),
    /// The request came from a web page of this origin, which may not connect.
    ForeignPage(String),
    /// The request is for another path than the listener's.
    Path {
        requested: String,
        expected: String,
    },
    /// The request does not offer the subprotocol `mqtt`.
    Subprotocol,
}

/// Performs the WebSocket handshake. The request needs the listener's path, if one is configured,
/// and the subprotocol `mqtt` [MQTT-6.0.0-3] [MQTT-6.0.0-4]. Requests from web pages are accepted
/// only from the node's own host and from allowed origins. `forwarded` is set even if the request
/// is refused.
#[allow(
    clippy::result_large_err,
    reason = "the refusal is the HTTP response that the callback has to return"
)]
pub(crate) async fn accept<S: Stream>(
    stream: S,
    listener: &Listener,
    permits_anonymous: bool,
    forwarded: &mut Option<ForwardedFor>,
) -> Result<ByteStream<S>, Failed> {
    let mut failed = None;
    let judge = |request: &Request, mut response: Response| -> Result<Response, ErrorResponse> {
        *forwarded = ForwardedFor::read(request.headers());
        if let Some(page) = foreign_page(listener, permits_anonymous, request.headers()) {
            failed = Some(Failed::ForeignPage(page));
            return Err(refusal(
                StatusCode::FORBIDDEN,
                "web pages of this origin are not allowed to connect: see allowed_origins of the listener\n",
            ));
        }
        let path = request.uri().path();
        if let Some(expected) = listener.path.as_ref().filter(|expected| *expected != path) {
            failed = Some(Failed::Path {
                requested: path.to_owned(),
                expected: expected.clone(),
            });
            return Err(refusal(StatusCode::NOT_FOUND, "no MQTT on this path\n"));
        }
        let offered = request.headers().get_all("Sec-WebSocket-Protocol");
        let mut names = offered
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','));
        let Some(name) = names.find(|name| matches!(name.trim(), "mqtt" | "mqttv3.1")) else {
            failed = Some(Failed::Subprotocol);
            return Err(refusal(
                StatusCode::BAD_REQUEST,
                "the WebSocket subprotocol mqtt is required\n",
            ));
        };
        if let Ok(name) = HeaderValue::from_str(name.trim()) {
            response.headers_mut().insert("Sec-WebSocket-Protocol", name);
        }
        Ok(response)
    };
    let upgraded = tokio_tungstenite::accept_hdr_async(stream, judge).await;
    match (upgraded, failed) {
        // Clients send nothing before they get the response, so no data was read beyond the
        // request.
        (Ok(upgraded), _) => Ok(ByteStream::new(upgraded.into_inner())),
        (Err(_), Some(failed)) => Err(failed),
        (Err(error), None) => Err(Failed::Handshake(error)),
    }
}

fn refusal(status: StatusCode, text: &str) -> ErrorResponse {
    let mut response = ErrorResponse::new(Some(text.to_owned()));
    *response.status_mut() = status;
    response
}

/// The origin of the request, if it is a web page that may not connect. Browsers let any page open
/// a WebSocket, but add its origin. Other clients send none, or `file://`, which no site can have.
fn foreign_page(listener: &Listener, permits_anonymous: bool, headers: &HeaderMap) -> Option<String> {
    let origin = String::from_utf8_lossy(headers.get("Origin")?.as_bytes()).into_owned();
    let mut allowed = listener.allowed_origins.iter();
    if origin == "file://" || allowed.any(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(&origin)) {
        return None;
    }
    let host = headers.get("Host").and_then(|host| host.to_str().ok());
    let host = host_name(host.unwrap_or_default());
    // In a DNS rebinding attack, a foreign host name resolves to this machine, and the page would
    // pass as the node's own.
    let is_rebound = permits_anonymous && listener.bind.ip().is_loopback() && !is_this_machine(host);
    let is_own = origin.split_once("://").is_some_and(|(_, page)| {
        let page = host_name(page);
        !page.is_empty()
            && (page.eq_ignore_ascii_case(host) || (is_this_machine(page) && is_this_machine(host)))
    });
    (is_rebound || !is_own).then_some(origin)
}

/// The host name or address in `host:port` or `[::1]:port`.
pub fn host_name(host: &str) -> &str {
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((inner, _)) => inner,
        None => host.split(':').next().unwrap_or(host),
    }
}

/// Whether a host name without a port is `localhost` or a loopback address.
pub fn is_this_machine(name: &str) -> bool {
    let loopback = name
        .parse::<IpAddr>()
        .is_ok_and(|ip| ip.to_canonical().is_loopback());
    loopback || name.eq_ignore_ascii_case("localhost")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a page of `origin` may connect to a node that it addresses as `host`.
    fn is_allowed(listener: &Listener, permits_anonymous: bool, host: &str, origin: &str) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert("Host", host.parse().unwrap());
        headers.insert("Origin", origin.parse().unwrap());
        foreign_page(listener, permits_anonymous, &headers).is_none()
    }

    fn on(bind: &str, allowed: &[&str]) -> Listener {
        Listener {
            bind: bind.parse().unwrap(),
            allowed_origins: allowed.iter().map(|origin| (*origin).to_owned()).collect(),
            ..Listener::default()
        }
    }

    #[test]
    fn clients_without_origin_are_accepted() {
        let mut headers = HeaderMap::new();
        headers.insert("Host", "anything:8083".parse().unwrap());
        for listener in [on("127.0.0.1:8083", &[]), on("0.0.0.0:8083", &[])] {
            assert_eq!(foreign_page(&listener, true, &headers), None);
        }
    }

    #[test]
    fn devices_that_send_a_file_origin_are_accepted() {
        for listener in [
            on("127.0.0.1:8083", &[]),
            on("0.0.0.0:8083", &["https://app.example"]),
        ] {
            assert!(is_allowed(&listener, true, "mqtt.example:8083", "file://"));
            for foreign in ["null", "file://evil.example", "https://file"] {
                assert!(
                    !is_allowed(&listener, true, "mqtt.example:8083", foreign),
                    "{foreign}"
                );
            }
        }
    }

    #[test]
    fn only_pages_of_the_same_host_may_connect() {
        let on_all_interfaces = on("0.0.0.0:8083", &[]);
        let page = |origin| is_allowed(&on_all_interfaces, false, "Mqtt.example:8083", origin);
        assert!(page("https://mqtt.example"));
        assert!(page("http://mqtt.example:9100"));
        for foreign in [
            "https://evil.example",
            "https://mqtt.example.evil.example",
            "https://evil.example/mqtt.example",
            "null",
            "https://",
            "mqtt.example",
        ] {
            assert!(!page(foreign), "{foreign}");
        }
        assert!(!is_allowed(&on_all_interfaces, false, "", "https://"));
    }

    #[test]
    fn open_loopback_listener_refuses_rebound_host_names() {
        let on_loopback = on("127.0.0.1:8083", &[]);
        let page = |host, origin| is_allowed(&on_loopback, true, host, origin);
        assert!(page("localhost:8083", "http://localhost:9100"));
        assert!(page("127.0.0.1:8083", "http://localhost:9100"));
        assert!(page("[::1]:8083", "http://[::1]:9100"));
        // A foreign host name that resolves to this machine.
        assert!(!page("evil.example:8083", "http://evil.example:8083"));
        assert!(!page("localhost:8083", "http://evil.example"));
        // Where clients have to authenticate, a proxy on this machine may forward other host names.
        let with_users = |host, origin| is_allowed(&on_loopback, false, host, origin);
        assert!(with_users("mqtt.example", "https://mqtt.example"));
    }

    #[test]
    fn allowed_origins_are_listed_or_a_wildcard() {
        let page =
            |allowed: &[&str], origin| is_allowed(&on("127.0.0.1:8083", allowed), true, "x:8083", origin);
        let named = ["https://app.example", "null"];
        assert!(page(&named, "https://app.example"));
        assert!(page(&named, "null"));
        assert!(!page(&named, "http://app.example"));
        assert!(!page(&named, "https://app.example:8443"));
        assert!(page(&["*"], "https://evil.example"));
    }
}
