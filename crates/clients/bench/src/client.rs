//! A client of the load generator: a connection with its handshake, subscriptions and limits.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use bytestring::ByteString;
use flotilla_client::net::{Accepted, Connection, HandshakeError, Target, puback, subscribe};
use mqtt_codec::{
    Connect, ConnectProperties, Disconnect, Packet, PacketId, ProtocolVersion, Publication, QoS,
    SubscriptionOptions,
};

use crate::smoke::Refused;

/// Time limit for CONNECT and SUBSCRIBE.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Identity and session settings of a client.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub(crate) client_id: String,
    pub(crate) version: ProtocolVersion,
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
    pub(crate) keep_alive: u16,
    /// Whether the session outlives the connection.
    pub(crate) persistent: bool,
    /// Size of one read in bytes.
    pub(crate) read_size: usize,
}

/// A client connection after CONNACK.
#[derive(Debug)]
pub(crate) struct Client {
    connection: Connection,
    pub(crate) accepted: Accepted,
}

impl Deref for Client {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut Connection {
        &mut self.connection
    }
}

impl Client {
    /// Opens a connection and waits for CONNACK.
    pub(crate) async fn connect(target: &Target, identity: &Identity) -> anyhow::Result<Self> {
        let handshake = async {
            let mut connection = Connection::open(target, identity.version, identity.read_size).await?;
            match connection.handshake(connect_packet(identity)).await {
                Ok(accepted) => Ok(Self { connection, accepted }),
                Err(HandshakeError::Broken(error)) => Err(error),
                Err(HandshakeError::Refused(ack)) => bail!(Refused {
                    packet: "CONNECT",
                    reason: ack.reason_code
                }),
                Err(HandshakeError::Unexpected(other)) => bail!("expected CONNACK, received {other:?}"),
            }
        };
        tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake)
            .await
            .context("timeout while waiting for CONNACK")?
    }

    /// Encodes a SUBSCRIBE for the next flush.
    pub(crate) fn queue_subscribe(&mut self, filters: &[String], qos: QoS) -> anyhow::Result<()> {
        let options = SubscriptionOptions::with_qos(qos);
        self.queue(&subscribe(first_packet_id(), filters, |_| options))
    }

    /// Subscribes to all filters and waits for SUBACK. No messages may arrive before that.
    pub(crate) async fn subscribe(&mut self, filters: &[String], qos: QoS) -> anyhow::Result<()> {
        for chunk in filters.chunks(100) {
            self.queue_subscribe(chunk, qos)?;
            self.flush().await?;
            match self.await_answer("SUBACK", HANDSHAKE_TIMEOUT).await? {
                Packet::SubAck(ack) => {
                    for reason in ack.reason_codes {
                        Refused::check("SUBSCRIBE", reason)?;
                    }
                }
                other => bail!("expected SUBACK, received {other:?}"),
            }
        }
        Ok(())
    }

    /// Sends a QoS 1 message, as the only one in flight.
    pub(crate) async fn publish(&mut self, publication: &Publication, retain: bool) -> anyhow::Result<()> {
        self.queue_publish(publication, QoS::AtLeastOnce, retain, Some(first_packet_id()));
        Ok(self.flush().await?)
    }

    /// Waits for the next packet. `expected` names it in the error of a timeout.
    pub(crate) async fn await_answer(&mut self, expected: &str, limit: Duration) -> anyhow::Result<Packet> {
        let answer = tokio::time::timeout(limit, self.receive()).await;
        answer.with_context(|| format!("timeout while waiting for {expected}"))?
    }

    /// Waits for the PUBACK of the only publish in flight, and checks its reason code.
    pub(crate) async fn await_puback(&mut self, limit: Duration) -> anyhow::Result<()> {
        match self.await_answer("PUBACK", limit).await? {
            Packet::PubAck(ack) => Ok(Refused::check("PUBLISH", ack.reason_code)?),
            other => bail!("expected PUBACK, received {other:?}"),
        }
    }

    /// Sends the PUBACK for a received QoS 1 message.
    pub(crate) async fn acknowledge(&mut self, packet_id: Option<PacketId>) -> anyhow::Result<()> {
        let packet_id = packet_id.context("QoS 1 message without a packet id")?;
        self.send(&puback(packet_id)).await
    }

    /// Sends DISCONNECT and closes the connection. A persistent session remains.
    pub(crate) async fn disconnect(mut self) -> anyhow::Result<()> {
        self.send(&Packet::Disconnect(Disconnect::default())).await?;
        // The broker is allowed to close the connection first after DISCONNECT.
        let _ = self.shutdown().await;
        Ok(())
    }
}

/// Packet id for requests that are sent one at a time.
pub(crate) fn first_packet_id() -> PacketId {
    PacketId::new(1).expect("1 is not 0")
}

fn connect_packet(identity: &Identity) -> Connect {
    let is_v5 = matches!(identity.version, ProtocolVersion::V5);
    let session_expiry_interval = (is_v5 && identity.persistent).then_some(3600);
    Connect {
        clean_start: !identity.persistent,
        keep_alive: identity.keep_alive,
        username: identity.username.as_deref().map(ByteString::from),
        password: identity.password.clone().map(Bytes::from),
        properties: ConnectProperties {
            session_expiry_interval,
            ..ConnectProperties::default()
        },
        ..Connect::new(identity.version, ByteString::from(identity.client_id.as_str()))
    }
}
