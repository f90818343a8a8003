//! Converts a listener of mosquitto.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};

use super::super::authorities::{AuthoritiesFile, lengthens_chain};
use super::super::findings::{FOREIGN_PAGES, Findings, SourceLine};
use super::super::output::Lines;
use super::access::Security;
use super::line::Line;
use super::paths::files_in;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Listener {
    /// The first line that configures it. `None` for an unused default listener.
    pub(super) place: Option<SourceLine>,
    /// Whether `listener`, `port` or `bind_address` is set. Otherwise, it only serves this machine.
    pub(super) has_address: bool,
    port: u16,
    /// Address or host name. Empty for all addresses.
    host: String,
    /// `socket_domain`: restricts an empty `host` to IPv6 or IPv4.
    is_ipv6: Option<bool>,
    is_websocket: bool,
    /// Allowed origins of web pages (`websockets_origin`).
    origins: Vec<String>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    ca: Option<PathBuf>,
    /// `capath`: a folder of CAs.
    ca_folder: Option<(SourceLine, PathBuf)>,
    crl: Option<(SourceLine, PathBuf)>,
    pub(super) requires_certificate: bool,
    /// `use_identity_as_username`: the common name of the certificate is the user name, and no
    /// password is required.
    pub(super) uses_certificate_name: bool,
    /// `None` for no limit.
    pub(super) connections_max: Option<u32>,
    pub(super) qos_max: Option<u8>,
    /// `listener_allow_anonymous`, which overrides `allow_anonymous`.
    pub(super) allows_anonymous: Option<bool>,
    /// `use_username_as_clientid`, which refuses clients without a user name.
    pub(super) needs_user_name: bool,
    /// Users and rules, used with `per_listener_settings`.
    pub(super) security: Security,
    /// The line that prevents the conversion, its option and the reason. The listener is left out
    /// then.
    pub(super) left_out: Option<(SourceLine, String, &'static str)>,
}

impl Listener {
    /// Starts a listener at the line `listener PORT [ADDRESS]`.
    pub(super) fn begin(line: &Line<'_>) -> Self {
        let mut words = line.words();
        let port = words.next().unwrap_or_default().parse();
        let host = words.next().unwrap_or_default();
        let mut listener = Self {
            place: Some(line.place.clone()),
            has_address: true,
            port: port.clone().unwrap_or_default(),
            host: host.to_owned(),
            ..Self::default()
        };
        match port {
            Ok(0) => listener.leave_out(line, "Unix domain sockets are not supported: use a port"),
            Ok(_) => {}
            Err(_) => listener.leave_out(line, "the port is missing: write `listener 1883`"),
        }
        listener
    }

    /// Applies a line to the listener. Returns `false` if the line is about something else.
    pub(super) fn take(&mut self, line: &Line<'_>, main: &Path) -> Result<bool, String> {
        match line.key {
            "port" => (self.port, self.has_address) = (line.number()?, true),
            "bind_address" => (self.host, self.has_address) = (line.word().to_owned(), true),
            "socket_domain" => self.is_ipv6 = Some(line.word() == "ipv6"),
            "protocol" => match line.word() {
                "mqtt" => self.is_websocket = false,
                "websockets" => self.is_websocket = true,
                "http_api" => self.leave_out(line, "not supported: the admin listener has the HTTP API"),
                word => return Err(format!("`{word}` is not supported: use `mqtt` or `websockets`")),
            },
            "websockets_origin" => self.origins.push(line.word().to_owned()),
            "certfile" => set_once(&mut self.cert, line, main)?,
            "keyfile" => set_once(&mut self.key, line, main)?,
            "cafile" => set_once(&mut self.ca, line, main)?,
            "capath" => self.ca_folder = Some((line.place.clone(), line.path(main))),
            "crlfile" => self.crl = Some((line.place.clone(), line.path(main))),
            "listener_allow_anonymous" => self.allows_anonymous = Some(line.boolean()?),
            "require_certificate" => self.requires_certificate = line.boolean()?,
            "use_identity_as_username" => self.uses_certificate_name = line.boolean()?,
            "max_connections" => self.connections_max = u32::try_from(line.number::<i64>()?).ok(),
            "max_qos" | "maximum_qos" => self.qos_max = Some(line.number()?).filter(|qos| *qos < 2),
            "use_subject_as_username" if line.boolean()? => self.leave_out(
                line,
                "the subject cannot be the user name: use `use_identity_as_username`, and common \
                 names in the access rules",
            ),
            "psk_hint" => self.leave_out(
                line,
                "pre-shared keys are not supported: use client certificates (`cafile`, \
                 `require_certificate`)",
            ),
            "mount_point" => self.leave_out(
                line,
                "topic prefixes for listeners are not supported: use tenants (`docs/guides/tenants.md`)",
            ),
            "bind_interface" => self.leave_out(
                line,
                "not supported: write the address of the interface after the port of `listener`",
            ),
            "use_subject_as_username" => return Ok(true),
            _ => return Ok(false),
        }
        // A line that only repeats a default does not open the default listener.
        if self.place.is_none() && *self != Self::default() {
            self.place = Some(line.place.clone());
        }
        Ok(true)
    }

    /// Excludes the listener from the conversion because of this line. The first reason is kept.
    fn leave_out(&mut self, line: &Line<'_>, reason: &'static str) {
        self.left_out
            .get_or_insert_with(|| (line.place.clone(), line.key.to_owned(), reason));
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.cert.is_some() || self.key.is_some()
    }

    /// Whether mosquitto serves this port only by IPv6. Here, `::` also accepts IPv4.
    pub(super) fn gains_ipv4(&self, all: &[&Self]) -> bool {
        let is_twin = |other: &&Self| {
            let is_any_ipv4 =
                other.host == "0.0.0.0" || (other.host.is_empty() && other.is_ipv6 == Some(false));
            other.port == self.port && is_any_ipv4
        };
        let is_any_ipv6 = self.host == "::" || (self.host.is_empty() && self.is_ipv6 == Some(true));
        self.has_address && is_any_ipv6 && !all.iter().any(is_twin)
    }

    /// Whether every client needs a certificate.
    pub(super) fn demands_certificates(&self) -> bool {
        self.is_encrypted() && self.requires_certificate
    }

    /// Whether clients authenticate with certificates alone.
    pub(super) fn authenticates_by_certificate(&self) -> bool {
        self.is_encrypted() && self.uses_certificate_name
    }

    /// Makes the `[[listeners]]` section. Returns `None` and adds a finding if that is impossible.
    /// `is_closed` means that no client can connect, since there are neither users nor anonymous
    /// clients.
    pub(super) fn lines(
        &self,
        place: &SourceLine,
        anonymous: bool,
        is_closed: bool,
        findings: &mut Findings,
    ) -> Option<Lines> {
        let address = match self.address() {
            Ok(address) => address,
            Err(problem) => {
                findings.warning(place, "listener", problem);
                return None;
            }
        };
        let mut lines = Lines::default();
        lines.set(
            "protocol",
            match (self.is_encrypted(), self.is_websocket) {
                (false, false) => "tcp",
                (true, false) => "tls",
                (false, true) => "ws",
                (true, true) => "wss",
            },
        );
        lines.set("bind", address.to_string());
        if self.is_websocket {
            if self.origins.is_empty() {
                findings.warning(place, "protocol", FOREIGN_PAGES);
            } else {
                lines.set("allowed_origins", self.origins.clone());
                findings.warning(
                    place,
                    "websockets_origin",
                    "pages from the broker's own host can connect as well",
                );
            }
        }
        self.certificate_lines(place, &mut lines, findings);
        self.report_ca_folder(findings);
        lines.set("allow_anonymous", anonymous);
        let is_plain = !address.ip().is_loopback() && !self.is_encrypted();
        if is_plain {
            let text = "messages and passwords are sent unencrypted, as before: use `certfile` and \
                        `keyfile` to encrypt them";
            findings.note(place, "listener", text);
        }
        if is_closed {
            let text =
                "no client can connect, as before: there are no users, and `allow_anonymous` is not `true`";
            findings.note(place, "listener", text);
        }
        if is_plain || (is_closed && !address.ip().is_loopback()) {
            lines.set("insecure", true);
        }
        Some(lines)
    }

    fn certificate_lines(&self, place: &SourceLine, lines: &mut Lines, findings: &mut Findings) {
        if self.is_encrypted() {
            for (key, path) in [("cert", &self.cert), ("key", &self.key)] {
                if let Some(path) = path {
                    lines.path(key, path);
                }
            }
        }
        if let Some(path) = self.ca.as_deref().filter(|_| self.is_encrypted()) {
            let key = "cafile";
            let file = AuthoritiesFile { path, place, key };
            file.complete_chain(lines);
            if self.requires_certificate {
                file.verify_clients(false, lines, findings);
            }
        }
        match &self.crl {
            Some((_, path)) if self.demands_certificates() => lines.path("client_crl", path),
            Some((place, _)) => {
                let text = "left out: it has no effect without `require_certificate` and `cafile`";
                findings.note(place, "crlfile", text);
            }
            None => {}
        }
    }

    /// Reports the effect of leaving out `capath`.
    fn report_ca_folder(&self, findings: &mut Findings) {
        let Some((place, folder)) = &self.ca_folder else {
            return;
        };
        // An unreadable folder may be that of another machine.
        // OpenSSL looks for CAs in files with names like `5ad8a5d6.0`.
        let files = files_in(folder, |extension| extension.parse::<u8>().is_ok()).ok();
        let completes_chain = match (&self.cert, &files) {
            (Some(cert), Some(files)) => lengthens_chain(cert, self.ca.as_deref(), files),
            _ => false,
        };
        if self.demands_certificates() && files.is_none_or(|files| !files.is_empty()) {
            let text =
                "not supported, so clients of these CAs are refused: append them to the file in `client_ca`";
            findings.warning(place, "capath", text);
        } else if completes_chain {
            let text = "not supported, so clients lack the intermediate CA of `certfile`: name its file in `cert_chain`";
            findings.warning(place, "capath", text);
        } else {
            findings.note(place, "capath", "left out: this listener does not use it");
        }
    }

    /// The problem with the certificate settings, if clients could not connect at all, or not as
    /// before.
    pub(super) fn certificate_problem(&self) -> Option<&'static str> {
        if self.demands_certificates() && self.ca.is_none() {
            return Some(
                "client certificates are required, but `cafile` with their CA is missing: put the files of a `capath` \
                 into one, and name it there",
            );
        }
        (self.uses_certificate_name && !self.demands_certificates()).then_some(
            "`use_identity_as_username` admits no client without TLS and `require_certificate true`",
        )
    }

    fn address(&self) -> Result<SocketAddr, String> {
        let port = if self.port == 0 { 1883 } else { self.port };
        if !self.has_address {
            return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        }
        if self.host.is_empty() {
            return Ok(SocketAddr::new(self.unspecified_address(), port));
        }
        if let Ok(address) = self.host.parse::<IpAddr>() {
            return Ok(SocketAddr::new(address, port));
        }
        let found = (self.host.as_str(), port).to_socket_addrs().ok();
        // The configuration needs an address, so the name is resolved now. IPv4 is preferred.
        let mut found: Vec<SocketAddr> = found.into_iter().flatten().collect();
        found.sort_by_key(SocketAddr::is_ipv6);
        found.first().copied().ok_or_else(|| {
            format!(
                "the host name `{}` cannot be resolved: write its address; the listener is left out",
                self.host
            )
        })
    }

    /// The unspecified address: `::`, which also accepts IPv4, or `0.0.0.0` on machines without
    /// IPv6.
    fn unspecified_address(&self) -> IpAddr {
        let has_ipv6 = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
        if self.is_ipv6.unwrap_or_else(has_ipv6) {
            Ipv6Addr::UNSPECIFIED.into()
        } else {
            Ipv4Addr::UNSPECIFIED.into()
        }
    }
}

/// Sets a file. Fails if it is set already: mosquitto does not start with two such lines.
fn set_once(path: &mut Option<PathBuf>, line: &Line<'_>, main: &Path) -> Result<(), String> {
    match path.replace(line.path(main)) {
        None => Ok(()),
        Some(_) => Err("set twice for this listener: remove one of the lines".to_owned()),
    }
}
