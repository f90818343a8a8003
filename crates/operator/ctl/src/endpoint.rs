//! The value of `--admin`: an address or a URL, and connections to it.

use std::fmt;
use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use flotilla_client::net::TlsOptions;
use rustls::{CertificateError, ClientConnection, StreamOwned};

/// The port of an address without scheme and port.
const ADMIN_PORT: u16 = 9100;
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// Timeout of a response. Long, since some commands take a while.
const RESPONSE_LIMIT: Duration = Duration::from_secs(600);

/// Flags for an admin listener that serves HTTPS.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TlsFlags {
    /// PEM file with the CA of the admin listener's certificate. With it, HOST:PORT means HTTPS.
    /// Default: the CAs of the operating system.
    #[arg(
        long,
        visible_alias = "cafile",
        value_name = "FILE",
        env = "FLOTILLA_CA_FILE",
        global = true,
        help_heading = "HTTPS"
    )]
    ca_file: Option<PathBuf>,
    /// Host that the certificate has to name, if it is not the one in --admin. With it, HOST:PORT
    /// means HTTPS.
    #[arg(
        long,
        value_name = "HOST",
        env = "FLOTILLA_TLS_SERVER_NAME",
        global = true,
        help_heading = "HTTPS"
    )]
    tls_server_name: Option<String>,
}

/// The admin listener of a node, or a proxy in front of it.
#[derive(Debug)]
pub struct Endpoint {
    is_tls: bool,
    tls: TlsFlags,
    /// A name, or an IP address without brackets.
    host: String,
    port: u16,
    /// The path under which a proxy serves the node, without a final slash.
    pub(super) prefix: String,
}

/// A connection with or without TLS.
pub(super) trait Stream: Read + Write + fmt::Debug + Send + Sync {}

impl<T: Read + Write + fmt::Debug + Send + Sync> Stream for T {}

impl FromStr for Endpoint {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        Self::new(text, &TlsFlags::default())
    }
}

impl Endpoint {
    /// Parses the value of `--admin`.
    ///
    /// # Errors
    /// It is neither an address nor an HTTP URL.
    pub fn new(text: &str, tls: &TlsFlags) -> anyhow::Result<Self> {
        // The text is not repeated, since it may contain a password.
        Self::parse(text.trim(), tls)
            .context("--admin or FLOTILLA_ADMIN is neither HOST:PORT nor an HTTP URL")
    }

    fn parse(text: &str, tls: &TlsFlags) -> anyhow::Result<Self> {
        // A link from the dashboard names its page in the fragment.
        let text = text.split(['#', '?']).next().unwrap_or_default();
        ensure!(
            text.bytes().all(|byte| byte.is_ascii_graphic()),
            "it contains blanks or special characters"
        );
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let (is_tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "" => (tls.ca_file.is_some() || tls.tls_server_name.is_some(), ADMIN_PORT),
            "http" => (false, 80),
            "https" => (true, 443),
            other => bail!("use http:// or https:// with the admin port, not {other}://"),
        };
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        ensure!(
            !authority.contains('@'),
            "remove the user name, and pass the token with --token-file"
        );
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (
                host,
                port.parse()
                    .ok()
                    .context("the port is not a number up to 65535")?,
            ),
            None => (authority, default_port),
        };
        let host = host.trim_matches(['[', ']']);
        ensure!(!host.is_empty(), "the host is missing");
        Ok(Self {
            is_tls,
            tls: tls.clone(),
            host: connectable(host),
            port,
            prefix: path.trim_end_matches('/').trim_end_matches("/api/v1").to_owned(),
        })
    }

    /// Host and port, as in a URL.
    pub(super) fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// The port, if the host is this machine.
    pub(super) fn loopback_port(&self) -> Option<u16> {
        let is_loopback = self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        (is_loopback || self.host.eq_ignore_ascii_case("localhost")).then_some(self.port)
    }

    pub(super) fn connect(&self) -> anyhow::Result<Box<dyn Stream>> {
        let mut socket = self.open_socket()?;
        socket.set_write_timeout(Some(CONNECT_LIMIT))?;
        socket.set_read_timeout(Some(CONNECT_LIMIT))?;
        let tls = self.is_tls.then(|| self.handshake(&mut socket)).transpose()?;
        socket.set_read_timeout(Some(RESPONSE_LIMIT))?;
        Ok(match tls {
            Some(tls) => Box::new(StreamOwned::new(tls, socket)),
            None => Box::new(socket),
        })
    }

    fn open_socket(&self) -> anyhow::Result<TcpStream> {
        let mut failure = anyhow!("`{}` does not resolve to any address", self.host);
        for address in (self.host.as_str(), self.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&address, CONNECT_LIMIT) {
                Ok(socket) => return Ok(socket),
                Err(error) => failure = anyhow!("{error}: check that a node is running at this address"),
            }
        }
        Err(failure)
    }

    fn handshake(&self, socket: &mut TcpStream) -> anyhow::Result<ClientConnection> {
        let options = TlsOptions {
            cafile: self.tls.ca_file.clone(),
            ..TlsOptions::default()
        };
        let name = self.tls.tls_server_name.as_ref().unwrap_or(&self.host);
        let mut tls = ClientConnection::new(options.config()?, name.clone().try_into()?)?;
        let Err(error) = tls.complete_io(socket) else {
            return Ok(tls);
        };
        if matches!(
            error.kind(),
            std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut
        ) {
            bail!(
                "the node did not answer the TLS handshake in time: check that it runs, or ask another one"
            );
        }
        let advice = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(error)) => match error {
                CertificateError::NotValidForNameContext { .. } => {
                    "use a host that the certificate names, or pass that with --tls-server-name"
                }
                CertificateError::ExpiredContext { .. } => "renew the certificate in admin.cert",
                _ => "for a private CA, pass --ca-file, or set SSL_CERT_FILE",
            },
            _ => "use http:// unless the node has admin.cert, or there is a TLS proxy",
        };
        bail!("TLS handshake failed ({error}): {advice}")
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_tls { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority(), self.prefix)
    }
}

/// Replaces an unspecified address, such as `0.0.0.0`, by loopback. It is valid for `admin.bind`,
/// but not as a destination.
fn connectable(host: &str) -> String {
    match host.parse() {
        Ok(IpAddr::V4(ip)) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.to_string(),
        Ok(IpAddr::V6(ip)) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.to_string(),
        _ => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_urls_are_accepted() {
        for (text, url) in [
            ("node:9101", "http://node:9101"),
            (" node\r\n", "http://node:9100"),
            ("0.0.0.0:9100", "http://127.0.0.1:9100"),
            ("[::]:9100", "http://[::1]:9100"),
            ("http://[::1]", "http://[::1]:80"),
            ("HTTP://node:9100/#/clients?filter=a b", "http://node:9100"),
            ("http://node:9100/api/v1/", "http://node:9100"),
            ("https://node/mqtt/", "https://node:443/mqtt"),
        ] {
            assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), url);
        }
    }

    #[test]
    fn a_ca_file_makes_https_the_default() {
        let tls = TlsFlags {
            ca_file: Some("ca.pem".into()),
            tls_server_name: None,
        };
        for (text, url) in [("node", "https://node:9100"), ("http://node:1", "http://node:1")] {
            assert_eq!(Endpoint::new(text, &tls).unwrap().to_string(), url);
        }
    }

    #[test]
    fn mistakes_are_named_without_repeating_a_password() {
        for (text, mistake) in [
            ("", "host is missing"),
            ("mqtt://node:1883", "not mqtt://"),
            ("node:91000", "port"),
            ("http://anna:secret@node", "--token-file"),
            ("node/a\r\nX: y", "special characters"),
        ] {
            let message = format!("{:#}", text.parse::<Endpoint>().unwrap_err());
            assert!(
                message.contains(mistake) && !message.contains("secret"),
                "{message}"
            );
        }
    }
}
