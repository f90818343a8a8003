//! Converts the addresses and transports of listeners. A listener with a restriction that cannot be
//! converted is left out, so it admits nobody.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::super::authorities::AuthoritiesFile;
use super::super::findings::{FOREIGN_PAGES, Findings, Severity, SourceLine};
use super::super::output::Lines;
use super::installation::Installation;
use super::settings::{LIST, Setting};

/// Listener types of EMQX, the corresponding protocols, and the default ports.
const KINDS: [(&str, &str, u16); 4] = [
    ("tcp", "tcp", 1883),
    ("ssl", "tls", 8883),
    ("ws", "ws", 8083),
    ("wss", "wss", 8084),
];
/// The most intermediate certificates that a client may send here.
const CHAIN_DEPTH_MAX: u32 = 6;

/// One listener, with its keys in the new configuration.
pub(super) struct Listener<'a> {
    node: &'a Installation,
    pub(super) path: String,
    pub(super) lines: Lines,
}

/// The setting that prevents a conversion, and the reason.
pub(super) type Obstacle<'a> = (Option<&'a Setting>, &'static str);

/// Converts the enabled listeners. EMQX 5 opens one of each type by default.
pub(super) fn convert<'a>(node: &'a Installation, findings: &mut Findings) -> Vec<Listener<'a>> {
    let settings = &node.settings;
    let mut listeners = Vec::new();
    for (kind, protocol, port) in KINDS {
        let mut paths = settings.items(&format!("listeners.{kind}"));
        let default = format!("listeners.{kind}.default");
        if !node.is_version_4 && !paths.contains(&default) {
            paths.push(default);
        }
        for path in paths {
            let is_deleted = settings
                .first(&path)
                .is_some_and(|first| first.value == "marked_for_deletion");
            if is_deleted || !settings.is_enabled(&path, findings) {
                settings.dismiss(&path);
                continue;
            }
            let lines = Lines::default();
            let mut listener = Listener { node, path, lines };
            match listener.transport(protocol, port, findings) {
                Ok(()) => listeners.push(listener),
                Err(obstacle) => listener.leave_out(obstacle, findings),
            }
        }
    }
    for path in settings.items("listeners.quic") {
        if let Some(first) = settings
            .first(&path)
            .filter(|_| settings.is_enabled(&path, findings))
        {
            findings.warning(&first.place, &path, "MQTT over QUIC is not supported");
        }
        settings.dismiss(&path);
    }
    listeners
}

impl<'a> Listener<'a> {
    pub(super) fn get(&self, key: &str) -> Option<&'a Setting> {
        self.node.settings.get(&format!("{}.{key}", self.path))
    }

    /// The path of the listener's zone.
    pub(super) fn zone(&self) -> String {
        format!("zones.{}", self.get("zone").map_or("default", |zone| &zone.value))
    }

    /// A key below `mqtt`, which the listener's zone may override.
    pub(super) fn mqtt(&self, key: &str) -> Option<&'a Setting> {
        let paths = [
            format!("{}.", self.path),
            format!("{}.", self.zone()),
            String::new(),
        ];
        // All are read, so that the overridden ones are accounted for.
        let found = paths.map(|path| self.node.settings.get(&format!("{path}mqtt.{key}")));
        found.into_iter().flatten().next()
    }

    pub(super) fn place(&self) -> &'a SourceLine {
        let first = self.node.settings.first(&self.path);
        first.map_or(&self.node.main, |first| &first.place)
    }

    pub(super) fn leave_out(&self, (setting, reason): Obstacle<'_>, findings: &mut Findings) {
        let text = format!("{reason}; the listener is left out");
        match (setting, self.node.settings.first(&self.path)) {
            (Some(setting), _) => findings.warning(&setting.place, &setting.key, text),
            (None, Some(first)) => findings.warning(&first.place, &self.path, text),
            // A default listener may not have been used at all.
            (None, None) => findings.note(&self.node.main, &self.path, text),
        }
        self.node.settings.dismiss(&self.path);
    }

    /// A switch, if it is on.
    fn switched_on(&self, key: &str, findings: &mut Findings) -> Option<&'a Setting> {
        self.get(key).filter(|switch| switch.flag(findings))
    }

    /// The values of a list, or of a text with commas.
    fn list(&self, key: &str) -> Vec<&'a str> {
        let settings = &self.node.settings;
        let path = format!("{}.{key}", self.path);
        let items = settings.items(&path).into_iter().chain([path]);
        let values = items.filter_map(|item| settings.value(&item));
        let values = values.flat_map(|value| value.split(',')).map(str::trim);
        values.filter(|value| !["", LIST].contains(value)).collect()
    }

    fn transport(&mut self, protocol: &str, port: u16, findings: &mut Findings) -> Result<(), Obstacle<'a>> {
        self.check_restrictions()?;
        let (host, port) = match self.get("bind") {
            Some(bind) => {
                address(&bind.value).ok_or((Some(bind), "write a port, or an IP address with a port"))?
            }
            None => (None, port),
        };
        let address = SocketAddr::new(host.map_or_else(|| self.default_host(findings), Ok)?, port);
        self.lines.set("protocol", protocol);
        self.lines.set("bind", address.to_string());
        if ["tls", "wss"].contains(&protocol) {
            self.encryption(findings)?;
        } else if !address.ip().is_loopback() {
            self.lines.set("insecure", true);
            let text = "messages and passwords are sent unencrypted, as before";
            findings.note(self.place(), &self.path, text);
        }
        if protocol.starts_with("ws") {
            self.websocket(findings)?;
        }
        if let Some(proxy) = self.switched_on("proxy_protocol", findings) {
            self.lines.set("proxy_protocol", "required");
            let text = "only accepted from this machine: add the addresses of your proxies to \
                        `proxy_trusted` of the listener";
            findings.warning(&proxy.place, &proxy.key, text);
        }
        Ok(())
    }

    /// The address of a listener whose `bind` names none.
    fn default_host(&self, findings: &mut Findings) -> Result<IpAddr, Obstacle<'a>> {
        let key = "node.default_listener_address";
        let setting = self.node.settings.get(key);
        match setting.map(|setting| setting.value.as_str()) {
            None if self.node.is_hardened => {
                let text = "not set, so listeners without an address serve only this machine. The image of EMQX \
                            sets it as it starts: for that, add `EMQX_NODE__DEFAULT_LISTENER_ADDRESS=all`";
                findings.warning(&self.node.main, key, text);
                Ok(Ipv4Addr::LOCALHOST.into())
            }
            None | Some("all") => Ok(Ipv4Addr::UNSPECIFIED.into()),
            Some("loopback") => Ok(Ipv4Addr::LOCALHOST.into()),
            Some(host) => host
                .parse()
                .ok()
                .ok_or((setting, "write an IP address instead of a name")),
        }
    }

    fn check_restrictions(&self) -> Result<(), Obstacle<'a>> {
        let settings = &self.node.settings;
        let mut mounts = [self.get("mountpoint"), self.mqtt("mountpoint")]
            .into_iter()
            .flatten();
        if let Some(mount) = mounts.find(|mount| !mount.value.is_empty()) {
            return Err((
                Some(mount),
                "not supported: use tenants (`docs/guides/tenants.md`)",
            ));
        }
        let rules = format!("{}.access_rules", self.path);
        if self.list("access_rules").iter().any(|rule| *rule != "allow all") {
            let reason = "not supported: use `address=` in access rules, or a firewall";
            return Err((settings.first(&rules), reason));
        }
        let own = settings.items(&format!("{}.authentication", self.path));
        let reason = "not converted: see `password_file` and `auth_order` of a listener";
        own.first()
            .map_or(Ok(()), |own| Err((settings.first(own), reason)))
    }

    fn encryption(&mut self, findings: &mut Findings) -> Result<(), Obstacle<'a>> {
        let versions = self.list("ssl_options.versions");
        if !versions.is_empty() && !versions.contains(&"tlsv1.2") {
            return Err((self.get("ssl_options.versions"), "TLS 1.2 cannot be turned off"));
        }
        let (Some(cert), Some(key)) = (self.get("ssl_options.certfile"), self.get("ssl_options.keyfile"))
        else {
            let reason =
                "EMQX uses its example certificate, whose key is public: set `certfile` and `keyfile`";
            return Err((None, reason));
        };
        let verifies_clients = self.verifies_clients(findings)?;
        let mut locate = |file: &Setting| {
            let path = self.node.folders.resolve(&file.value);
            if !path.exists() {
                let text = "file not found: create it, or name another one in the new configuration";
                findings.warning(&file.place, &file.key, text);
            }
            path
        };
        let (cert, key) = (locate(cert), locate(key));
        let ca = self.get("ssl_options.cacertfile");
        let ca = ca.map(|ca| (ca, locate(ca)));
        self.lines.path("cert", &cert);
        self.lines.path("key", &key);
        if let Some((Setting { place, key, .. }, path)) = &ca {
            let file = AuthoritiesFile { path, place, key };
            file.complete_chain(&mut self.lines);
            if verifies_clients {
                let partial_chain = self.get("ssl_options.partial_chain");
                let is_partial = partial_chain.is_some_and(|setting| setting.value != "false");
                file.verify_clients(is_partial, &mut self.lines, findings);
            }
        }
        Ok(())
    }

    /// Whether client certificates are verified.
    fn verifies_clients(&mut self, findings: &mut Findings) -> Result<bool, Obstacle<'a>> {
        let ca = self.get("ssl_options.cacertfile");
        let is_required = self
            .switched_on("ssl_options.fail_if_no_peer_cert", findings)
            .is_some();
        let crl = self.switched_on("ssl_options.enable_crl_check", findings);
        let depth = self.get("ssl_options.depth");
        let usage = self.get("ssl_options.verify_peer_ext_key_usage");
        let verify = self.get("ssl_options.verify");
        match verify.map(|verify| verify.value.as_str()) {
            None | Some("verify_none") => return Ok(false),
            Some("verify_peer") => {}
            Some(_) => return Err((verify, "write `verify_peer` or `verify_none`")),
        }
        if crl.is_some() {
            let reason = "revocation lists are not downloaded: save them in a file, and name it in \
                          `client_crl` of a listener (`docs/guides/tls.md`)";
            return Err((crl, reason));
        }
        if depth.is_some_and(|depth| {
            !depth
                .value
                .parse()
                .is_ok_and(|depth: u32| depth >= CHAIN_DEPTH_MAX)
        }) {
            return Err((depth, "the length of certificate chains cannot be limited"));
        }
        if usage.is_some_and(|usage| !usage.value.is_empty()) {
            return Err((usage, "extended key usages cannot be required"));
        }
        if !is_required {
            self.lines.set("client_certificate", "optional");
        }
        let reason = "`verify_peer` needs `cacertfile`, the CA of the client certificates";
        ca.map(|_| true).ok_or((verify, reason))
    }

    fn websocket(&mut self, findings: &mut Findings) -> Result<(), Obstacle<'a>> {
        let path = self
            .get("websocket.mqtt_path")
            .map_or("/mqtt", |path| &path.value);
        self.lines.set("path", path);
        let origins = self.list("websocket.check_origins");
        let absence = self.get("websocket.allow_origin_absence");
        for header in ["websocket.proxy_address_header", "websocket.proxy_port_header"] {
            if let Some(header) = self.get(header) {
                let text = "not converted: see `proxy_trusted` of the listener";
                findings.note(&header.place, &header.key, text);
            }
        }
        let Some(check) = self.switched_on("websocket.check_origin_enable", findings) else {
            // A default listener may not have been used at all.
            let is_configured = self.node.settings.first(&self.path).is_some();
            let severity = if is_configured {
                Severity::Warning
            } else {
                Severity::Note
            };
            findings.add(severity, self.place(), &self.path, FOREIGN_PAGES);
            return Ok(());
        };
        if absence.is_some_and(|absence| !absence.flag(findings)) {
            return Err((absence, "clients without an origin cannot be refused"));
        }
        self.lines.set("allowed_origins", origins);
        findings.warning(
            &check.place,
            &check.key,
            "pages from the broker's own host can connect as well",
        );
        Ok(())
    }
}

/// Parses `1883`, `:1883` or `ADDRESS:1883`. An IPv6 address may lack its brackets.
fn address(bind: &str) -> Option<(Option<IpAddr>, u16)> {
    let (host, port) = bind.rsplit_once(':').unwrap_or(("", bind));
    let host = match host.trim_matches(['[', ']']) {
        "" => None,
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        host => Some(host.parse().ok()?),
    };
    Some((host, port.parse().ok()?))
}
