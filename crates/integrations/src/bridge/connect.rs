//! Opens a bridge's connection, up to CONNACK.

use std::num::NonZeroU16;

use bytes::Bytes;
use flotilla_client::net::{Connection, describe};
use mqtt_codec::{ConnAck, Connect, Packet, ProtocolVersion, Publication, ReasonCode, Will};
use tokio::time::timeout;

use super::inbound;
use super::settings::Settings;
use crate::failure::{Failure, Kind, kind_of_connect};
use crate::message::short_hash;
use crate::target::Context;

const READ_BYTES: usize = 32 << 10;

/// Sets `is_session_unknown` if a CONNECT stays unanswered. It may have replaced an expired session
/// by an empty one, which the next CONNACK reports as present.
pub(super) async fn connect(
    settings: &Settings,
    context: &Context,
    is_session_unknown: &mut bool,
) -> Result<(Connection, Box<ConnAck>), Failure> {
    let connect = packet(settings, context);
    let is_bridge = connect.is_bridge;
    let answer = match handshake(settings, connect.clone(), is_session_unknown).await? {
        // Brokers that do not know the bridge bit refuse the version, or close the connection.
        Err(refusal) if is_bridge && refusal.may_be_version && !settings.topics.may_loop => {
            handshake(
                settings,
                Connect {
                    is_bridge: false,
                    ..connect
                },
                is_session_unknown,
            )
            .await?
        }
        Err(refusal) if is_bridge && refusal.may_be_version => {
            let advice = "without the bridge bit, messages would loop: \
                          use `version = \"5.0\"`, or separate `from` and `subscribe`";
            return Err(Failure::new(
                refusal.failure.kind,
                format!("{}; {advice}", refusal.failure.text),
            ));
        }
        answer => answer,
    };
    answer.map_err(|refusal| refusal.failure)
}

/// The end of a connection after CONNECT was sent.
struct Refusal {
    failure: Failure,
    may_be_version: bool,
}

fn packet(settings: &Settings, context: &Context) -> Connect {
    let entry = &settings.entry;
    let cluster = short_hash(context.operator.cluster().cluster_id().as_bytes()) as u32;
    let id = entry
        .client_id
        .clone()
        .unwrap_or_else(|| format!("flotilla-{cluster:08x}-{}", settings.name));
    let is_trial = context.stream.is_none();
    let receives = !is_trial && !entry.subscribe.is_empty();
    let will = settings
        .state_topic
        .clone()
        .filter(|_| !is_trial)
        .map(|topic| Will {
            publication: Publication::new(topic, Bytes::from_static(b"0")),
            qos: settings.qos,
            retain: entry.retain,
            delay_interval: 0,
        });
    let mut connect = Connect {
        is_bridge: receives && settings.version != ProtocolVersion::V5,
        clean_start: !receives,
        keep_alive: entry.keep_alive.get().as_secs() as u16,
        username: settings.username.as_deref().map(Into::into),
        password: settings.password.clone(),
        will,
        ..Connect::new(
            settings.version,
            if is_trial { format!("{id}-try") } else { id }.into(),
        )
    };
    if receives && settings.version == ProtocolVersion::V5 {
        connect.properties.session_expiry_interval = Some(entry.session_expiry.get().as_secs() as u32);
        connect.properties.receive_maximum = NonZeroU16::new(inbound::MESSAGES_MAX as u16);
    }
    connect
}

async fn handshake(
    settings: &Settings,
    connect: Connect,
    is_session_unknown: &mut bool,
) -> Result<Result<(Connection, Box<ConnAck>), Refusal>, Failure> {
    let (remote, limit) = (&settings.remote, settings.timeout);
    let mut is_open = false;
    let exchange = async {
        let opened = Connection::open(remote, settings.version, READ_BYTES).await;
        let mut connection =
            opened.map_err(|error| Failure::new(kind_of_connect(error.as_ref()), format!("{error:#}")))?;
        is_open = true;
        let answer = async {
            connection.send(&Packet::Connect(Box::new(connect))).await?;
            connection.receive().await
        };
        Ok(match answer.await {
            Ok(Packet::ConnAck(ack)) if !ack.reason_code.is_error() => Ok((connection, ack)),
            Ok(Packet::ConnAck(ack)) => Err(refusal_of(&ack)),
            Ok(_) => {
                return Err(Failure::new(
                    Kind::Blocked,
                    format!("{remote} does not answer with CONNACK"),
                ));
            }
            // TLS 1.3 refuses a client certificate only now.
            Err(error) => Err(Refusal {
                failure: Failure::new(
                    kind_of_connect(error.as_ref()),
                    format!("no CONNACK from {remote}: {error:#}"),
                ),
                may_be_version: true,
            }),
        })
    };
    let silence = |_| {
        Err(Failure::new(
            Kind::Retry,
            format!("no CONNACK from {remote} within {limit:?}"),
        ))
    };
    let answer = timeout(limit, exchange).await;
    *is_session_unknown |= is_open && answer.is_err();
    answer.unwrap_or_else(silence)
}

fn refusal_of(ack: &ConnAck) -> Refusal {
    use ReasonCode::*;
    let (kind, step) = match ack.reason_code {
        UnspecifiedError | ServerUnavailable | ServerBusy | ServerShuttingDown => (Kind::Retry, ""),
        QuotaExceeded | ConnectionRateExceeded | UseAnotherServer => (Kind::Retry, ""),
        UnsupportedProtocolVersion => (Kind::Blocked, "Check `version`"),
        RetainNotSupported => (Kind::Blocked, "Set `retain = false`, or remove `state_topic`"),
        QoSNotSupported => (Kind::Blocked, "Set `qos = 0`, or remove `state_topic`"),
        BadUserNameOrPassword | NotAuthorized => {
            (Kind::Blocked, "Check `username`, its password and `client_id`")
        }
        _ => (Kind::Blocked, ""),
    };
    let reason = describe(ack.reason_code, ack.properties.reason_string.as_deref(), step);
    Refusal {
        failure: Failure::new(
            kind,
            format!("the remote broker refused the connection: {reason}"),
        ),
        may_be_version: ack.reason_code == UnsupportedProtocolVersion,
    }
}
