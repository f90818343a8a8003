//! Converts the listeners of an `emqx.conf`. EMQX opens one listener of each type by default.

use std::net::{Ipv4Addr, SocketAddr};

use super::super::findings::{Findings, SourceLine};
use super::super::output::{Lines, Output};
use super::settings::Settings;

/// Listener types of EMQX, the corresponding protocols, and the default ports.
const KINDS: [(&str, &str, u16); 4] = [
    ("tcp", "tcp", 1883),
    ("ssl", "tls", 8883),
    ("ws", "ws", 8083),
    ("wss", "wss", 8084),
];

/// One listener of the `emqx.conf`.
struct Source<'a> {
    settings: &'a Settings,
    path: String,
    protocol: &'static str,
    port: u16,
}

pub(super) fn import(settings: &Settings, output: &mut Output, findings: &mut Findings) {
    let mut maxima = Vec::new();
    for (kind, protocol, port) in KINDS {
        let mut names = settings.items(&format!("listeners.{kind}"));
        if !names.iter().any(|name| name == "default") {
            names.push("default".to_owned());
        }
        for name in names {
            let path = format!("listeners.{kind}.{name}");
            let source = Source {
                settings,
                path,
                protocol,
                port,
            };
            let is_off = ["enable", "enabled"]
                .iter()
                .any(|key| source.value(key) == Some("false"));
            if is_off {
                continue;
            }
            match source.lines(findings) {
                Ok(lines) => {
                    output.listeners.push(lines);
                    maxima.push(
                        source
                            .value("max_connections")
                            .and_then(|max| max.parse::<u64>().ok()),
                    );
                }
                Err(problem) => {
                    let text = format!("{problem}; the listener is left out");
                    // Default listeners may not have been used at all, so a note is enough for
                    // them.
                    match settings.line_of(&source.path) {
                        Some(line) => findings.warning(&settings.place(line), &source.path, text),
                        None => findings.note(&settings.place(0), &source.path, text),
                    }
                }
            }
        }
    }
    if let Some(line) = settings.line_of("listeners.quic") {
        findings.warning(
            &settings.place(line),
            "listeners.quic",
            "MQTT over QUIC is not supported",
        );
    }
    if let Some(sum) = maxima.into_iter().sum::<Option<u64>>().filter(|sum| *sum > 0) {
        output.number("limits", "connections_max", sum);
    }
    if output.listeners.is_empty() {
        let text =
            "no listener could be converted, and without any, Flotilla would open its default listeners";
        findings.error(&settings.place(0), "", text);
    }
    if output
        .listeners
        .iter()
        .any(|lines| lines.get("client_ca").is_some())
    {
        // In EMQX, a client certificate is required in addition to the password.
        output.section("auth").set("order", vec!["password"]);
    }
}

impl Source<'_> {
    fn value(&self, key: &str) -> Option<&str> {
        self.settings.value(&format!("{}.{key}", self.path))
    }

    fn place(&self) -> SourceLine {
        self.settings
            .place(self.settings.line_of(&self.path).unwrap_or_default())
    }

    fn lines(&self, findings: &mut Findings) -> Result<Lines, String> {
        if self.value("mountpoint").is_some_and(|mount| !mount.is_empty()) {
            return Err("`mountpoint` is not supported: use tenants (`docs/tenants.md`)".to_owned());
        }
        if self
            .value("access_rules.0")
            .is_some_and(|rule| rule != "allow all")
        {
            return Err(
                "`access_rules` is not supported: use `address=` in access rules, or a firewall".to_owned(),
            );
        }
        let own_users = format!("{}.authentication", self.path);
        if self.value("enable_authn") == Some("false") || self.settings.line_of(&own_users).is_some() {
            return Err(
                "authentication settings of single listeners are not converted: see \
                        `password_file` and `auth_order` of a listener"
                    .to_owned(),
            );
        }
        let address = self.address()?;
        let mut lines = Lines::default();
        lines.set("protocol", self.protocol);
        lines.set("bind", address.to_string());
        if self.protocol.starts_with("ws") {
            lines.set("path", self.value("websocket.mqtt_path").unwrap_or("/mqtt"));
        }
        if ["tls", "wss"].contains(&self.protocol) {
            self.encryption(&mut lines)?;
        } else if !address.ip().is_loopback() {
            lines.set("insecure", true);
            let text = "messages and passwords are sent unencrypted, as before";
            findings.note(&self.place(), &self.path, text);
        }
        if self.value("proxy_protocol") == Some("true") {
            lines.set("proxy_protocol", "required");
            let text = "only accepted from this machine: add the addresses of your proxies to \
                        `proxy_trusted` of the listener";
            findings.warning(&self.place(), "proxy_protocol", text);
        }
        lines.set("allow_anonymous", false);
        Ok(lines)
    }

    fn encryption(&self, lines: &mut Lines) -> Result<(), String> {
        let path = |key: &str| {
            self.value(&format!("ssl_options.{key}"))
                .map(|path| self.settings.path(path))
        };
        let (Some(cert), Some(key)) = (path("certfile"), path("keyfile")) else {
            return Err(
                "EMQX uses its example certificate, whose key is public: set `certfile` and `keyfile`"
                    .to_owned(),
            );
        };
        lines.path("cert", &cert);
        lines.path("key", &key);
        if self.value("ssl_options.verify") == Some("verify_peer") {
            let ca = path("cacertfile")
                .ok_or("`verify_peer` needs `cacertfile`, the CA of the client certificates")?;
            lines.path("client_ca", &ca);
            if self.value("ssl_options.fail_if_no_peer_cert") != Some("true") {
                lines.set("client_certificate", "optional");
            }
        }
        Ok(())
    }

    /// Parses `bind`: `1883`, `:1883` or `ADDRESS:1883`.
    fn address(&self) -> Result<SocketAddr, String> {
        let Some(bind) = self.value("bind") else {
            return Ok(SocketAddr::from((Ipv4Addr::UNSPECIFIED, self.port)));
        };
        let port = bind.strip_prefix(':').unwrap_or(bind).parse::<u16>();
        let address = port.map(|port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)));
        address
            .or_else(|_| bind.parse())
            .map_err(|_| format!("`bind = {bind}` is neither a port nor an address with a port"))
    }
}
