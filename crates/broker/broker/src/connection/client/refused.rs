//! Adds the refusals of an open connection to the node's list: refused packets, and the end of the
//! connection if the node caused it.

use std::io;

use cluster::{LeaveState, RefusalKind as Kind};
use mqtt_codec::{Limit, ReasonCode};
use mqtt_session::{ProtocolError, SubscribeRequest};

use crate::cause::{CHECK_RULES, Cause, LOGIN_REQUIRED};
use crate::limits::refusal::Rejected;
use crate::observe::refusals::Refused;
use crate::routing::mailbox::Close;

use super::Client;
use crate::connection::End;

impl Client {
    fn refusal(&self, action: &'static str, reason_code: Option<ReasonCode>, cause: Cause) -> Refused {
        Refused {
            reason_code,
            ..Refused::action(action, &self.access, cause)
        }
    }

    /// Records a refused packet. `topic` has the tenant's prefix, or is empty if it is not known.
    #[cold]
    pub(crate) fn record_refused(&self, action: &'static str, topic: &str, code: ReasonCode, cause: Cause) {
        self.node.audit.refused(Refused {
            topic: topic.to_owned(),
            ..self.refusal(action, Some(code), cause)
        });
    }

    /// Counts and records a filter that is too long or too deep. Returns its reason code.
    pub(crate) fn refuse_long_filter(&self, filter: &str, limit: Limit) -> ReasonCode {
        self.node.metrics.exceeded(limit);
        let cause = Cause::exceeded(limit, "the topic filter is too long");
        self.record_refused("subscribe", filter, ReasonCode::TopicFilterInvalid, cause);
        ReasonCode::TopicFilterInvalid
    }

    /// Records the first filter of a SUBSCRIBE that the session has refused, and an excess of
    /// filters.
    pub(crate) fn record_invalid_filters(&self, request: &SubscribeRequest) {
        if let Some((filter, code)) = request.first_refused.clone() {
            let cause = match code {
                ReasonCode::TopicFilterInvalid => {
                    Cause::exceeded(Limit::TopicLevels, "the topic filter has too many levels")
                }
                _ => Cause::protocol(&ProtocolError::new(
                    code,
                    "this type of subscription is switched off",
                )),
            };
            self.record_refused("subscribe", &self.access.in_cluster_view(&filter), code, cause);
        }
        let filters_max = self.node.live().limits.filters_per_packet_max as usize;
        if let Some(excess) = request.entries.get(filters_max) {
            let filter = excess
                .as_ref()
                .map(|one| self.access.in_cluster_view(&one.name))
                .unwrap_or_default();
            let cause = Cause::exceeded(Limit::FiltersPerPacket, "too many topic filters in one packet");
            self.record_refused("subscribe", &filter, ReasonCode::QuotaExceeded, cause);
        }
    }

    /// Records invalid TLS records or WebSocket frames, which end the connection.
    #[cold]
    pub(crate) fn record_read_error(&self, error: &io::Error) {
        if let Some(cause) = Cause::unreadable(error) {
            let refusals = &self.node.audit.refusals;
            refusals.note(self.refusal("disconnect", None, cause));
        }
    }

    /// Records why the node closes the connection. Traces have their own event for that.
    pub(crate) fn record_end(&self, end: &End, code: Option<ReasonCode>) {
        let cause = match end {
            End::Left(_) | End::Lost | End::Closed(Close::ShuttingDown) => return,
            End::Protocol(error) => Cause::protocol(error),
            End::KeepAlive => Cause::new(
                Kind::Timeout,
                format!(
                    "no packet within 1.5 times the keep alive of {} s",
                    self.facts.keep_alive
                ),
                "check the client's network, and that its event loop is not blocked",
            ),
            End::Closed(Close::TakenOver) => {
                let by = self.handle.mailbox.taken_by();
                let from = by.map_or_else(String::new, |by| format!(" from {}", by.ip().to_canonical()));
                Cause::rejected(
                    Rejected::Takeover,
                    format!("a new connection{from} took over the client id"),
                )
            }
            End::Closed(Close::Administrative) => Cause::new(
                Kind::Operator,
                "disconnected by an operator",
                "the audit log shows the request",
            ),
            End::Closed(Close::Moving) => Cause::new(
                Kind::Operator,
                "disconnected by a drain or a rebalance",
                "let the client reconnect to another node",
            ),
            End::Closed(Close::Fenced) | End::Fault(_)
                if self.node.cluster.ops().leaving() == LeaveState::Left =>
            {
                Cause::node_left()
            }
            End::Closed(Close::Fenced) => Cause::rejected(
                Rejected::Unavailable,
                "this node lost contact with a majority of the cluster",
            ),
            End::Fault(fault) => Cause::fault(*fault),
            End::Revoked if self.origin.is_revoked() => Cause::new(
                Kind::Tls,
                "the connection's certificate, or that of its CA, was revoked in client_crl",
                "give the client a new certificate, if it is to connect again",
            ),
            End::Revoked if self.node.authenticator.still_accepts(&self.access.login) => Cause::new(
                Kind::Rule,
                "changed access rules deny a subscription or the will of the client",
                "check the last change of the access rules",
            ),
            End::Revoked => Cause::rejected(
                Rejected::Credentials,
                "the client's credentials were changed, removed or revoked",
            ),
            End::Denied => Cause::new(
                Kind::Rule,
                "a message or subscription was denied, and auth.deny_action is disconnect",
                CHECK_RULES,
            ),
            End::LoginRequired => Cause::new(
                Kind::Login,
                LOGIN_REQUIRED,
                "the cluster has users now: create one for the client with `flotilla ctl users add`",
            ),
            End::Banned(ban) => Cause::rejected(Rejected::Banned, ban.to_string()),
            End::Expired => Cause::new(
                Kind::Login,
                "the client's credentials have expired",
                "reconnect with a new token or certificate",
            ),
        };
        let refusals = &self.node.audit.refusals;
        refusals.note(self.refusal("disconnect", code, cause));
    }
}
