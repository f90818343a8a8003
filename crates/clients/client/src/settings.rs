//! Turns the flags that `pub` and `sub` share into targets and a CONNECT packet.

use std::ffi::OsString;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use mqtt_codec::{Connect, Packet, ProtocolVersion, Will, encoded_len};

use crate::address::{Address, Defaults};
use crate::arguments::{CommonArguments, SessionArguments};
use crate::console::Console;
use crate::net::{Target, TlsOptions};
use crate::properties::Properties;

const PASSWORD_VARIABLE: &str = "FLOTILLA_MQTT_PASSWORD";
/// Expiry of a session that exists only for failover, in seconds.
const FAILOVER_EXPIRY: u32 = 120;

pub(crate) struct Settings {
    pub(crate) targets: Vec<Target>,
    pub(crate) connect: Connect,
    /// Whether MQTT 3.1.1 may replace 5.0.
    pub(crate) may_downgrade: bool,
    pub(crate) properties: Properties,
    /// The topic in `-L`.
    pub(crate) url_topic: Option<String>,
    pub(crate) timeout: Duration,
    pub(crate) reconnect_for: Option<Duration>,
    /// Time limit of the whole command.
    pub(crate) run_for: Option<Duration>,
    pub(crate) console: Console,
}

impl Settings {
    /// `packets` names the command's own packets for `-D`; `has_topic` tells whether `-t` is given.
    pub(crate) fn new(arguments: &CommonArguments, packets: &[&str], has_topic: bool) -> Result<Self> {
        let CommonArguments {
            connection, session, ..
        } = arguments;
        let mut packets = [&["connect"], packets, &["disconnect"]].concat();
        packets.extend(session.will_topic.as_ref().map(|_| "will"));
        let properties = Properties::parse(&arguments.property, &packets)?;
        let mut addresses = addresses(arguments)?;
        // Next to -t, the path of a WebSocket URL is the path of the listener.
        let path_is_topic = connection.url.is_some() && !(addresses[0].websocket && has_topic);
        let url_topic = addresses[0]
            .path
            .take_if(|_| path_is_topic)
            .filter(|topic| !topic.is_empty());
        let version = connection.protocol_version.unwrap_or(ProtocolVersion::V5);
        let mut connect = connect_packet(session, version, &properties);
        connect.keep_alive = connection.keepalive;
        add_login(&mut connect, session, &addresses)?;
        encoded_len(&Packet::Connect(Box::new(connect.clone())), version)
            .context("check the client id, user name, password and will")?;
        let mut settings = Self {
            targets: targets(&addresses, arguments)?,
            connect,
            may_downgrade: connection.protocol_version.is_none(),
            properties,
            url_topic,
            timeout: connection.timeout,
            reconnect_for: connection.reconnect_for,
            run_for: None,
            console: Console {
                quiet: arguments.quiet,
                debug: arguments.debug,
            },
        };
        if !arguments.property.is_empty() {
            settings.require_v5("-D")?;
        }
        if session.session_expiry_interval.is_some() {
            settings.require_v5("-x")?;
        }
        if settings.connect.password.is_some() && settings.connect.username.is_none() {
            settings.require_v5("a password without -u")?;
        }
        Ok(settings)
    }

    pub(crate) fn require_v5(&mut self, feature: &str) -> Result<()> {
        ensure!(
            self.connect.version == ProtocolVersion::V5,
            "{feature} needs MQTT 5.0: use -V 5"
        );
        self.may_downgrade = false;
        Ok(())
    }

    /// Asks for a session that ends with the command, if there are several addresses.
    pub(crate) fn keep_session_for_failover(&mut self) {
        let expiry = &mut self.connect.properties.session_expiry_interval;
        if self.targets.len() > 1 && expiry.is_none() {
            *expiry = Some(FAILOVER_EXPIRY);
            self.properties
                .disconnect
                .session_expiry_interval
                .get_or_insert(0);
        }
    }
}

/// The address of `-L`, then those of `-h`. There is at least one.
fn addresses(arguments: &CommonArguments) -> Result<Vec<Address>> {
    let connection = &arguments.connection;
    let defaults = Defaults {
        port: connection.port,
        tls: arguments.tls != TlsOptions::default(),
        websocket: connection.ws,
    };
    let mut texts: Vec<&str> = connection.url.as_deref().into_iter().collect();
    texts.extend(connection.host.iter().map(|host| host.trim()));
    if texts.is_empty() {
        texts.push("localhost");
    }
    let parse = |text| Address::parse(text, defaults).context("wrong address in -h or -L");
    let addresses = texts.into_iter().map(parse).collect::<Result<Vec<_>>>()?;
    ensure!(
        addresses.iter().all(|address| address.tls == addresses[0].tls),
        "only some addresses use TLS, so a failover could expose the password: use TLS for all or none"
    );
    Ok(addresses)
}

fn targets(addresses: &[Address], arguments: &CommonArguments) -> Result<Vec<Target>> {
    let tls = addresses[0].tls.then(|| arguments.tls.config()).transpose()?;
    let target = |address: &Address| {
        let path = address.path.as_deref();
        ensure!(
            address.websocket || path.is_none_or(str::is_empty),
            "-h {}: only WebSocket addresses have a path: name the topic with -t",
            address.socket
        );
        Ok(Target {
            address: address.socket.as_str().into(),
            bind: arguments.connection.bind,
            tls: tls.clone(),
            websocket_path: address
                .websocket
                .then(|| format!("/{}", path.unwrap_or("mqtt")).into()),
        })
    };
    addresses.iter().map(target).collect()
}

fn connect_packet(session: &SessionArguments, version: ProtocolVersion, properties: &Properties) -> Connect {
    // An id with the default prefix is within the 23 characters of MQTT 3.1.
    let random_id = || format!("{}{}", session.id_prefix, hex::encode(rand::random::<[u8; 6]>()));
    let mut connect = Connect::new(version, session.id.clone().unwrap_or_else(random_id).into());
    connect.clean_start = !session.disable_clean_session;
    connect.properties = properties.connect.clone();
    connect.properties.session_expiry_interval = session
        .session_expiry_interval
        .or(properties.connect.session_expiry_interval)
        .or(session.disable_clean_session.then_some(u32::MAX));
    let payload = session
        .will_payload
        .clone()
        .unwrap_or_default()
        .into_encoded_bytes();
    connect.will = session.will_topic.clone().map(|topic| Will {
        publication: properties.will.message(topic, payload.into()),
        qos: session.will_qos,
        retain: session.will_retain,
        delay_interval: properties.will_delay,
    });
    connect
}

/// Flags take precedence over a URL, and a URL over the environment.
fn add_login(connect: &mut Connect, session: &SessionArguments, addresses: &[Address]) -> Result<()> {
    let in_url = addresses.iter().find_map(|address| address.username.clone());
    connect.username = session.username.clone().or(in_url).map(Into::into);
    let mut password = session.password.clone().map(OsString::into_encoded_bytes);
    if let Some(path) = &session.password_file {
        let text = text_file::read(path).map_err(|error| anyhow::anyhow!("--password-file {error}"))?;
        let line = text.lines().next().unwrap_or_default();
        ensure!(
            !line.is_empty(),
            "{}, line 1: expected the password, found nothing",
            path.display()
        );
        password = Some(line.into());
    }
    let in_environment = connect.username.as_ref().and(std::env::var_os(PASSWORD_VARIABLE));
    connect.password = password
        .or_else(|| addresses.iter().find_map(|address| address.password.clone()))
        .or(in_environment.map(OsString::into_encoded_bytes))
        .map(Bytes::from);
    Ok(())
}
