//! The settings of a bridge.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::{BridgeVersion, Integration};
use flotilla_client::net::{Address, Defaults, Target};
use mqtt_codec::{ProtocolVersion, QoS};
use mqtt_topic::TopicName;

use super::Dial;
use super::topics::Topics;
use crate::definition::{Mistake, mistake, or_default};
use crate::message::Message;
use crate::secrets;
use crate::target::BATCH_MESSAGES;
use crate::template::{Body, body_of};

/// The default window without a Receive Maximum. It is that of Mosquitto.
const IN_FLIGHT_BEFORE_V5: usize = 20;

pub(super) struct Settings {
    pub(super) name: String,
    pub(super) remote: Target,
    pub(super) dial: Option<Dial>,
    pub(super) username: Option<String>,
    pub(super) password: Option<Bytes>,
    pub(super) version: ProtocolVersion,
    pub(super) qos: QoS,
    pub(super) topics: Topics,
    pub(super) body: Option<Body>,
    pub(super) state_topic: Option<TopicName>,
    pub(super) local_state_topic: String,
    pub(super) batch_max: usize,
    pub(super) in_flight_max: usize,
    pub(super) timeout: Duration,
    /// The keys that need no conversion.
    pub(super) entry: Integration,
}

impl Settings {
    /// Whether a message sets the value of its remote topic. It is then sent despite its age.
    pub(super) fn is_state(&self, message: &Message) -> bool {
        // Another local topic may have written the remote one since a dead letter has failed.
        let is_doubtful = message.is_requeued() && !self.topics.are_distinct();
        message.publication.retain && self.entry.passes_retain() && message.may_retain() && !is_doubtful
    }

    /// Whether a message is beyond `age_max`. `connected_at_ms` is the start of the connection.
    pub(super) fn is_too_old(&self, message: &Message, connected_at_ms: Option<u64>, now_ms: u64) -> bool {
        let stored_at_ms = message.record.stored_at_ms;
        match self.entry.age_max.map(|age| age.get().as_millis() as u64) {
            Some(0) => connected_at_ms.is_none_or(|at| stored_at_ms < at),
            Some(age_ms) => now_ms.saturating_sub(stored_at_ms) > age_ms,
            None => false,
        }
    }

    pub(super) fn of(name: &str, entry: &Integration) -> Result<Self, Mistake> {
        if entry.url.is_empty() {
            return mistake("url", "is missing: add `url = \"mqtts://HOST\"`");
        }
        let address =
            Address::parse(&entry.url, Defaults::default()).map_err(|error| ("url", error.to_string()))?;
        let (version, in_flight) = match entry.version {
            BridgeVersion::V5 => (ProtocolVersion::V5, BATCH_MESSAGES),
            BridgeVersion::V3_1_1 => (ProtocolVersion::V3_1_1, IN_FLIGHT_BEFORE_V5),
        };
        let state_topic = entry
            .state_topic
            .as_deref()
            .map(|topic| TopicName::parse(topic.into()));
        let password = secrets::password(entry)?
            .map(Bytes::from)
            .or(address.password.clone().map(Bytes::from));
        let username = entry.username.clone().or(address.username.clone());
        if username.is_none() && password.is_some() && version != ProtocolVersion::V5 {
            return mistake("username", "is missing: a password needs it in MQTT 3.1.1");
        }
        Ok(Self {
            name: name.to_owned(),
            remote: remote_of(address, entry)?,
            dial: None,
            username,
            password,
            version,
            qos: if entry.qos == 0 {
                QoS::AtMostOnce
            } else {
                QoS::AtLeastOnce
            },
            topics: Topics::of(entry)?,
            body: body_of(entry)?,
            state_topic: state_topic
                .transpose()
                .map_err(|error| ("state_topic", error.to_string()))?,
            local_state_topic: local_state_topic_of(name, entry)?,
            batch_max: or_default(entry.batch_max, BATCH_MESSAGES),
            in_flight_max: or_default(entry.in_flight_max, in_flight),
            timeout: entry.timeout.get(),
            entry: entry.clone(),
        })
    }
}

fn local_state_topic_of(name: &str, entry: &Integration) -> Result<String, Mistake> {
    let default = format!("$SYS/broker/connection/{name}/state");
    let topic = entry.local_state_topic.clone().unwrap_or(default);
    if TopicName::parse(topic.as_str().into()).is_ok_and(|topic| !topic.is_reserved()) {
        return Ok(topic);
    }
    let text = "must be a topic without wildcards, and outside of `$SYS`";
    mistake("local_state_topic", text)
}

fn remote_of(address: Address, entry: &Integration) -> Result<Target, Mistake> {
    let tls = if address.tls {
        Some(Arc::new(secrets::tls_config(&secrets::tls_options(entry))?))
    } else {
        secrets::refuse_tls_keys(entry, "write `mqtts://` or `wss://` in `url`")?;
        None
    };
    if entry
        .alpn
        .as_ref()
        .is_some_and(|name| !(1..=255).contains(&name.len()))
    {
        return mistake("alpn", "must have 1 to 255 bytes");
    }
    let websocket_path = match (address.websocket, address.path.as_deref()) {
        (true, path) => Some(format!("/{}", path.unwrap_or("mqtt")).into()),
        (false, None | Some("")) => None,
        (false, Some(_)) => {
            return mistake(
                "url",
                "only `ws://` and `wss://` have a path: use `prefixes` for topics",
            );
        }
    };
    Ok(Target {
        address: address.socket.into(),
        bind: None,
        tls,
        websocket_path,
    })
}
