//! Accepts a client: from the first byte of its connection to the CONNACK.
//!
//! `check_connect` checks the node's state, bans, credentials, tenant, will and connection limits,
//! under a timeout. Only then does `acquire` take over the client id and its session. So a client
//! with a wrong password never closes the connection that has its client id.
//!
//! A future is as large as its largest branch, so the steps that few clients take are boxed.

mod acquire;
mod ownership;
mod refusal;
mod renewed_token;
mod stored_filters;
mod waiting;
mod will;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use bytestring::ByteString;
use cluster::{Deadline, LeaveState};
use mqtt_codec::{
    Auth, Connect, DecodeLimits, Decoder, Limit, Packet, PacketCounts, ProtocolVersion, ReasonCode,
    WriteQueue, encode,
};
use mqtt_session::Handshake;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::auth::client_access::ClientAccess;
use crate::auth::{AcceptedLogin, Login, Secret, Step, TOKEN_METHODS, bans};
use crate::cause::{Cause, HAS_LEFT};
use crate::limits::connection_slots::{ConnectionSlot, QuotaScope};
use crate::limits::refusal::Rejected;
use crate::limits::tenants::Tenant;
use crate::net::handshakes::HandshakeSlot;
use crate::net::{Origin, Stream};
use crate::node::{Node, ReloadableSettings};
use crate::observe::trace::event;

use super::Connection;
use super::login::access_of;
use super::recheck::Method;
use refusal::{Refusal, rejection_of};

const SHORT_OF_MEMORY: &str = "this node is short of memory";
const NO_SHARD: &str = "the session's shard is not available";

/// Packets and bytes that were read before the connection was accepted.
#[derive(Clone, Copy, Default)]
struct Read {
    packets: PacketCounts,
    bytes: u64,
}

/// Reads the CONNECT, and returns the connection with its CONNACK waiting to be written. Returns
/// `None` if the CONNECT was refused, or did not arrive in time. `slot` is present if the
/// connection holds one of its listener's slots for handshakes.
pub(crate) async fn accept<S: Stream>(
    node: &Arc<Node>,
    stream: S,
    origin: Origin,
    within: Duration,
    slot: Option<&mut HandshakeSlot>,
) -> Option<Box<Connection<S>>> {
    let mut arrival = PendingConnection::new(node, stream, origin);
    let checked = Deadline::despite_stall(Instant::now(), within)
        .run(std::pin::pin!(arrival.check_connect(slot.as_deref())))
        .await;
    let checked = match checked {
        Err(_) if arrival.read.packets.is_empty() => Err(Refusal::Silent(
            Rejected::Timeout,
            "no CONNECT within the time allowed",
        )),
        Err(_) => Err(Refusal::Explained(Rejected::Timeout, Cause::slow_login())),
        Ok(checked) => checked,
    };
    // The timeout ends here: acquiring the client id must not be cancelled half-way.
    let result = match checked {
        Ok(connect) => {
            let acquiring = std::pin::pin!(arrival.acquire(connect));
            match slot {
                Some(slot) => slot.await_cluster(acquiring).await,
                None => acquiring.await,
            }
        }
        Err(refusal) => Err(refusal),
    };
    match result {
        Ok(accepted) => Some(accepted),
        Err(refusal) => {
            Box::pin(arrival.refuse(refusal)).await;
            None
        }
    }
}

/// A CONNECT that passed all checks, before its client id is acquired.
struct CheckedConnect {
    handshake: Handshake,
    /// The client id, in the tenant's topic space.
    client: ByteString,
    will: Option<Box<will::CheckedWill>>,
    access: ClientAccess,
    /// Generation of users and access rules when the login began. If they are reloaded later, the
    /// new connection has to be checked against them.
    generation: u64,
    slots: Box<[ConnectionSlot]>,
    method: Option<Box<Method>>,
    authentication_data: Option<Bytes>,
}

/// A connection whose client is not accepted yet.
struct PendingConnection<'a, S> {
    node: &'a Arc<Node>,
    /// The configured limits when the connection was opened.
    live: Arc<ReloadableSettings>,
    stream: Option<S>,
    /// The time at which the CONNECT arrived or, until then, at which the transport was ready.
    opened: Instant,
    origin: Origin,
    decoder: Decoder,
    input: Bytes,
    /// Maximum Packet Size from the CONNECT.
    packet_size_max: u32,
    read: Read,
    /// Client id and user name from the CONNECT, for logs of a refusal.
    unverified: (ByteString, ByteString),
    /// The client's tenant, once its login has passed.
    tenant: Option<Arc<Tenant>>,
    /// Details of a ban or of a refused login, which only operators may see.
    private_cause: Option<Box<Cause>>,
}

impl<'a, S: Stream> PendingConnection<'a, S> {
    fn new(node: &'a Arc<Node>, stream: S, origin: Origin) -> Self {
        let live = Arc::clone(&node.live());
        let limits = &live.limits;
        let decoder = Decoder::server(DecodeLimits {
            packet_size_max: limits.packet_size_before_connect.as_u32(),
            user_properties_max: limits.user_properties_max,
        });
        Self {
            node,
            live,
            stream: Some(stream),
            opened: Instant::now(),
            origin,
            decoder,
            input: Bytes::new(),
            packet_size_max: u32::MAX,
            read: Read::default(),
            unverified: Default::default(),
            tenant: None,
            private_cause: None,
        }
    }

    /// The version in which the client is answered. Nothing is written before the decoder knows it.
    fn version(&self) -> ProtocolVersion {
        self.decoder.version().unwrap_or(ProtocolVersion::V3_1_1)
    }

    /// Reads the CONNECT, authenticates the client and checks the limits.
    async fn check_connect(&mut self, slot: Option<&HandshakeSlot>) -> Result<Box<CheckedConnect>, Refusal> {
        let mut connect = self.read_connect().await?;
        let method = connect.properties.authentication_method.as_deref();
        if method.is_none_or(|method| TOKEN_METHODS.contains(&method)) {
            slot.inspect(|slot| slot.complete());
        }
        if !self.node.is_ready() {
            Box::pin(self.await_readiness()).await?;
        }
        self.check_node()?;
        let mut handshake = self.negotiate(&connect)?;
        // Bans are checked before the expensive login, and again with the verified names.
        self.check_bans(connect.username.as_deref(), None)?;
        // If users or rules are reloaded from here on, `acquire` has the connection checked again.
        let generation = self.node.authenticator.generation();
        let (accepted, authentication_data) = self.authenticate(&connect, &handshake).await?;
        slot.inspect(|slot| slot.complete());
        let access = access_of(self.node, accepted)
            .map_err(|(why, detail)| Refusal::new(why, ReasonCode::NotAuthorized, detail))?;
        let client = self.client_id(&access, &handshake)?;
        self.tenant.clone_from(&access.tenant);
        self.check_bans(access.user(), Some(&client))?;
        let principal = &access.login.principal;
        let expiry_max = self.node.limits_of(principal).session_expiry_max_s();
        handshake.limit_session_expiry(expiry_max);
        let will = match connect.will.take() {
            Some(will) => Box::pin(self.check_will(&will, &handshake, &access, &client)).await?,
            None => None,
        };
        let slots = self.take_slots(&access, &client)?;
        Ok(Box::new(CheckedConnect {
            method: Method::of(&connect),
            handshake,
            client,
            will,
            access,
            generation,
            slots,
            authentication_data,
        }))
    }

    async fn read_connect(&mut self) -> Result<Box<Connect>, Refusal> {
        let Packet::Connect(connect) = self.read_packet().await? else {
            // [MQTT-3.1.0-1]
            return Err(Refusal::Silent(
                Rejected::Protocol,
                "the first packet was not CONNECT",
            ));
        };
        self.opened = Instant::now();
        self.packet_size_max = connect.properties.maximum_packet_size.unwrap_or(u32::MAX);
        let user = connect.username.clone().unwrap_or_default();
        self.unverified = (connect.client_id.clone(), user);
        Ok(connect)
    }

    /// Refuses every client while the node is not ready, overloaded, draining or full.
    fn check_node(&mut self) -> Result<(), Refusal> {
        let node = self.node;
        let (why, reason_code, detail) = if !node.is_ready() {
            let detail = match node.cluster.ops().leaving() {
                LeaveState::Left => {
                    self.private_cause = Some(Box::new(Cause::node_left()));
                    HAS_LEFT
                }
                LeaveState::Leaving | LeaveState::Staying => "this node is not ready",
            };
            (Rejected::NotReady, ReasonCode::ServerUnavailable, detail)
        } else if node.cluster.awaits_restore() {
            (
                Rejected::NotReady,
                ReasonCode::ServerUnavailable,
                "the cluster waits for a restore",
            )
        } else if node.overload.refuses() {
            (Rejected::Overload, ReasonCode::ServerBusy, SHORT_OF_MEMORY)
        } else if node.drain.is_asking() {
            let reason_code = if node.cluster.ops().others_serve() {
                ReasonCode::UseAnotherServer
            } else {
                ReasonCode::ServerUnavailable
            };
            (Rejected::Draining, reason_code, "this node is out of service")
        } else if node.registry.len() >= self.live.limits.connections_max as usize {
            (
                Rejected::Connections,
                ReasonCode::QuotaExceeded,
                "connections_max is reached",
            )
        } else {
            return Ok(());
        };
        Err(Refusal::new(why, reason_code, detail))
    }

    fn check_bans(&mut self, user: Option<&str>, client: Option<&str>) -> Result<(), Refusal> {
        let ban = bans::of_connection(&self.node.cluster, &self.origin, user, client);
        self.private_cause = ban.map(|ban| Box::new(Cause::rejected(Rejected::Banned, ban)));
        match self.private_cause {
            Some(_) => Err(Refusal::new(
                Rejected::Banned,
                ReasonCode::Banned,
                "the client is banned",
            )),
            None => Ok(()),
        }
    }

    /// Checks the CONNECT against the protocol and the limits. A client without a client id gets
    /// one.
    fn negotiate(&self, connect: &Connect) -> Result<Handshake, Refusal> {
        let limits = &self.live.session;
        let certificate = self.origin.certificate.as_deref();
        let source = self.node.config.certificate_client_id(&self.origin.listener);
        let by_certificate = source.and_then(|source| certificate?.name(source));
        // A name from the certificate that is too long cannot be the client id. The client gets a
        // random one instead, and the login refuses it because it does not match the certificate.
        let by_certificate = by_certificate.filter(|name| name.len() <= limits.client_id_bytes_max);
        let assigned = || match by_certificate {
            Some(name) => name.into(),
            None => format!("flotilla-{:016x}", rand::random::<u64>()).into(),
        };
        panics::contained(|| Handshake::new(connect, limits, assigned)).map_err(|error| {
            let why = rejection_of(self.node, &error, Rejected::Protocol);
            Refusal::Answer(why, error)
        })
    }

    /// Verifies the client's credentials, by a password, a token or an exchange of AUTH packets.
    async fn authenticate(
        &mut self,
        connect: &Connect,
        handshake: &Handshake,
    ) -> Result<(AcceptedLogin, Option<Bytes>), Refusal> {
        let mut login = Login::new(&self.origin, &handshake.client_id);
        match &connect.properties.authentication_method {
            Some(method) if !TOKEN_METHODS.contains(&&**method) => {
                Box::pin(self.exchange(connect, method, login)).await
            }
            method => {
                login.username = connect.username.as_ref().map(ToString::to_string);
                login.clean_start = connect.clean_start;
                let claimed = || login.principal(login.username.clone());
                login.tenant = self.node.tenants().line_of(claimed, &self.node.cluster);
                let authenticator = &self.node.authenticator;
                let judging = if method.is_some() {
                    let token = connect.properties.authentication_data.clone();
                    login.password = Some(Secret(token.unwrap_or_default()));
                    let judging = authenticator.login_by_token(login);
                    judging.ok_or_else(unknown_method)?
                } else {
                    login.password = connect.password.clone().map(Secret);
                    authenticator.login(login)
                };
                let judgement = self.unless_gone(judging).await?;
                let accepted = judgement.map_err(|denial| self.denied(denial))?;
                Ok((accepted, None))
            }
        }
    }

    /// The client id, prefixed by the tenant.
    fn client_id(&self, access: &ClientAccess, handshake: &Handshake) -> Result<ByteString, Refusal> {
        let bytes_max = self.live.session.client_id_bytes_max;
        let client = self
            .node
            .tenants()
            .client_id(access.tenant.as_deref(), &handshake.client_id, bytes_max);
        let reason_code = ReasonCode::ClientIdentifierNotValid;
        client.map_err(|detail| Refusal::new(Rejected::Tenant, reason_code, detail))
    }

    /// Takes a connection slot of the node, and one each of the client's address, user and tenant,
    /// where those may be limited. A client that takes over its own connection may go one beyond
    /// the limit.
    fn take_slots(&self, access: &ClientAccess, client: &str) -> Result<Box<[ConnectionSlot]>, Refusal> {
        let limits = self.node.limits_of(&access.login.principal);
        let tenant = access.tenant.as_ref();
        let name: Option<Arc<str>> = tenant.map(|tenant| Arc::from(tenant.name()));
        let user = if limits.connections_per_user_max > 0 {
            access.user()
        } else {
            None
        };
        let user = user.map(|user| QuotaScope::User(name.clone(), user.into()));
        let wanted = [
            // Checked again, because `check_node` does not count connections that are still being
            // authenticated.
            (
                Some(QuotaScope::Node),
                limits.connections_max,
                Rejected::Connections,
                "connections_max is reached",
            ),
            (
                Some(QuotaScope::address(self.origin.peer.ip())),
                limits.connections_per_address_max,
                Rejected::ConnectionsPerAddress,
                "too many connections from this address",
            ),
            (
                user,
                limits.connections_per_user_max,
                Rejected::ConnectionsPerUser,
                "too many connections of this user",
            ),
            (
                name.map(QuotaScope::Tenant),
                // Without a quota the connection still counts, since a reload may add one.
                tenant.map_or(0, |tenant| match tenant.quotas().connections_max {
                    0 => u32::MAX,
                    max => max,
                }),
                Rejected::ConnectionsPerTenant,
                "too many connections of this tenant",
            ),
        ];
        let takes_over = self.node.registry.get(client).is_some();
        let mut taken = Vec::with_capacity(1);
        for (scope, max, why, detail) in wanted {
            let Some(scope) = scope else { continue };
            if max == 0 {
                continue;
            }
            let slot = self
                .node
                .quotas
                .connections
                .take(scope, max.saturating_add(takes_over.into()));
            let refused = || Refusal::new(why, ReasonCode::QuotaExceeded, detail);
            taken.push(slot.ok_or_else(refused)?);
        }
        Ok(taken.into())
    }

    /// Enhanced authentication: exchanges AUTH packets until the client is accepted or refused.
    async fn exchange(
        &mut self,
        connect: &Connect,
        method: &ByteString,
        login: Login,
    ) -> Result<(AcceptedLogin, Option<Bytes>), Refusal> {
        let Some(mut exchange) = self.node.authenticator.exchange(method, &login) else {
            return Err(unknown_method());
        };
        let mut data = connect.properties.authentication_data.clone();
        loop {
            match exchange.step(data.take()) {
                Step::Success(data, accepted) => return Ok((*accepted, data)),
                Step::Refuse(reason) => {
                    let detail = "authentication failed";
                    return Err(Refusal::new(Rejected::Credentials, reason, detail));
                }
                Step::Continue(challenge) => {
                    let reason_code = ReasonCode::ContinueAuthentication;
                    let auth = Auth {
                        reason_code,
                        method: Some(method.clone()),
                        data: Some(challenge),
                        ..Auth::default()
                    };
                    self.write(&Packet::Auth(auth)).await;
                }
            }
            match self.read_packet().await? {
                Packet::Auth(auth) if auth.method.as_ref() == Some(method) => data = auth.data,
                Packet::Disconnect(_) => {
                    return Err(Refusal::Silent(
                        Rejected::Closed,
                        "the client disconnected during authentication",
                    ));
                }
                _ => {
                    return Err(Refusal::new(
                        Rejected::Protocol,
                        ReasonCode::ProtocolError,
                        "expected an AUTH packet with the same authentication method",
                    ));
                }
            }
        }
    }

    async fn read_packet(&mut self) -> Result<Packet, Refusal> {
        loop {
            let waiting = self.input.len();
            match panics::contained(|| self.decoder.decode(&mut self.input)) {
                Ok(Some(packet)) => {
                    self.read.packets.add(packet.packet_type());
                    self.trace(&packet, waiting - self.input.len(), event::RECEIVED);
                    return Ok(packet);
                }
                Ok(None) => {}
                Err(mut error) => {
                    if error.limit == Some(Limit::PacketSize) {
                        error.limit = Some(Limit::PacketSizeBeforeConnect);
                    }
                    let why = rejection_of(self.node, &error, Rejected::Protocol);
                    return Err(match self.decoder.version() {
                        Some(_) => Refusal::Answer(why, error),
                        None => {
                            let other = Cause::other_protocol(&self.input);
                            Refusal::Explained(why, other.unwrap_or_else(|| Cause::protocol(&error)))
                        }
                    });
                }
            }
            let Some(stream) = &mut self.stream else {
                return Err(Refusal::Silent(Rejected::Closed, "the connection is closed"));
            };
            let unfinished = std::mem::take(&mut self.input);
            let mut buffer = unfinished
                .try_into_mut()
                .unwrap_or_else(|pinned| BytesMut::from(&pinned[..]));
            buffer.reserve(512);
            match panics::contained_future(std::pin::pin!(stream.read_buf(&mut buffer))).await {
                Err(error) => return Err(Refusal::of_read(&error)),
                Ok(0) => return Err(Refusal::CLOSED),
                Ok(read) => {
                    self.read.bytes += read as u64;
                    self.input = buffer.freeze();
                }
            }
        }
    }

    /// Traces a packet of a client that is not connected yet.
    fn trace(&self, packet: &Packet, bytes: usize, name: &str) {
        let client: &str = match packet {
            Packet::Connect(connect) => &connect.client_id,
            _ => &self.unverified.0,
        };
        let now = self.node.clock.now_ms();
        let traced = || event::of_packet(name, packet, bytes, None);
        self.node.audit.traces.record_event(client, now, traced);
    }

    async fn write(&mut self, packet: &Packet) {
        let mut out = WriteQueue::new();
        if encode(packet, self.version(), &mut out).is_err() {
            return;
        }
        let traffic = &self.node.metrics.traffic;
        traffic.count(|sums| sums.sent.add_packets(&out.take_packets()));
        self.trace(packet, out.len(), event::SENT);
        let Some(stream) = &mut self.stream else { return };
        while !out.is_empty() {
            if stream.write_buf(&mut out).await.is_err() {
                return;
            }
        }
        let _ = stream.flush().await;
    }
}

/// [MQTT-4.12.0-1]
fn unknown_method() -> Refusal {
    Refusal::new(
        Rejected::Credentials,
        ReasonCode::BadAuthenticationMethod,
        "unknown authentication method",
    )
}
