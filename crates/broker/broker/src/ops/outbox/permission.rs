//! The last check of an outbox's messages against the access rules and the bans.
//!
//! An outbox holds messages that a shard publishes later, such as wills. A will's `author` is the
//! stored identity of its client. An `acl` is a client's own rules, from its token or the login
//! service.

use std::net::{IpAddr, Ipv4Addr};

use access::Principal;
use cluster::proto::{Author, Publication, Timer};
use cluster::{OutboxKind, OutboxMessage, RefusalKind};
use mqtt_codec::ReasonCode;
use mqtt_topic::TopicName;
use tracing::info;

use crate::auth::bans;
use crate::auth::client_access::Denied;
use crate::cause::{CHECK_RULES, Cause};
use crate::node::Node;
use crate::node::author;
use crate::observe::drops::Loss;
use crate::observe::refusals::Refused;

/// Checks a message against the current access rules. A will may be published a day after its
/// client disconnected. A timer is checked only if its user has stored claims, or had some.
pub(super) fn is_allowed(node: &Node, message: &OutboxMessage) -> bool {
    let stored = &message.publication;
    // A claim without values stands for one that was stored when the message was accepted.
    let is_owner = |author: &&Author| {
        author.claims.iter().any(|claim| claim.values.is_empty()) || has_claims(node, author.user())
    };
    let (author, timer) = match &message.kind {
        OutboxKind::Plain => (stored.author.as_deref().filter(is_owner), None),
        // A suspension discards wills, but misses delayed ones and those of a failed node.
        OutboxKind::Will(_) if bans::suspension(&node.cluster, &stored.publisher).is_some() => {
            node.metrics.lost(Loss::Banned, &stored.publisher, 1);
            return false;
        }
        OutboxKind::Will(author) => (Some(&**author), None),
        OutboxKind::Presence(_) | OutboxKind::Receipt(_) => return true,
        // The rules were checked when these were published.
        OutboxKind::Shared(_) | OutboxKind::Keyed(_) => return true,
        OutboxKind::Fired(timer) if !may_fire(node, &stored.publisher, &timer.user) => return false,
        OutboxKind::Fired(timer) => (timer.author.as_deref().filter(is_owner), Some(&**timer)),
    };
    let auth = &node.config.auth;
    let is_decided = match (author, timer) {
        (Some(author), _) => author::is_allowed_by_acl(author),
        (None, Some(timer)) => !has_claims(node, &timer.user),
        // A released QoS 2 message was checked at its PUBLISH, with an `acl` that is not known
        // here.
        (None, None) => stored.qos == 2 && (auth.has_tokens() || auth.http.url.is_some()),
    };
    is_decided || !node.authenticator.has_rules() || check_rules(node, stored, author, timer)
}

/// Whether the rules allow a message. Reports a denial.
fn check_rules(node: &Node, stored: &Publication, author: Option<&Author>, timer: Option<&Timer>) -> bool {
    let Ok(topic) = TopicName::parse(stored.topic.as_str().into()) else {
        return true;
    };
    let (tenant, client_id, topic) = node.tenants().as_written(&stored.publisher, topic);
    let authenticator = &node.authenticator;
    let (is_allowed, principal) = match author.and_then(author::principal) {
        Some(principal) => {
            let permissions = authenticator.permissions(&principal);
            (
                permissions.is_none_or(|rules| {
                    let denial = rules.denial_to_store(&topic, stored.retain, stored.timer.is_some());
                    rules.may_publish(&topic) && denial.is_none()
                }),
                principal,
            )
        }
        // The message has no stored principal, so only the user name and the client id are known.
        None => {
            let verified = match timer {
                Some(timer) => Some(&*timer.user),
                None => author.map(Author::user).filter(|user| has_claims(node, user)),
            };
            // A message whose publisher has no session is recent, so the rules have not changed.
            let of_session = || Some(node.cluster.sessions().session_info(&stored.publisher)?.user);
            let Some(user) = verified.map(str::to_owned).or_else(of_session) else {
                return true;
            };
            let nobody = Principal {
                tenant,
                ..Principal::anonymous(client_id, IpAddr::V4(Ipv4Addr::UNSPECIFIED))
            };
            let user = Principal {
                user: Some(user).filter(|user| !user.is_empty()),
                ..nobody.clone()
            };
            // A session's user name may be unverified, so check the anonymous client as well.
            let might = |who| authenticator.might_publish(who, &topic);
            (might(&user) || (verified.is_none() && might(&nobody)), user)
        }
    };
    if !is_allowed {
        let action = timer.map_or(Denied::Will, |_| Denied::Publish);
        report(node, stored, &principal, action);
    }
    is_allowed
}

fn has_claims(node: &Node, user: &str) -> bool {
    let cluster = &node.cluster;
    cluster.has_claims() && cluster.read_access(|state| !state.claims().of(user).is_empty())
}

/// Whether messages have to wait for the node's lease. Without it, the node may not know of a
/// removed value.
pub(super) fn needs_lease(node: &Node, messages: &[OutboxMessage]) -> bool {
    let is_checked = |message: &OutboxMessage| {
        matches!(message.kind, OutboxKind::Will(_) | OutboxKind::Fired(_))
            || message.publication.author.is_some()
    };
    node.cluster.has_claims() && !node.cluster.may_acknowledge() && messages.iter().any(is_checked)
}

/// Counts, logs and lists a denied message.
fn report(node: &Node, stored: &Publication, principal: &Principal, action: Denied) {
    node.metrics.denied(action);
    let user = cluster::shown_user(principal.user.as_deref().unwrap_or_default()).into_owned();
    // The address is unspecified if the message has no stored principal.
    let address = Some(principal.address.to_canonical()).filter(|address| !address.is_unspecified());
    let address = address.map(|address| address.to_string());
    if let Some(left_out) = node.audit.denials.line() {
        info!(target: "audit", event = "denied", action = action.as_str(), topic = ?stored.topic,
                client_id = ?stored.publisher, ?user, address = address.as_ref().map(tracing::field::display), left_out);
    }
    let cause = Cause::new(
        RefusalKind::Rule,
        "no access rule allows it any more",
        CHECK_RULES,
    );
    node.audit.refused(Refused {
        action: action.as_str(),
        client_id: stored.publisher.clone(),
        user,
        address: address.unwrap_or_default(),
        topic: stored.topic.clone(),
        reason_code: Some(ReasonCode::NotAuthorized),
        ..Refused::new(cause)
    });
}

/// Checks the publisher of a due timer against the current bans, and counts a drop.
fn may_fire(node: &Node, publisher: &str, user: &str) -> bool {
    let client = Some(publisher).filter(|name| !name.is_empty());
    let user = Some(user).filter(|name| !name.is_empty());
    let is_banned = bans::find_own(&node.cluster, None, user, client).is_some();
    if is_banned {
        node.metrics.lost(Loss::Banned, publisher, 1);
    }
    !is_banned
}
