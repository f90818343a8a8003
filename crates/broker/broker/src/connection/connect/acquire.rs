//! Acquiring a client id: the connection that has it is closed, and the session's shard makes the
//! new one its owner.
//!
//! A device that was connected to node A reconnects to node B. B asks A to close the old connection
//! (a *kick*), and then proposes `Connect` to the shard, the Raft group that stores the session. If
//! the shard names another owner, B kicks that one and tries again.
//!
//! Each owner gets a higher *epoch*, and the shard rejects the commands of earlier ones. It also
//! rejects a CONNECT that is *overtaken*: one that arrived before another connection of its client.
//! A connection is closed ahead of the shard's answer only if it is known to be the earlier one.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use admission::Priority;
use bytestring::ByteString;
use cluster::proto::{self, Connected, rejected::Reason, shard_response::Response};
use cluster::{
    ConnectTicket, ConnectTurn, Ending, Epoch, KickedBy, NodeId, PreviousConnection, TAKEOVER_WAIT, is_later,
};
use config::ClientIds;
use mqtt_codec::{DecodeLimits, Decoder, PacketId, ReasonCode, WriteQueue};
use mqtt_session::{ResumedSession, Session};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use crate::auth::client_access::ClientAccess;
use crate::connection::handle::SessionHandle;
use crate::connection::recheck::has_old_answers;
use crate::connection::{AccessState, Attachment, Client, Connection, OUT_MAX, Socket};
use crate::limits::refusal::{Rejected, SHORT_OF_DISK};
use crate::net::ending_certificates::CertificateEnd;
use crate::net::{Origin, Stream, certificates};
use crate::node::Node;
use crate::node::entrance::PendingSession;
use crate::observe::trace::event;
use crate::routing::mailbox::{Mailbox, Successor};
use crate::routing::registry::{Connected as Registered, ConnectionInfo, Contender};

use super::ownership::{connect_again, names_other_user};
use super::renewed_token::{self, may_resume};
use super::waiting::not_admitted;
use super::{CheckedConnect, NO_SHARD, PendingConnection, Refusal, SHORT_OF_MEMORY};

/// Time for a connection that its client has closed to leave its session. A client that closes its
/// side right after each CONNECT must not be refused because of its previous connection.
const LEAVING_WAIT: Duration = Duration::from_millis(100);
/// How long an unreachable node is notified that its connection has lost the session.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two such attempts.
const NOTIFY_PAUSE: Duration = Duration::from_millis(250);
/// Maximum number of previous connections on other nodes that are asked to close. After that, the
/// session is taken over without asking.
const KICKS_MAX: usize = 3;

const STILL_OWNED: &str = "the node of the previous connection cannot be reached";
const OVERTAKEN: &str = "another connection with the same client id was opened meanwhile";

/// A shard's answer to a CONNECT.
#[allow(
    clippy::large_enum_variant,
    reason = "it is only returned, and nearly always the large one"
)]
enum Acquisition {
    Taken(Connected),
    /// The CONNECT was not applied, because the named connection has to close first.
    OwnedBy(proto::Owner),
    /// The CONNECT was not applied, because it may be overtaken. This is the shard's time.
    Overtaken {
        now_ms: u64,
    },
}

impl<S: Stream> PendingConnection<'_, S> {
    /// Takes the client id and its session over from the connection that has them.
    pub(super) async fn acquire(
        &mut self,
        mut connect: Box<CheckedConnect>,
    ) -> Result<Box<Connection<S>>, Refusal> {
        let node = self.node;
        let asks_service = node.config.auth.http.subscribe_url.is_some() && !connect.handshake.clean_start;
        if asks_service {
            Box::pin(self.ask_before_acquiring(&mut connect)).await?;
        }
        let tenant = connect.access.tenant_key();
        let ticket = node.cluster.sessions().connect_ticket(&connect.client, tenant);
        let ticket = ticket.map_err(not_admitted)?;
        // The login may have taken long. A client that has given up must not close a connection.
        self.unless_gone(std::future::ready(())).await?;
        let contender = node.registry.contend(connect.client.clone());
        let connected = self.take_session(&connect, &ticket).await?;
        // A resumed session stays in its shard, even if it is to end with this connection.
        let persistent = connected.session_present || connect.handshake.session_expiry_interval > 0;
        let (mut attachment, facts) =
            self.register(contender, &mut connect, Epoch(connected.epoch), persistent)?;
        attachment.has_will = connect.will.is_some();
        attachment.has_will_grace = connect.will.as_ref().is_some_and(|will| will.has_grace);
        let mut checked = Ok(());
        if asks_service {
            checked = Box::pin(self.ask_after_acquiring(&mut connect, &connected)).await;
        }
        // A client that has given up may be online under another id, so it leaves no will. Resuming a
        // session may have cancelled an earlier will, though, for which this one stands in.
        if checked.is_ok() && connect.will.is_some() && !connected.session_present {
            checked = self.check_still_open();
        }
        if let Err(refusal) = checked {
            // A will with a grace has replaced the earlier one, so it has to stay.
            if connect.will.as_ref().is_none_or(|will| will.stored.grace_s == 0) {
                attachment.suppress_will();
            }
            return Err(refusal);
        }
        let CheckedConnect { client, access, .. } = &*connect;
        let mut cursors = Vec::new();
        if persistent {
            cursors = attachment
                .subscriptions
                .resume(&attachment.handle, access, &connected)
                .await;
            let mailbox = Arc::clone(&attachment.handle.mailbox);
            node.cluster
                .shards()
                .attach(client, Epoch(connected.epoch), mailbox);
            await_routes(node, client, &connected).await;
        }
        // Users, rules or limits that were reloaded in the meantime are not applied to this
        // connection yet.
        let is_reloaded = node.authenticator.generation() != connect.generation || self.origin.is_revoked();
        if is_reloaded || has_old_answers(node, access) || !Arc::ptr_eq(&self.live, &node.live()) {
            attachment.handle.mailbox.recheck();
        }
        self.report_connected(client, access, connected.session_present);
        let mut accepted = self.finish_handshake(*connect, attachment, facts, &connected)?;
        let Connection {
            client,
            publishing,
            delivering,
            ..
        } = &mut *accepted;
        publishing.follow_outbox(connected.outbox_number);
        if let Some(at_ms) = connected.disconnected_at_ms {
            publishing.note_absence(client.node.clock.now_ms().saturating_sub(at_ms));
        }
        delivering.continue_retained(client, cursors);
        accepted.auto_subscribe();
        Ok(accepted)
    }

    /// Whether sessions belong to the users who created them.
    pub(super) fn binds_users(&self) -> bool {
        self.node.config.auth.client_ids == ClientIds::FirstUser
    }

    /// The time at which the CONNECT was read, on a clock that shows `now_ms`.
    fn arrival_by(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.opened.elapsed().as_millis() as u64)
    }

    /// The connection on another node that can be closed without asking the shard first.
    fn known_owner(&mut self, connect: &CheckedConnect, arrived_ms: u64) -> Option<proto::Owner> {
        let sessions = self.node.cluster.sessions();
        let owner = sessions.owner_elsewhere(&connect.client)?;
        if is_later(owner.arrived_ms, arrived_ms) || self.has_ended() {
            return None;
        }
        if !self.binds_users() {
            return Some(owner);
        }
        let session = sessions.session_info(&connect.client)?;
        let is_own = session.owner.epoch == owner.epoch && may_resume(&session.user, &connect.access);
        is_own.then_some(owner)
    }

    /// Closes the previous connection with this client id on this node. Returns whether there was
    /// one. Fails if that connection may be the later one.
    async fn close_previous(&mut self, connect: &CheckedConnect, arrived_ms: u64) -> Result<bool, Refusal> {
        let CheckedConnect { client, access, .. } = connect;
        if self.node.registry.get(client).is_some() && self.has_ended() {
            Box::pin(sleep(LEAVING_WAIT)).await;
        }
        let Some(previous) = self.node.registry.get(client) else {
            return Ok(false);
        };
        if !may_resume(previous.facts.bound_user.as_deref().unwrap_or_default(), access) {
            // Only the shard closes another user's connection. It may be leaving, which frees the id.
            let _ = tokio::time::timeout(LEAVING_WAIT, previous.ended.wait()).await;
            return Ok(false);
        }
        if is_later(previous.arrived_ms, arrived_ms) || self.has_ended() {
            return Err(Refusal::unavailable(OVERTAKEN));
        }
        self.audit_takeover(client, access, Some(&previous.address.to_string()), None);
        previous.mailbox.take_over(Some(Successor {
            address: self.origin.peer,
            discards: connect.handshake.clean_start,
        }));
        // Once it has ended, its last acknowledgements are on their way to the shard.
        let _ = tokio::time::timeout(TAKEOVER_WAIT, previous.ended.wait()).await;
        Ok(true)
    }

    /// Adds the connection to the registry. Dropping the attachment removes it and frees its slots.
    fn register(
        &self,
        contender: Contender<'_>,
        connect: &mut CheckedConnect,
        epoch: Epoch,
        persistent: bool,
    ) -> Result<(Attachment, Arc<ConnectionInfo>), Refusal> {
        let node = self.node;
        let queues = &self.live.queues;
        let CheckedConnect {
            client,
            handshake,
            access,
            ..
        } = &*connect;
        // A fast client has up to `OUT_MAX` in its output. A slow one gets that room here instead.
        let mailbox = Mailbox::new(
            node.next_connection(),
            client.clone(),
            queues.live_bytes_max.as_usize() + OUT_MAX,
            queues.bytes().as_usize() + OUT_MAX,
            &node
                .quotas
                .memory
                .holder(access.tenant.as_ref().map_or("", |tenant| tenant.space.name())),
        );
        let principal = &access.login.principal;
        let has_attributes =
            principal.certificate.is_some() || !principal.groups.is_empty() || !principal.claims.is_empty();
        let keeps_principal = has_attributes || principal.acl.is_some() || node.authenticator.has_rules();
        let facts = Arc::new(ConnectionInfo {
            activity: Default::default(),
            peer: self.origin.peer,
            listener: Arc::clone(&self.origin.listener),
            transport: self.origin.transport,
            version: handshake.version,
            keep_alive: handshake.keep_alive,
            since_ms: node.clock.now_ms(),
            certificate_end: note_certificate(node, &self.origin, &mailbox.client),
            persistent,
            principal: keeps_principal.then(|| Box::new(principal.clone())),
            bound_user: access.user().filter(|_| self.binds_users()).map(Box::from),
            in_flight: AtomicU32::new(0),
            subscriptions: AtomicU32::new(0),
        });
        let (ended, has_ended) = Ending::new();
        let registered = Registered {
            epoch,
            arrived_ms: self.arrival_by(facts.since_ms),
            address: self.origin.peer,
            mailbox: Arc::clone(&mailbox),
            ended: has_ended,
            facts: Arc::clone(&facts),
        };
        let is_newest = node.registry.enter(contender, registered);
        let handle = SessionHandle {
            node: Arc::clone(node),
            mailbox,
            epoch,
            shard: node.cluster.shards().shard_of_client(client),
            persistent,
        };
        let expiry = handshake.session_expiry_interval;
        let slots = std::mem::take(&mut connect.slots);
        let counted = node.metrics.connections(facts.transport, facts.version).clone();
        let attachment = Attachment::new(handle, expiry, slots, counted, ended);
        if !is_newest {
            return Err(Refusal::Silent(
                Rejected::Takeover,
                "another connection with the same client id was opened",
            ));
        }
        Ok((attachment, facts))
    }

    fn report_connected(&self, client: &ByteString, access: &ClientAccess, session_present: bool) {
        let node = self.node;
        let origin = &self.origin;
        node.metrics.opened(origin.transport);
        let (sent_id, sent_user) = &self.unverified;
        node.logins
            .accepted(sent_id, sent_user, origin.peer.ip(), node.steady_ms() / 1000);
        if let Some(user) = access.user().map(cluster::shown_user) {
            info!(target: "audit", event = "login", by = access.login.by.as_str(), client_id = ?&**client, ?user,
                address = %origin.peer, listener = %origin.listener);
        }
        node.sys.totals.connected(node.registry.len() as u64);
        debug!(client_id = ?&**client, address = %origin.peer, listener = %origin.listener, session_present, "connected");
        let event = || cluster::proto::TracedEvent {
            address: Some(origin.peer.to_string()),
            listener: Some(origin.listener.to_string()),
            ..event::named("connected")
        };
        node.audit.traces.record_event(client, node.clock.now_ms(), event);
    }

    /// The accepted connection, with its CONNACK waiting to be written.
    fn finish_handshake(
        &mut self,
        connect: CheckedConnect,
        attachment: Attachment,
        facts: Arc<ConnectionInfo>,
        connected: &Connected,
    ) -> Result<Box<Connection<S>>, Refusal> {
        let handshake = &connect.handshake;
        let mut connack = handshake.accept(connected.session_present, &self.live.session);
        connack.properties.authentication_method = connect.method.as_ref().map(|method| method.name.clone());
        connack.properties.authentication_data = connect.authentication_data;
        let mut out = WriteQueue::new();
        if !handshake.write_connack(connack, &mut out) {
            return Err(Refusal::Silent(
                Rejected::Protocol,
                "the CONNACK is larger than the client's Maximum Packet Size",
            ));
        }
        let mut decoder = std::mem::replace(&mut self.decoder, Decoder::server(DecodeLimits::default()));
        decoder.set_packet_size_max(self.live.limits.packet_size_max.as_u32());
        let session = Session::new(
            handshake,
            Arc::clone(&self.live.session),
            facts.persistent.then(|| resumed(connected)),
            self.node.steady_ms(),
        );
        let Some(stream) = self.stream.take() else {
            return Err(Refusal::Silent(Rejected::Closed, "the connection is closed"));
        };
        let socket = Socket::new(stream, decoder, std::mem::take(&mut self.input));
        let handle = attachment.handle.clone();
        let mut client = Client::new(handle, connect.access, self.origin.clone(), facts, session, out);
        for subscription in &connected.subscriptions {
            client.session.note_filter(&subscription.filter);
        }
        client.tally.received.bytes = self.read.bytes;
        client.tally.received_packets = self.read.packets;
        let has_earlier = connect.will.is_some()
            || connected.outbox_number > 0
            || connected.session_present
            || connected.previous.is_some();
        let (will, will_topic) = connect.will.map(|will| (will.own, will.topic)).unzip();
        let access = AccessState::new(will, connect.method);
        Ok(Connection::new(
            socket,
            client,
            attachment,
            access,
            has_earlier,
            will_topic.as_ref(),
        ))
    }

    /// Makes this connection the owner of its session. The previous one is asked to close first, so
    /// that its last acknowledgements are committed before this one reads the session. If its node
    /// is declared down instead, a message may be repeated.
    async fn take_session(
        &mut self,
        connect: &CheckedConnect,
        ticket: &ConnectTicket,
    ) -> Result<Connected, Refusal> {
        let mut arrived_ms = self.arrival_by(self.node.clock.now_ms());
        let mut takes_over = self.close_previous(connect, arrived_ms).await?;
        // The new session counts towards the quota until the shard has answered.
        let mut reserved = None;
        let mut owner = self.known_owner(connect, arrived_ms);
        // Only the shard knows for certain who owns the session.
        for tried in 0..=KICKS_MAX {
            if let Some(owner) = &owner {
                Box::pin(self.close_remote(connect, owner)).await?;
                takes_over = true;
            }
            let priority = if tried > 0 { Priority::Begun } else { Priority::New };
            let turn = self.await_turn(ticket, priority).await?;
            if reserved.is_none() {
                reserved = Some(admit(self.node, connect).await);
            }
            let kicked_epoch = owner.as_ref().map_or(0, |owner| owner.epoch);
            // The session of a closed connection may have ended with it, which frees its place in
            // the quota.
            let refused = match &reserved {
                Some(Err(why)) if !takes_over => Some(*why),
                _ => None,
            };
            let is_abandoned = self.has_ended();
            let command = || proto::Connect {
                closed_epoch: (tried < KICKS_MAX).then_some(kicked_epoch),
                existing_only: refused.is_some(),
                arrived_ms,
                is_abandoned,
                is_retry: tried > 0,
                ..self.connect_command(connect)
            };
            let acquisition = self.request(connect, turn, command, refused).await?;
            match acquisition {
                Acquisition::Taken(connected) => {
                    let unkicked = connected
                        .previous
                        .filter(|previous| previous.epoch > kicked_epoch);
                    if let Some(previous) = unkicked {
                        self.notify_later(connect, previous);
                    }
                    return Ok(connected);
                }
                // The owner may be leaving.
                _ if tried == 0 && is_abandoned => Box::pin(sleep(LEAVING_WAIT)).await,
                Acquisition::OwnedBy(later) => owner = Some(later),
                // This node's time may differ from the shard's, which must keep no client out.
                Acquisition::Overtaken { now_ms } if tried == 0 => arrived_ms = self.arrival_by(now_ms),
                Acquisition::Overtaken { .. } => {
                    return Err(Refusal::unavailable(OVERTAKEN));
                }
            }
        }
        Err(unopened())
    }

    /// Closes the client's connection on another node.
    ///
    /// The takeover is logged here, because the shard's answer cannot tell. A node may close the
    /// connection and commit its end, and then fail to answer.
    async fn close_remote(&mut self, connect: &CheckedConnect, owner: &proto::Owner) -> Result<(), Refusal> {
        self.check_still_open()?;
        let CheckedConnect { client, access, .. } = connect;
        let node = self.node;
        let sessions = node.cluster.sessions();
        let kick = sessions.kick(owner, client, self.kicked_by(connect));
        let previous = self.unless_gone(kick).await?;
        let audit = |address| self.audit_takeover(client, access, address, Some(owner.node_id()));
        match &previous {
            PreviousConnection::Closed(address) if address.is_empty() => {}
            PreviousConnection::Closed(address) => audit(Some(address)),
            PreviousConnection::NodeDown => audit(None),
            PreviousConnection::MayBeOpen => {
                return Err(Refusal::unavailable(STILL_OWNED));
            }
        }
        Ok(())
    }

    /// Tells the node of a connection that has lost its session without being asked.
    fn notify_later(&self, connect: &CheckedConnect, previous: proto::Owner) {
        let CheckedConnect { client, access, .. } = connect;
        if previous.node_id() != self.node.cluster.node_id() {
            self.audit_takeover(client, access, None, Some(previous.node_id()));
        }
        tokio::spawn(notify(
            Arc::clone(self.node),
            previous,
            client.clone(),
            self.kicked_by(connect),
        ));
    }

    /// The reason given to the node of the previous connection.
    fn kicked_by(&self, connect: &CheckedConnect) -> KickedBy {
        KickedBy::Connection {
            address: Some(self.origin.peer.to_string()),
            discards: connect.handshake.clean_start,
        }
    }

    /// Logs a takeover: the address and the node of the previous connection, where they are known.
    fn audit_takeover(
        &self,
        client: &str,
        access: &ClientAccess,
        previous: Option<&str>,
        previous_node: Option<NodeId>,
    ) {
        if let Some(left_out) = self.node.audit.takeovers[0].line() {
            let name = previous_node.map(|node| self.node.cluster.ops().member_name(node));
            let user = cluster::shown_user(access.user().unwrap_or_default());
            info!(target: "audit", event = "takeover", client_id = ?client, ?user,
                address = %self.origin.peer, previous = previous.map(tracing::field::display),
                previous_node = previous_node.map(tracing::field::display), previous_node_name = name, left_out);
        }
    }

    /// Asks the shard for the session. `refused` names the quota that is used up, if the command may
    /// take only an existing session.
    async fn request(
        &self,
        connect: &CheckedConnect,
        turn: ConnectTurn<'_>,
        command: impl Fn() -> proto::Connect,
        refused: Option<Rejected>,
    ) -> Result<Acquisition, Refusal> {
        let client = &connect.client;
        let cluster = &self.node.cluster;
        let has_grace = !self.node.config.mqtt.will_grace_topics.is_empty();
        let answer = if has_grace && renewed_token::has_token(&connect.access) {
            // No refusal would tell that a waiting will is this client's own.
            Box::pin(renewed_token::connect_as_renewal(
                cluster,
                command(),
                &connect.access,
            ))
            .await
        } else {
            cluster.sessions().connect(command()).await
        };
        let answer = match answer {
            Ok(refusal) if names_other_user(&refusal) => {
                Box::pin(connect_again(self.node, command(), &connect.access, refusal)).await
            }
            answer => answer,
        };
        match answer {
            Ok(_) => turn.committed(),
            Err(_) => turn.failed(),
        }
        match answer.map(|answer| answer.response) {
            Ok(Some(Response::Connected(connected))) => Ok(Acquisition::Taken(connected)),
            Ok(Some(Response::Owned(owner))) => Ok(Acquisition::OwnedBy(owner)),
            Ok(Some(Response::Overtaken(proto::Overtaken { now_ms }))) => {
                Ok(Acquisition::Overtaken { now_ms })
            }
            Ok(Some(Response::Rejected(rejected))) if rejected.reason() == Reason::OtherUser => {
                self.node.metrics.kept_out.note(client);
                Err(of_other_user())
            }
            Ok(_) => Err(match refused {
                Some(why) => {
                    let (reason_code, detail) = match why {
                        Rejected::Overload => (ReasonCode::ServerBusy, SHORT_OF_MEMORY),
                        Rejected::Disk => (ReasonCode::QuotaExceeded, SHORT_OF_DISK),
                        _ => (ReasonCode::QuotaExceeded, "too many persistent sessions"),
                    };
                    Refusal::new(why, reason_code, detail)
                }
                None => unopened(),
            }),
            Err(error) => {
                // The audit log has this refusal, too, and limits its lines in a storm.
                debug!(client_id = ?client, %error, "connection refused: the session's shard is not available");
                Err(Refusal::unavailable(NO_SHARD))
            }
        }
    }

    fn connect_command(&self, connect: &CheckedConnect) -> proto::Connect {
        let CheckedConnect {
            handshake,
            client,
            access,
            ..
        } = connect;
        let cluster = &self.node.cluster;
        let queues = &self.live.session;
        let principal = &access.login.principal;
        let expiry_max = self.node.limits_of(principal).session_expiry_max_s();

        proto::Connect {
            client: client.to_string(),
            node: cluster.node_id().0,
            incarnation: cluster.incarnation().0,
            clean_start: handshake.clean_start,
            session_expiry_s: handshake.session_expiry_interval,
            is_expiry_capped: handshake.session_expiry_interval >= expiry_max,
            will: connect.will.as_ref().map(|will| will.stored.clone()),
            user: access.user().unwrap_or_default().to_owned(),
            queue_messages_max: queues.queue_messages_max as u64,
            queue_bytes_max: queues.queue_bytes_max as u64,
            drop_oldest: queues.drop_oldest,
            window: handshake.window.into(),
            is_bound_to_user: self.binds_users(),
            has_password: access.user().map(|_| access.login.password_revision.is_some()),
            presence: self.presence(connect),
            ..proto::Connect::default()
        }
    }

    /// The facts for the connection's events, if this node publishes any.
    fn presence(&self, connect: &CheckedConnect) -> Option<Box<proto::Presence>> {
        Some(Box::new(proto::Presence {
            node_name: self.node.presence_name.clone()?,
            address: self.origin.peer.ip().to_canonical().to_string(),
            port: self.origin.port.into(),
            version: connect.handshake.version.level().into(),
            keep_alive_s: connect.handshake.keep_alive.into(),
            connected_at_ms: 0,
        }))
    }
}

/// Delays the CONNACK of a resumed session until the other nodes send its messages here.
async fn await_routes(node: &Node, client: &str, connected: &Connected) {
    if node.cluster.is_alone() || connected.subscriptions.is_empty() {
        return;
    }
    let stored = connected.subscriptions.iter();
    let filters: Vec<&str> = stored.map(|subscription| subscription.filter.as_str()).collect();
    node.admit_resumed_routes(client, &filters);
    // Boxed, so that other CONNECTs do not carry its state.
    Box::pin(node.cluster.routes().resumed(&filters)).await;
}

/// Tells a node that its connection has lost its session. Epochs already fence that
/// connection, so the attempts end after `NOTIFY_TIMEOUT`.
async fn notify(node: Arc<Node>, previous: proto::Owner, client: ByteString, by: KickedBy) {
    let until = Instant::now() + NOTIFY_TIMEOUT;
    let attempt = async || node.cluster.sessions().kick(&previous, &client, by.clone()).await;
    while Instant::now() < until && attempt().await == PreviousConnection::MayBeOpen {
        tokio::select! {
            biased;
            () = node.stopping.cancelled() => return,
            () = sleep(NOTIFY_PAUSE) => {}
        }
    }
}

fn of_other_user() -> Refusal {
    Refusal::new(
        Rejected::OtherUser,
        ReasonCode::ClientIdentifierNotValid,
        "the session of this client id belongs to another user",
    )
}

fn unopened() -> Refusal {
    Refusal::new(
        Rejected::Unavailable,
        ReasonCode::UnspecifiedError,
        "the session could not be opened",
    )
}

fn resumed(connected: &Connected) -> ResumedSession {
    let unreleased = connected.inbound_packet_ids.iter();
    ResumedSession {
        is_present: connected.session_present,
        first_sequence: connected.first_sequence,
        sent_before: connected.sent_before,
        window_before: u16::try_from(connected.window_before)
            .ok()
            .filter(|window| *window > 0),
        unreleased: unreleased.filter_map(|id| PacketId::new(*id as u16)).collect(),
    }
}

/// Records the expiry of the certificate that a client has presented, and returns it.
fn note_certificate(node: &Node, origin: &Origin, client_id: &str) -> CertificateEnd {
    let Some(presented) = &origin.presented else {
        return CertificateEnd::NEVER;
    };
    let end = presented.end();
    node.audit
        .ending_certificates
        .note(client_id, end, certificates::now_s());
    end
}

/// Reserves a new session, or names the quota that is used up.
async fn admit<'a>(node: &'a Node, connect: &'a CheckedConnect) -> Result<PendingSession<'a>, Rejected> {
    let access = &connect.access;
    if !node.admits_session_of(&access.login.principal).await {
        return Err(Rejected::SessionsPerUser);
    }
    let is_persistent = connect.handshake.session_expiry_interval > 0;
    let name_bytes = connect.client.len() + access.user().map_or(0, str::len);
    node.admit_session(access.tenant.as_deref(), is_persistent, name_bytes)
        .await
}
