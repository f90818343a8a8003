//! Refusal of a connection: the client's answer, and the records for operators.

use access::Principal;
use mqtt_codec::{ConnAck, Packet, ProtocolVersion, ReasonCode, encoded_len};
use mqtt_session::ProtocolError;
use mqtt_topic::TopicSpace;
use tracing::{debug, info};

use super::PendingConnection;
use crate::auth::Denial;
use crate::cause::{Cause, UNDECIDED};
use crate::connection::CLOSE_TIMEOUT;
use crate::connection::ending::close;
use crate::limits::refusal::Rejected;
use crate::net::{Stream, handshakes, reset};
use crate::node::Node;
use crate::observe::refusals::Refused;

/// Why a connection is not accepted.
pub(super) enum Refusal {
    /// The connection is closed without a CONNACK.
    Silent(Rejected, &'static str),
    /// Like `Silent`, with specific advice for operators.
    Explained(Rejected, Cause),
    /// The client gets a CONNACK with the error's reason code.
    Answer(Rejected, ProtocolError),
    /// The reason is temporary, and the client has not caused it. The CONNACK is usually left out:
    /// some libraries never reconnect after one, but all do after a closed connection. A `Cause`,
    /// if present, replaces the default text for operators.
    Temporary(Rejected, ProtocolError, Option<Box<Cause>>),
}

impl Refusal {
    pub(super) const CLOSED: Self = Self::Silent(Rejected::Closed, "closed before the CONNECT was complete");

    pub(super) fn of_read(error: &std::io::Error) -> Self {
        let why = if handshakes::was_evicted(error) {
            Rejected::Handshakes
        } else {
            Rejected::Closed
        };
        Cause::unreadable(error).map_or(Self::CLOSED, |cause| Self::Explained(why, cause))
    }

    /// A refusal with a reason code, which decides whether it is temporary.
    pub(super) fn new(why: Rejected, reason_code: ReasonCode, detail: &'static str) -> Self {
        let error = ProtocolError::new(reason_code, detail);
        match reason_code {
            ReasonCode::UnspecifiedError
            | ReasonCode::ServerUnavailable
            | ReasonCode::ServerBusy
            | ReasonCode::UseAnotherServer
            | ReasonCode::ConnectionRateExceeded => Self::Temporary(why, error, None),
            _ => Self::Answer(why, error),
        }
    }

    pub(super) fn unavailable(detail: &'static str) -> Self {
        let error = ProtocolError::new(ReasonCode::ServerUnavailable, detail);
        Self::Temporary(Rejected::Unavailable, error, None)
    }

    /// The login service has not decided on a topic.
    pub(super) fn undecided() -> Self {
        let error = ProtocolError::new(ReasonCode::ServerUnavailable, UNDECIDED);
        let cause = Box::new(Cause::undecided());
        Self::Temporary(Rejected::Unavailable, error, Some(cause))
    }
}

impl<S: Stream> PendingConnection<'_, S> {
    pub(super) fn denied(&mut self, denial: Denial) -> Refusal {
        self.private_cause = denial.cause.map(Box::new);
        let detail = refusal_detail(denial.reason_code);
        if denial.is_own_backoff {
            return Refusal::Answer(
                Rejected::Credentials,
                ProtocolError::new(denial.reason_code, detail),
            );
        }
        Refusal::new(Rejected::Credentials, denial.reason_code, detail)
    }

    /// Whether a temporary refusal gets a CONNACK: by configuration, or to name another server.
    fn answers_temporary(&self, reason_code: ReasonCode) -> bool {
        let is_redirection = reason_code == ReasonCode::UseAnotherServer
            && self.version() == ProtocolVersion::V5
            && self.node.server_reference().is_some();
        is_redirection || self.node.config.mqtt.refuse_with_connack
    }

    /// The CONNACK of a refusal. Its reason string is left out if the packet would be too large for
    /// the client. [MQTT-3.2.2-19]
    fn refusal(&self, error: ProtocolError) -> Packet {
        let mut explained = ConnAck::new(false, error.reason_code);
        explained.properties.reason_string = Some(error.detail.into());
        if error.reason_code == ReasonCode::UseAnotherServer {
            explained.properties.server_reference = self.node.server_reference();
        }
        let explained = Packet::ConnAck(Box::new(explained));
        let length = encoded_len(&explained, self.version());
        if length.is_ok_and(|length| length <= self.packet_size_max as usize) {
            return explained;
        }
        Packet::ConnAck(Box::new(ConnAck::new(false, error.reason_code)))
    }

    /// Logs a refusal, and keeps it for the list of recent ones. `sent` is the code in its CONNACK.
    fn record_refusal(&self, why: Rejected, error: &ProtocolError, sent: Option<ReasonCode>) {
        let (client_id, user) = &self.unverified;
        // Failed logins are logged by the authenticator.
        if why != Rejected::Credentials
            && let Some(left_out) = self.node.audit.connect_refusals(why).line()
        {
            info!(target: "audit", event = "connect refused", reason = why.as_str(), reason_code = ?error.reason_code,
                client_id = ?&**client_id, user = ?cluster::shown_user(user), address = %self.origin.peer,
                listener = %self.origin.listener, left_out);
        }
        // `ServerBusy` means a storm of logins, which says nothing about this client's credentials.
        if why == Rejected::Credentials && error.reason_code != ReasonCode::ServerBusy {
            let now_s = self.node.steady_ms() / 1000;
            if self.is_known_and_offline() {
                self.node.logins.refused(client_id, user, now_s);
            } else {
                self.node.logins.refused_at(user, self.origin.peer.ip(), now_s);
            }
        }
        let cause = self.private_cause.as_deref().cloned();
        self.record(cause.unwrap_or_else(|| Cause::connack(why, error)), sent);
    }

    /// Whether the CONNECT names a client that has logged in before, and is not connected. Stored
    /// sessions tell that after a restart, too.
    fn is_known_and_offline(&self) -> bool {
        let (client_id, user) = &self.unverified;
        let client = match self.claimed_space() {
            Some(space) => space.to_global_text(client_id),
            None => client_id.to_string(),
        };
        let session = self.node.cluster.sessions().session_info(&client);
        if session.as_ref().is_some_and(|session| session.connected)
            || self.node.registry.get(&client).is_some()
        {
            return false;
        }
        let has_session = !user.is_empty() && session.is_some_and(|session| session.user == **user);
        has_session || self.node.logins.knows(client_id, user)
    }

    /// The tenant of the user name or certificate, which may be unverified.
    fn claimed_space(&self) -> Option<TopicSpace> {
        let (client_id, user) = &self.unverified;
        self.node.tenants().claimed_space(&Principal {
            user: Some(user.to_string()),
            certificate: self.origin.certificate.clone(),
            ..Principal::anonymous(client_id.to_string(), self.origin.peer.ip())
        })
    }

    fn record(&self, cause: Cause, reason_code: Option<ReasonCode>) {
        debug!(address = %self.origin.peer, reason = &*cause.reason, ?reason_code, "connection refused");
        let (client_id, user) = &self.unverified;
        let client_id = match &self.tenant {
            Some(tenant) => {
                // Only a tenant that has a count gets its refusals counted.
                tenant.count(&self.node.audit.tenants);
                tenant.space.to_global_text(client_id)
            }
            None => client_id.to_string(),
        };
        let space = self.tenant.as_ref().map(|tenant| tenant.space.clone());
        let space = space.or_else(|| self.claimed_space());
        self.node.audit.refused(Refused {
            client_id,
            claimed_tenant: Some(space.as_ref().map_or("", TopicSpace::name).to_owned()),
            user: user.to_string(),
            reason_code,
            ..Refused::connect(&self.origin, cause)
        });
    }

    pub(super) async fn refuse(&mut self, refusal: Refusal) {
        let (Refusal::Silent(why, _)
        | Refusal::Explained(why, _)
        | Refusal::Answer(why, ..)
        | Refusal::Temporary(why, ..)) = refusal;
        if let Refusal::Temporary(.., Some(cause)) = &refusal {
            self.private_cause.get_or_insert_with(|| cause.clone());
        }
        self.node.metrics.rejected(why);
        let traffic = &self.node.metrics.traffic;
        traffic.count(|sums| sums.received.add_packets(&self.read.packets));
        let farewell = async {
            match refusal {
                // Health checks close the connection without sending a byte.
                Refusal::Silent(Rejected::Closed, _) if self.read.bytes == 0 => {}
                Refusal::Silent(_, detail) => self.record(Cause::rejected(why, detail), None),
                Refusal::Explained(_, cause) => self.record(cause, None),
                Refusal::Temporary(_, error, _) if !self.answers_temporary(error.reason_code) => {
                    self.record_refusal(why, &error, None);
                }
                Refusal::Answer(_, error) | Refusal::Temporary(_, error, _) => {
                    self.record_refusal(why, &error, Some(error.reason_code));
                    let connack = self.refusal(error);
                    self.write(&connack).await;
                }
            }
            if let Some(stream) = &mut self.stream
                && !stream.tcp().is_some_and(reset::is_set)
            {
                close(stream).await;
            }
        };
        let _ = cluster::timeout_despite_stall(CLOSE_TIMEOUT, farewell).await;
    }
}

/// Explains a refused login, without details that would help an attacker.
fn refusal_detail(reason: ReasonCode) -> &'static str {
    match reason {
        ReasonCode::BadUserNameOrPassword => "user name or password is wrong",
        ReasonCode::NotAuthorized => "authentication required",
        ReasonCode::ClientIdentifierNotValid => "this user may not use this client id",
        ReasonCode::ConnectionRateExceeded => "too many failed logins: try again later",
        ReasonCode::ServerUnavailable => "authentication is not available: try again later",
        ReasonCode::ServerBusy => "too many logins are waiting: try again later",
        _ => "login refused",
    }
}

/// The reason for the metric: `Limit` if a limit was exceeded, which is also counted on its
/// own.
pub(super) fn rejection_of(node: &Node, error: &ProtocolError, otherwise: Rejected) -> Rejected {
    let Some(limit) = error.limit else {
        return otherwise;
    };
    node.metrics.exceeded(limit);
    Rejected::Limit
}
