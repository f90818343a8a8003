//! Converts each `connection` section of a mosquitto.conf to an integration of the kind `mqtt`.

mod topics;

use std::net::Ipv6Addr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use config::ByteSize;
use mqtt_topic::TopicName;

use super::super::findings::{Findings, Severity, SourceLine};
use super::super::output::{INTEGRATIONS_MAX, Lines, Output};
use super::line::Line;
use super::words::{self, Counterpart};
use topics::{CleanSessions, TopicLine};

/// The default port of mosquitto, also with TLS.
const DEFAULT_PORT: u16 = 1883;
/// Folders in which distributions keep the operating system's certificate authorities.
const SYSTEM_AUTHORITIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// A `connection` section.
pub(super) struct Bridge {
    place: SourceLine,
    name: String,
    /// The first address, as `HOST:PORT`.
    address: Option<String>,
    topics: Vec<TopicLine>,
    clean: CleanSessions,
    client_id: Option<String>,
    username: Option<String>,
    password: Option<String>,
    tls: Tls,
    notifications: Notifications,
    /// Keys that depend on one line only.
    keys: Lines,
}

#[derive(Default)]
struct Tls {
    /// Whether an option names authorities. Only then does mosquitto use certificates.
    is_on: bool,
    has_psk: bool,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    alpn: Option<String>,
}

/// The options about the state topic.
#[derive(Default)]
struct Notifications {
    /// `None`: the default, which is on.
    is_on: Option<bool>,
    is_local_only: bool,
    topic: Option<String>,
}

impl Bridge {
    /// Starts a section at its `connection` line.
    pub(super) fn begin(line: &Line<'_>) -> Self {
        let mut keys = Lines::default();
        keys.set("version", "3.1.1");
        Self {
            place: line.place.clone(),
            name: line.word().to_owned(),
            address: None,
            topics: Vec::new(),
            clean: CleanSessions::default(),
            client_id: None,
            username: None,
            password: None,
            tls: Tls::default(),
            notifications: Notifications::default(),
            keys,
        }
    }

    /// Reads an option of this section. Returns what differs, or why the line is left out.
    pub(super) fn take(&mut self, line: &Line<'_>, main: &Path) -> Result<Counterpart, String> {
        // Mosquitto treats ` #` as a part of these values.
        let whole = || Some(line.value().to_owned()).filter(|value| !value.is_empty());
        match line.key {
            "address" | "addresses" => return self.take_addresses(line),
            "bridge_protocol_version" => return self.take_version(line),
            "topic" => self.topics.push(TopicLine::parse(line)?),
            "cleansession" => self.clean.remote = line.boolean()?,
            "local_cleansession" => self.clean.local = Some(line.boolean()?),
            "remote_clientid" | "clientid" => self.client_id = whole(),
            "remote_username" | "username" => self.username = whole(),
            "remote_password" | "password" => self.password = whole(),
            "notifications" => self.notifications.is_on = Some(line.boolean()?),
            "notifications_local_only" => self.notifications.is_local_only = line.boolean()?,
            "notification_topic" => {
                TopicName::parse(line.text().into()).map_err(|error| error.to_string())?;
                self.notifications.topic = Some(line.text().to_owned());
            }
            "bridge_outgoing_retain" => self.keys.set("retain", line.boolean()?),
            "keepalive_interval" => {
                // Mosquitto raises lower values, too.
                let seconds = line.number::<u16>()?.max(5);
                self.keys.set("keep_alive", format!("{seconds}s"));
            }
            "bridge_max_packet_size" => match line.number::<u64>()? {
                1..64 => return Err("the lowest limit is 64 bytes".to_owned()),
                bytes if bytes == 0 || bytes >= ByteSize::from_mib(256).get() => {}
                bytes => self
                    .keys
                    .set("packet_size_max", ByteSize::from_bytes(bytes).to_string()),
            },
            _ => return self.tls.take(line, main),
        }
        Ok(Counterpart::Same)
    }

    fn take_addresses(&mut self, line: &Line<'_>) -> Result<Counterpart, String> {
        let has_further = self.address.is_some() || line.words().count() > 1;
        if self.address.is_none() {
            self.address = Some(socket_address(line.word())?);
        }
        Ok(if has_further {
            Counterpart::Missing(
                "only the first address is converted: for failover, use a load balancer in front of \
                 the remote brokers",
            )
        } else {
            Counterpart::Same
        })
    }

    fn take_version(&mut self, line: &Line<'_>) -> Result<Counterpart, String> {
        let (version, counterpart) = match line.word() {
            "mqttv50" => ("5.0", Counterpart::Same),
            "mqttv311" => ("3.1.1", Counterpart::Same),
            "mqttv31" => (
                "3.1.1",
                Counterpart::Missing("not supported: the bridge uses MQTT 3.1.1"),
            ),
            word => return Err(format!("`{word}` is not `mqttv50`, `mqttv311` or `mqttv31`")),
        };
        self.keys.set("version", version);
        Ok(counterpart)
    }

    /// Adds the integration, or reports why there is none.
    pub(super) fn finish(self, output: &mut Output, findings: &mut Findings) {
        match self.target(output, findings) {
            Ok(mut lines) => {
                let name = self.integration_name(output, findings);
                self.set_login(&name, &mut lines, output, findings);
                self.set_state_topic(&name, &mut lines, findings);
                lines.append(self.keys);
                output.integrations.push((name, lines));
            }
            Err(reason) => {
                let text = format!("{reason}; the bridge is left out");
                findings.warning(&self.place, "connection", text);
            }
        }
    }

    /// The keys for the address, the topics and TLS.
    fn target(&self, output: &Output, findings: &mut Findings) -> Result<Lines, String> {
        if output.integrations.len() >= INTEGRATIONS_MAX {
            return Err(format!("there can be at most {INTEGRATIONS_MAX} integrations"));
        }
        let address = self.address.as_ref().ok_or("it has no usable `address`")?;
        let scheme = if self.tls.is_on { "mqtts" } else { "mqtt" };
        let tls = self.tls.lines(&self.place, findings)?;
        let mut lines = Lines::default();
        lines.set("kind", "mqtt");
        lines.set("url", format!("{scheme}://{address}"));
        lines.append(topics::convert(&self.topics, self.clean, findings).ok_or("it has no usable `topic`")?);
        lines.append(tls);
        Ok(lines)
    }

    /// A valid name that no other integration has.
    fn integration_name(&self, output: &Output, findings: &mut Findings) -> String {
        let name = output.integration_name(if self.name.is_empty() {
            "bridge"
        } else {
            &self.name
        });
        if name != self.name {
            findings.note(
                &self.place,
                "connection",
                format!("the integration is named `{name}`"),
            );
        }
        name
    }

    /// Sets client id and user name. The password gets a private file, since others may read the
    /// configuration.
    fn set_login(&self, name: &str, lines: &mut Lines, output: &mut Output, findings: &mut Findings) {
        match &self.client_id {
            Some(id) => lines.set("client_id", id.as_str()),
            None => {
                let text = "the bridge gets a new client id, since mosquitto's depends on its host name: set \
                            `client_id` to keep the session and the permissions at the remote broker";
                findings.note(&self.place, "connection", text);
            }
        }
        // Mosquitto sends no password without a user name.
        let Some(username) = &self.username else {
            return;
        };
        lines.set("username", username.as_str());
        if let Some(password) = &self.password {
            let file = output.add_file(&format!("password-{name}"), format!("{password}\n"));
            lines.path("password_file", &file);
        }
    }

    fn set_state_topic(&self, name: &str, lines: &mut Lines, findings: &mut Findings) {
        let notifications = &self.notifications;
        if notifications.is_on == Some(false) {
            return;
        }
        let state_of = |id: &str| format!("$SYS/broker/connection/{id}/state");
        let topic = notifications
            .topic
            .clone()
            .or_else(|| self.client_id.as_deref().map(state_of));
        let topic = topic.and_then(|topic| TopicName::parse(topic.into()).ok());
        match &topic {
            Some(topic) if !topic.is_reserved() => lines.set("local_state_topic", topic.as_str()),
            _ => {
                let severity = topic.as_ref().map_or(Severity::Note, |_| Severity::Warning);
                let text = format!("the bridge's state is published here to `{}`", state_of(name));
                findings.add(severity, &self.place, "connection", text);
            }
        }
        match topic {
            _ if notifications.is_local_only => {}
            Some(topic) => lines.set("state_topic", topic.as_str()),
            None => {
                let severity = notifications.is_on.map_or(Severity::Note, |_| Severity::Warning);
                let text = "the remote broker does not get the bridge's state, since that topic depends on \
                            the client id: set `state_topic`";
                findings.add(severity, &self.place, "connection", text);
            }
        }
    }
}

impl Tls {
    /// Reads an option about TLS, or judges any other option.
    fn take(&mut self, line: &Line<'_>, main: &Path) -> Result<Counterpart, String> {
        match line.key {
            "bridge_cafile" => (self.is_on, self.ca) = (true, Some(line.path(main))),
            "bridge_certfile" => self.cert = Some(line.path(main)),
            "bridge_keyfile" => self.key = Some(line.path(main)),
            "bridge_alpn" => self.alpn = Some(line.text().to_owned()).filter(|name| !name.is_empty()),
            "bridge_psk" | "bridge_identity" => self.has_psk = true,
            // An unreadable value must not lead to plain text.
            "bridge_tls_use_os_certs" => self.is_on |= line.boolean().unwrap_or(true),
            "bridge_capath" => {
                self.is_on = true;
                if !SYSTEM_AUTHORITIES.contains(&line.text().trim_end_matches('/')) {
                    return Ok(Counterpart::Missing(
                        "not converted: put these certificates into one file, and name it in `tls_ca`. \
                         Without that key, the bridge trusts the authorities of the operating system",
                    ));
                }
            }
            _ => return Ok(words::bridge_counterpart(line)),
        }
        Ok(Counterpart::Same)
    }

    fn lines(&self, place: &SourceLine, findings: &mut Findings) -> Result<Lines, &'static str> {
        let mut lines = Lines::default();
        if self.has_psk {
            return Err("pre-shared keys are not supported: use certificates");
        }
        if !self.is_on {
            if self.cert.is_some() || self.key.is_some() || self.alpn.is_some() {
                let text = "the bridge has no TLS, as in mosquitto: its client certificate and ALPN need \
                            `bridge_cafile`";
                findings.warning(place, "connection", text);
            }
            return Ok(lines);
        }
        if self.cert.is_some() != self.key.is_some() {
            return Err("a client certificate needs both `bridge_certfile` and `bridge_keyfile`");
        }
        for (key, file) in [
            ("tls_ca", &self.ca),
            ("tls_cert", &self.cert),
            ("tls_key", &self.key),
        ] {
            if let Some(file) = file {
                lines.path(key, file);
            }
        }
        if let Some(alpn) = &self.alpn {
            lines.set("alpn", alpn.as_str());
        }
        Ok(lines)
    }
}

/// Converts `HOST[:PORT]` for a URL. In mosquitto, the port follows the last colon, also in an IPv6
/// address.
fn socket_address(text: &str) -> Result<String, String> {
    let wrong = || format!("`{text}` is not a host with an optional port");
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) => (host, port.parse::<NonZeroU16>().map_err(|_| wrong())?.get()),
        None => (text, DEFAULT_PORT),
    };
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    match host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
        Ok(address) => Ok(format!("[{address}]:{port}")),
        Err(_) if !host.is_empty() && host.chars().all(is_plain) => Ok(format!("{host}:{port}")),
        Err(_) => Err(wrong()),
    }
}
