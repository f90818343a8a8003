//! The client's address in `X-Forwarded-For`, which HTTP proxies add to WebSocket requests.

use std::net::{IpAddr, SocketAddr};

use config::Listener;
use tokio_tungstenite::tungstenite::http::HeaderMap;

const HEADER: &str = "X-Forwarded-For";

/// The addresses that a request has passed, as far as they can be read: the nearest first.
#[derive(Debug)]
pub(crate) struct ForwardedFor(Vec<SocketAddr>);

impl ForwardedFor {
    /// Returns `None` if the request does not have the header.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let lines = headers.get_all(HEADER).iter().rev();
        let entries = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
        let hops = entries.map_while(|entry| address(str::from_utf8(entry).ok()?.trim()));
        headers.contains_key(HEADER).then(|| Self(hops.collect()))
    }

    /// Returns the client of a request from `peer`. Each proxy appends the address that it sees, so
    /// the nearest untrusted address is the client. The client may have forged the remaining ones.
    pub(crate) fn client(&self, peer: SocketAddr, listener: &Listener) -> SocketAddr {
        let mut client = peer;
        for hop in &self.0 {
            if !listener.trusts_proxy(client.ip()) {
                break;
            }
            client = *hop;
        }
        client
    }
}

/// Some proxies add the port, or put IPv6 addresses in brackets. Without a port it is 0.
fn address(text: &str) -> Option<SocketAddr> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let without_port = bare
        .unwrap_or(text)
        .parse::<IpAddr>()
        .map(|ip| SocketAddr::new(ip, 0));
    without_port.or_else(|_| text.parse()).ok()
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::tungstenite::http::HeaderValue;

    use super::*;

    #[test]
    fn the_client_is_the_nearest_address_that_is_not_trusted() {
        let listener = Listener {
            proxy_trusted: vec!["10.0.0.0/8".parse().unwrap()],
            ..Listener::default()
        };
        let cases: [(&str, &[&str], &str); 12] = [
            ("10.0.0.1:7", &["192.0.2.1"], "192.0.2.1:0"),
            ("[::ffff:10.0.0.1]:7", &["192.0.2.1:80"], "192.0.2.1:80"),
            ("10.0.0.1:7", &["2001:db8::1"], "[2001:db8::1]:0"),
            ("10.0.0.1:7", &["[2001:db8::1]"], "[2001:db8::1]:0"),
            ("10.0.0.1:7", &["192.0.2.1, 10.0.0.2"], "192.0.2.1:0"),
            ("10.0.0.1:7", &["10.0.0.3,10.0.0.2"], "10.0.0.3:0"),
            // The client sends a header of its own.
            ("192.0.2.1:7", &["10.0.0.9"], "192.0.2.1:7"),
            ("10.0.0.1:7", &["10.0.0.9, 192.0.2.1"], "192.0.2.1:0"),
            ("10.0.0.1:7", &["10.0.0.9", "192.0.2.1"], "192.0.2.1:0"),
            ("10.0.0.1:7", &["ü, 192.0.2.1"], "192.0.2.1:0"),
            // The proxy does not know its client.
            ("10.0.0.1:7", &["192.0.2.9, unknown"], "10.0.0.1:7"),
            ("10.0.0.1:7", &[""], "10.0.0.1:7"),
        ];
        for (peer, lines, expected) in cases {
            let mut headers = HeaderMap::new();
            for line in lines {
                headers.append(HEADER, HeaderValue::from_bytes(line.as_bytes()).unwrap());
            }
            let client = ForwardedFor::read(&headers)
                .unwrap()
                .client(peer.parse().unwrap(), &listener);
            assert_eq!(client.to_string(), expected, "{peer} {lines:?}");
        }
        assert!(ForwardedFor::read(&HeaderMap::new()).is_none());
    }
}
