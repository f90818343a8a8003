//! The last packet of a connection, and the log line that explains its end.

use std::net::SocketAddr;

use mqtt_codec::ReasonCode;
use mqtt_session::ProtocolError;
use tracing::{debug, info};

use super::Client;
use crate::cause::LOGIN_REQUIRED;
use crate::connection::End;
use crate::routing::mailbox::Close;

impl Client {
    /// Adds the last packet to the output, and completes the connection's counters and trace.
    pub(crate) fn write_last_packet(&mut self, end: &End) {
        // Adds the counts of repeatedly refused messages to the node's list of refusals.
        self.report_repeats();
        // A node without a lease (its timed permission to serve) must not acknowledge anything, so
        // it discards its output. A packet may be half written, so no DISCONNECT can follow either.
        let is_withheld = self.is_fenced();
        self.write_disconnect(end);
        if is_withheld {
            self.out.clear();
        }
        self.count_traffic();
        self.trace_sent();
        self.trace_end(end);
    }

    /// Prepares the last packet, where the client's protocol version has one for this cause.
    fn write_disconnect(&mut self, end: &End) {
        let reason_code = match end {
            End::Lost | End::Left(_) => return,
            End::Protocol(error) => {
                self.report_protocol_error(error);
                self.record_end(end, Some(error.reason_code));
                let detail = Some(error.detail);
                return self.session.refuse(error.reason_code, detail, &mut self.out);
            }
            End::KeepAlive => {
                debug!(client_id = ?&**self.id(), "keep-alive timeout");
                ReasonCode::KeepAliveTimeout
            }
            End::Closed(Close::TakenOver) => {
                self.node.metrics.takeovers.increment(1);
                // Log limit 1 is for connections that lose a client id, 0 for those that take one.
                if let Some(left_out) = self.node.audit.takeovers[1].line() {
                    self.audit_with("taken over", self.handle.mailbox.taken_by(), left_out);
                }
                ReasonCode::SessionTakenOver
            }
            End::Closed(Close::Administrative) => ReasonCode::AdministrativeAction,
            End::Closed(Close::Moving) if self.node.cluster.ops().others_serve() => {
                ReasonCode::UseAnotherServer
            }
            End::Closed(Close::Moving | Close::ShuttingDown) => ReasonCode::ServerShuttingDown,
            End::Closed(Close::Fenced) => match self.node.server_reference() {
                Some(_) => ReasonCode::UseAnotherServer,
                None => ReasonCode::ServerBusy,
            },
            // DISCONNECT has no reason code for an unavailable server. [MQTT-3.14.2-1]
            End::Fault(_) if self.wants_fault_codes() => ReasonCode::ServerBusy,
            // Some libraries never reconnect after a DISCONNECT, but all do after a closed socket.
            End::Fault(_) => return self.record_end(end, None),
            End::Revoked | End::LoginRequired => {
                self.audit("access revoked");
                ReasonCode::NotAuthorized
            }
            // The denial is in the audit log already.
            End::Denied => ReasonCode::NotAuthorized,
            // DISCONNECT has no reason code for a ban.
            End::Banned(_) => {
                self.audit("banned");
                ReasonCode::NotAuthorized
            }
            End::Expired => {
                self.audit("credentials expired");
                ReasonCode::MaximumConnectTime
            }
        };
        self.record_end(end, Some(reason_code));
        let detail = matches!(end, End::LoginRequired).then_some(LOGIN_REQUIRED);
        match reason_code {
            ReasonCode::UseAnotherServer => {
                self.session.redirect(self.node.server_reference(), &mut self.out)
            }
            _ => self.session.refuse(reason_code, detail, &mut self.out),
        }
    }

    fn report_protocol_error(&self, error: &ProtocolError) {
        if let Some(limit) = error.limit {
            self.node.metrics.exceeded(limit);
        }
        let Some(left_out) = self.node.audit.protocol_errors.line() else {
            return;
        };
        let client_id = &**self.id();
        match error.limit.map(|limit| limit.as_str()) {
            Some(limit) => {
                info!(?client_id, %error, limit, left_out, "connection closed: the client exceeded a limit")
            }
            None => info!(?client_id, %error, left_out, "connection closed: protocol error"),
        }
    }

    /// Logs why the server ends a connection.
    pub(crate) fn audit(&self, event: &'static str) {
        self.audit_with(event, None, 0);
    }

    /// Like `audit`, with the address of the connection that takes over and the number of
    /// suppressed log lines.
    fn audit_with(&self, event: &'static str, next: Option<SocketAddr>, left_out: u64) {
        let client_id = &**self.id();
        let user = cluster::shown_user(self.access.user().unwrap_or_default());
        info!(target: "audit", event, ?client_id, ?user, address = %self.origin.peer,
            next = next.map(tracing::field::display), left_out);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf;
    use mqtt_codec::ProtocolVersion;

    use super::*;
    use crate::connection::testing::{ask_for_fault_codes, connect};
    use crate::limits::decision::Fault;

    #[tokio::test]
    async fn only_clients_that_read_codes_get_a_disconnect_for_a_fault() {
        let (_files, node) = crate::testing::node().await;
        let (mut connection, _stream) = connect(&node, "c", ProtocolVersion::V5, true).await;
        let client = &mut connection.client;
        for fault in [Fault::Unconfirmed, Fault::Undecided] {
            let end = End::Fault(fault);
            client.out.clear();
            ask_for_fault_codes(&node, "other");
            client.write_disconnect(&end);
            assert!(client.out.is_empty());
            ask_for_fault_codes(&node, "c");
            client.write_disconnect(&end);
            assert!(matches!(client.out.chunk(), [0xE0, _, 0x89, ..]));
        }
    }
}
