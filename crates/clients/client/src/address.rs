//! Broker addresses as people type them: a host, a host with a port, or a URL.

use std::net::Ipv6Addr;
use std::num::NonZeroU16;

use anyhow::{Context, Result, bail, ensure};
use percent_encoding::percent_decode_str;

/// The registered port of MQTT over TLS. It implies TLS for an address without a scheme.
const TLS_PORT: u16 = 8883;

/// Choices of the flags, for the parts that an address leaves out.
#[derive(Clone, Copy, Default)]
pub struct Defaults {
    pub(crate) port: Option<u16>,
    pub(crate) tls: bool,
    pub(crate) websocket: bool,
}

/// The parts of a broker's address.
pub struct Address {
    /// HOST:PORT.
    pub socket: String,
    /// Whether the connection has TLS.
    pub tls: bool,
    /// Whether the connection has WebSocket.
    pub websocket: bool,
    /// The user name in a URL.
    pub username: Option<String>,
    /// The password in a URL.
    pub password: Option<Vec<u8>>,
    /// The text after the first slash, as typed. A `#` in it is a wildcard, not a fragment.
    pub path: Option<String>,
}

impl Address {
    /// Parses an address. Errors do not repeat the text, which may contain a password.
    pub fn parse(text: &str, defaults: Defaults) -> Result<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (authority, path) = split(rest, '/');
        let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (username, password) = split(login, ':');
        let (host, port) = host_and_port(host)?;
        let port = port.or(defaults.port);
        let (tls, websocket) = match scheme.to_ascii_lowercase().as_str() {
            "" => (port == Some(TLS_PORT), false),
            "mqtt" | "tcp" => (false, false),
            "mqtts" | "ssl" | "tls" => (true, false),
            "ws" => (false, true),
            "wss" => (true, true),
            _ => bail!("unknown scheme: use mqtt://, mqtts://, ws:// or wss://"),
        };
        let (tls, websocket) = (tls || defaults.tls, websocket || defaults.websocket);
        let port = port.unwrap_or(match (tls, websocket) {
            (false, false) => 1883,
            (true, false) => TLS_PORT,
            (false, true) => 8083,
            (true, true) => 8084,
        });
        let username = percent_decode_str(username)
            .decode_utf8()
            .context("the user name is not UTF-8")?;
        Ok(Self {
            socket: format!("{host}:{port}"),
            tls,
            websocket,
            username: (!username.is_empty()).then(|| username.into_owned()),
            password: password.map(|password| percent_decode_str(password).collect()),
            path: path.map(str::to_owned),
        })
    }
}

fn split(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator)
        .map_or((text, None), |(first, rest)| (first, Some(rest)))
}

fn host_and_port(text: &str) -> Result<(String, Option<u16>)> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        return Ok((format!("[{address}]"), None));
    }
    let (host, port) = text
        .rsplit_once(':')
        .map_or((text, None), |(host, port)| (host, Some(port)));
    ensure!(!host.is_empty(), "the host is missing");
    let port = port
        .map(str::parse)
        .transpose()
        .ok()
        .context("the port must be a number from 1 to 65535")?;
    Ok((host.to_owned(), port.map(NonZeroU16::get)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_and_port_imply_each_other() {
        for (text, expected) in [
            ("a", ("a:1883", false, false)),
            ("a:8883", ("a:8883", true, false)),
            ("mqtt://a:8883", ("a:8883", false, false)),
            ("MQTTS://a", ("a:8883", true, false)),
            ("wss://a/x", ("a:8084", true, true)),
            ("::1", ("[::1]:1883", false, false)),
            ("ws://[::1]:80", ("[::1]:80", false, true)),
        ] {
            let address = Address::parse(text, Defaults::default()).unwrap();
            assert_eq!(
                (address.socket.as_str(), address.tls, address.websocket),
                expected
            );
        }
        for wrong in ["", ":1883", "a:0", "a:65536", "a:", "http://a"] {
            assert!(Address::parse(wrong, Defaults::default()).is_err(), "{wrong}");
        }
    }

    #[test]
    fn url_has_login_and_topic() {
        let address = Address::parse("mqtt://a%40b:p:@%2F@host/x@y/#", Defaults::default()).unwrap();
        assert_eq!(address.username.unwrap(), "a@b");
        assert_eq!(address.password.unwrap(), b"p:@/");
        assert_eq!(address.path.unwrap(), "x@y/#");
    }
}
