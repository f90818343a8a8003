//! Audit trail for operators: refusals, denials and takeovers. Log lines are written at a limited
//! rate; recent refusals are kept, and added to the traces of their client or topic.

use std::sync::Arc;
use std::time::Duration;

use access::rules::Verdict;
use cluster::proto::{AlarmCondition, BoundToken};
use cluster::{Clock, RefusalKind};
use mqtt_codec::ReasonCode;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::auth::client_access::{ClientAccess, Denied};
use crate::cause::{CHECK_RULES, Cause};
use crate::limits::log_limit::LogLimit;
use crate::limits::refusal::Rejected;
use crate::limits::tenant_counts::TenantCounts;
use crate::net::ending_certificates::EndingCertificates;
use crate::observe::drops::Loss;
use crate::observe::metrics::Metrics;
use crate::observe::refusals::{Refusals, Refused};
use crate::observe::stories::Stories;
use crate::observe::trace::Traces;

/// Average interval between log lines about denials, and between those about refused connections.
const REFUSALS_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between log lines about connections that are refused because of the node's state.
const UNAVAILABLE_INTERVAL: Duration = Duration::from_secs(10);
/// Average interval between log lines about takeovers, and between those about protocol errors.
const TAKEOVERS_INTERVAL: Duration = Duration::from_millis(100);
/// Number of these log lines that may be written at once.
const TAKEOVERS_BURST: u32 = 50;

/// Average interval between log lines about topics that are probably mistakes, and their burst.
const DOUBTS_INTERVAL: Duration = Duration::from_secs(60);
const DOUBTS_BURST: u32 = 10;

/// Lists the API tokens that are bound to a tenant on this node.
pub(crate) type TokenLister = Box<dyn Fn(&str) -> Vec<BoundToken> + Send>;

pub(crate) struct Audit {
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    pub(crate) refusals: Refusals,
    pub(crate) stories: Stories,
    pub(crate) tenants: TenantCounts,
    pub(crate) ending_certificates: EndingCertificates,
    pub(crate) traces: Arc<Traces>,
    /// The alarm conditions that this node's metrics currently meet.
    pub(crate) conditions: Mutex<Vec<AlarmCondition>>,
    pub(crate) bound_tokens: Mutex<TokenLister>,
    pub(crate) denials: LogLimit,
    /// Limits log lines about refused connections. The authenticator logs wrong credentials itself.
    connect_refusals: LogLimit,
    /// Limits log lines about refusals that have nothing to do with their client.
    unavailable: LogLimit,
    /// Limits log lines about protocol errors and exceeded limits.
    pub(crate) protocol_errors: LogLimit,
    /// Limits log lines about connections that take over a client id, and about those that lose it.
    pub(crate) takeovers: [LogLimit; 2],
    /// Limits log lines about dead letters of groups, and about refused QoS 2 messages.
    pub(crate) dead_letters: LogLimit,
    /// Limits log lines about filters and topics that are probably mistakes.
    doubts: LogLimit,
}

impl Audit {
    pub(crate) fn new(clock: Arc<dyn Clock>, metrics: Arc<Metrics>) -> Self {
        Self {
            refusals: Refusals::new(Arc::clone(&clock)),
            stories: Stories::new(clock.now_ms()),
            tenants: TenantCounts::default(),
            traces: Arc::new(Traces::new(metrics.trace_lines_lost.clone())),
            conditions: Mutex::default(),
            bound_tokens: Mutex::new(Box::new(|_| Vec::new())),
            ending_certificates: EndingCertificates::default(),
            clock,
            metrics,
            doubts: LogLimit::with_burst(DOUBTS_INTERVAL, DOUBTS_BURST),
            denials: LogLimit::new(REFUSALS_INTERVAL),
            connect_refusals: LogLimit::new(REFUSALS_INTERVAL),
            unavailable: LogLimit::new(UNAVAILABLE_INTERVAL),
            protocol_errors: LogLimit::with_burst(TAKEOVERS_INTERVAL, TAKEOVERS_BURST),
            takeovers: std::array::from_fn(|_| LogLimit::with_burst(TAKEOVERS_INTERVAL, TAKEOVERS_BURST)),
            dead_letters: LogLimit::with_burst(TAKEOVERS_INTERVAL, TAKEOVERS_BURST),
        }
    }

    /// The limit for log lines about connections that are refused for this reason.
    pub(crate) fn connect_refusals(&self, why: Rejected) -> &LogLimit {
        match why {
            Rejected::NotReady
            | Rejected::Unavailable
            | Rejected::Busy
            | Rejected::Overload
            | Rejected::Draining => &self.unavailable,
            _ => &self.connect_refusals,
        }
    }

    /// Stores a refusal, and adds it to the traces of its client or topic.
    pub(crate) fn refused(&self, refused: Refused) {
        self.traces.refused(&refused, self.clock.now_ms());
        self.tenants.refused(refused.tenant());
        self.refusals.note(refused);
    }

    /// Logs why a filter or topic of a client will not do what it seems to.
    pub(crate) fn doubt(&self, client_id: &str, doubt: &str) {
        if let Some(left_out) = self.doubts.line() {
            warn!(
                ?client_id,
                left_out, doubt, "a client uses a topic that is hardly meant"
            );
        }
    }

    /// Counts and logs a QoS 2 message that its receiver has refused.
    pub(crate) fn declined(&self, client_id: &str, reason_code: ReasonCode) {
        self.metrics.lost(Loss::Declined, client_id, 1);
        if let Some(left_out) = self.dead_letters.line() {
            warn!(
                ?client_id,
                ?reason_code,
                left_out,
                "QoS 2 message dropped: its receiver has refused it"
            );
        }
    }

    /// Counts, stores and logs an action that the access rules denied.
    pub(crate) fn denied(&self, client: &ClientAccess, what: Denied, topic: &str) {
        self.denied_by(None, client, what, topic);
    }

    /// Like `denied`. `denial` is the deciding rule, if the caller knows it.
    pub(crate) fn denied_by(
        &self,
        denial: Option<Verdict>,
        client: &ClientAccess,
        what: Denied,
        topic: &str,
    ) {
        self.metrics.denied(what);
        let verdict = denial
            .or_else(|| client.verdict(what, topic))
            .filter(|verdict| !verdict.is_allowed)
            .unwrap_or_default();
        let client_id = client.client_id_in_cluster_view();
        let topic = client.in_cluster_view(topic);
        let principal = &client.login.principal;
        if let Some(left_out) = self.denials.line() {
            let user = cluster::shown_user(client.user().unwrap_or_default());
            info!(target: "audit", event = "denied", action = what.as_str(), ?topic, ?client_id, ?user,
                address = %principal.address, left_out);
        }
        let cause = Cause::new(RefusalKind::Rule, verdict.reason(), CHECK_RULES);
        self.refused(Refused {
            topic,
            reason_code: Some(ReasonCode::NotAuthorized),
            rule_line: verdict.line,
            ..Refused::action(what.as_str(), client, cause)
        });
    }
}
