//! Opens a bridge's connection, up to CONNACK.

use std::num::NonZeroU16;

use bytes::Bytes;
use flotilla_client::net::{Accepted, Connection, HandshakeError, describe};
use mqtt_codec::{ConnAck, Connect, ProtocolVersion, Publication, ReasonCode, Will};

use super::inbound;
use super::settings::Settings;
use crate::failure::{Failure, Kind, kind_of_connect, with_causes};
use crate::target::Context;

const READ_BYTES: usize = 32 << 10;

/// Sets `is_session_unknown` if a CONNECT stays unanswered. It may have replaced an expired session
/// by an empty one, which the next CONNACK reports as present.
///
/// Sets `needs_no_fallback` once the broker has accepted the complete CONNECT. If it closes the
/// connection later, it is only restarting or busy, and a fallback would cost the session. It is
/// clear after a connect without the bridge bit.
pub(super) async fn connect(
    settings: &Settings,
    context: &Context,
    is_session_unknown: &mut bool,
    needs_no_fallback: &mut bool,
) -> Result<(Connection, Accepted), Failure> {
    let mut connect = packet(settings, context);
    let error = match attempt(settings, connect.clone(), is_session_unknown).await {
        Ok(connected) => {
            *needs_no_fallback = true;
            return Ok(connected);
        }
        Err(error) if *needs_no_fallback && error.failure.kind != Kind::Blocked => return Err(error.failure),
        Err(error) => error,
    };
    // A bridge that only sends can do without a session, which some brokers refuse.
    let is_refused = error.may_be_version || error.failure.kind == Kind::Blocked;
    if is_refused && !connect.clean_start && settings.entry.subscribe.is_empty() {
        connect.clean_start = true;
        connect.properties.session_expiry_interval = None;
        return attempt(settings, connect, is_session_unknown)
            .await
            .map_err(|_| error.failure);
    }
    if !connect.is_bridge || !error.may_be_version {
        return Err(error.failure);
    }
    connect.is_bridge = false;
    let second = attempt(settings, connect, is_session_unknown).await;
    *needs_no_fallback &= second.is_err();
    second.map_err(|error| error.failure)
}

/// The failure of one attempt to connect.
struct ConnectError {
    failure: Failure,
    /// Brokers that do not know the bridge bit refuse the version, or close the connection.
    may_be_version: bool,
}

impl ConnectError {
    fn new(kind: Kind, text: String) -> Self {
        Self {
            failure: Failure::new(kind, text),
            may_be_version: false,
        }
    }
}

fn packet(settings: &Settings, context: &Context) -> Connect {
    let entry = &settings.entry;
    let id = entry
        .client_id
        .clone()
        .unwrap_or_else(|| context.default_name(&settings.name));
    let is_try = context.stream.is_none();
    let receives = !is_try && !entry.subscribe.is_empty();
    // A lost session shows that the retained messages may be lost too.
    let has_session = !entry.clean_session && (receives || !is_try && entry.passes_retain());
    let will = match &settings.state_topic {
        Some(topic) if !is_try => Some(Will {
            publication: Publication::new(topic.clone(), Bytes::from_static(b"0")),
            qos: settings.qos,
            retain: entry.passes_retain(),
            delay_interval: 0,
        }),
        _ => None,
    };
    let mut connect = Connect {
        is_bridge: receives && settings.version != ProtocolVersion::V5,
        clean_start: !has_session,
        keep_alive: entry.keep_alive.get().as_secs() as u16,
        username: settings.username.as_deref().map(Into::into),
        password: settings.password.clone(),
        will,
        ..Connect::new(
            settings.version,
            if is_try { format!("{id}-try") } else { id }.into(),
        )
    };
    if has_session && settings.version == ProtocolVersion::V5 {
        connect.properties.session_expiry_interval = Some(entry.session_expiry.get().as_secs() as u32);
    }
    if (has_session || receives) && settings.version == ProtocolVersion::V5 {
        connect.properties.receive_maximum = NonZeroU16::new(inbound::MESSAGES_MAX as u16);
    }
    connect
}

async fn attempt(
    settings: &Settings,
    connect: Connect,
    is_session_unknown: &mut bool,
) -> Result<(Connection, Accepted), ConnectError> {
    let remote = &settings.remote;
    let mut is_open = false;
    let exchange = async {
        let mut connection = match &settings.dial {
            Some(dial) => Connection::in_memory(dial(), settings.version, READ_BYTES),
            None => Connection::open(remote, settings.version, READ_BYTES)
                .await
                .map_err(|error| {
                    ConnectError::new(kind_of_connect(error.as_ref()), with_causes(error.as_ref()))
                })?,
        };
        is_open = true;
        match connection.handshake(connect).await {
            Ok(accepted) => Ok((connection, accepted)),
            Err(HandshakeError::Refused(ack)) => Err(refusal_of(&ack)),
            Err(HandshakeError::Unexpected(_)) => {
                let text = format!("{remote} does not answer with CONNACK");
                Err(ConnectError::new(Kind::Blocked, text))
            }
            // TLS 1.3 refuses a client certificate only now.
            Err(HandshakeError::Broken(error)) => {
                let text = format!("no CONNACK from {remote}: {error:#}");
                Err(ConnectError {
                    failure: Failure::new(kind_of_connect(error.as_ref()), text),
                    may_be_version: true,
                })
            }
        }
    };
    if let Ok(result) = cluster::timeout_despite_stall(settings.timeout, exchange).await {
        return result;
    }
    *is_session_unknown |= is_open;
    let missing = if is_open { "CONNACK from" } else { "connection to" };
    let text = format!("no {missing} {remote} within {:?}", settings.timeout);
    Err(ConnectError::new(Kind::Unavailable, text))
}

fn refusal_of(ack: &ConnAck) -> ConnectError {
    use ReasonCode::*;
    let (kind, step) = match ack.reason_code {
        UnspecifiedError | ServerUnavailable | ServerBusy | ServerShuttingDown => (Kind::Unavailable, ""),
        QuotaExceeded | ConnectionRateExceeded | UseAnotherServer => (Kind::Unavailable, ""),
        UnsupportedProtocolVersion => (Kind::Blocked, "Check `version`"),
        RetainNotSupported => (Kind::Blocked, "Set `retain = false`, or remove `state_topic`"),
        QoSNotSupported => (Kind::Blocked, "Set `qos = 0`, or remove `state_topic`"),
        BadUserNameOrPassword | NotAuthorized => {
            (Kind::Blocked, "Check `username`, its password and `client_id`")
        }
        _ => (Kind::Blocked, ""),
    };
    let reason = describe(ack.reason_code, ack.properties.reason_string.as_deref(), step);
    ConnectError {
        failure: Failure::new(
            kind,
            format!("the remote broker refused the connection: {reason}"),
        ),
        may_be_version: ack.reason_code == UnsupportedProtocolVersion,
    }
}
