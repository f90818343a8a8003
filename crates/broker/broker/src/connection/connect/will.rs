//! Checks the will of a CONNECT against rules and limits, like a message that is published now.

use std::pin::pin;
use std::sync::Arc;

use access::rules::Verdict;
use admission::Priority;
use cluster::{fault, proto};
use config::DeniedWill;
use mqtt_codec::{ReasonCode, Will};
use mqtt_session::Handshake;
use mqtt_topic::{TopicFilter, TopicName};

use super::{Origin, PendingConnection, Refusal, SHORT_OF_MEMORY, rejection_of};
use crate::auth::client_access::{ClientAccess, Denied};
use crate::cause::Cause;
use crate::connection::asking::OwnWill;
use crate::connection::attachment::will_grace_s;
use crate::limits::decision::NotStored;
use crate::limits::owner::Owner;
use crate::limits::refusal::{Limited, Rejected, SHORT_OF_DISK};
use crate::net::Stream;
use crate::node::Node;
use crate::node::author;
use crate::node::entrance::{Candidate, Source};
use crate::observe::refusals::Refused;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::to_owned;
use crate::routing::position::Position;
use crate::routing::sender_properties::Sender;

pub(super) struct CheckedWill {
    /// The parts that the client's rights apply to.
    pub(super) own: OwnWill,
    /// The topic with the tenant's prefix.
    pub(super) topic: TopicName,
    /// Whether its topic has a grace. `stored` has none while some nodes would ignore it.
    pub(super) has_grace: bool,
    pub(super) stored: proto::Will,
}

impl<S: Stream> PendingConnection<'_, S> {
    /// Returns `None` if the will is denied and dropped. `client` has the tenant's prefix.
    pub(super) async fn check_will(
        &mut self,
        will: &Will,
        handshake: &Handshake,
        access: &ClientAccess,
        client: &str,
    ) -> Result<Option<Box<CheckedWill>>, Refusal> {
        let origin = self.origin.clone();
        self.unless_gone(pin!(check(self.node, &origin, will, handshake, access, client)))
            .await?
    }
}

async fn check(
    node: &Arc<Node>,
    origin: &Origin,
    will: &Will,
    handshake: &Handshake,
    access: &ClientAccess,
    client: &str,
) -> Result<Option<Box<CheckedWill>>, Refusal> {
    let refuse = |code, detail| Refusal::new(Rejected::Will, code, detail);
    let mut will = will.clone();
    let mut timer = node
        .take_timer(client, &mut will.publication)
        .map_err(|reason| refuse(ReasonCode::TopicNameInvalid, reason))?;
    let own = OwnWill::new(node, &will);
    let denial = access.denial_to_store(&own.topic, will.retain, timer.is_some());
    if !authorize(node, origin, &own, denial, access).await? {
        return Ok(None);
    }
    let principal = &access.login.principal;
    let of_owner = || author::of_owner(node, principal, &own.topic, will.qos, will.retain);
    let mut author = author::of_message(principal, &own.topic, will.qos, will.retain);
    if !author::fits(&author) {
        author = of_owner().unwrap_or_else(|| author::name_only(principal));
    }
    if let Some(timer) = &mut timer {
        timer.author = of_owner();
    }
    if let Some(tenant) = &access.tenant {
        let entered = tenant.enter(will.publication, node.topic_bounds(), &mut None);
        will.publication =
            entered.map_err(|error| Refusal::Answer(rejection_of(node, &error, Rejected::Will), error))?;
    }
    let mut message = LiveMessage {
        timer,
        ..LiveMessage::new(will.publication.clone(), will.qos, will.retain)
    };
    let owner = access.owner(&node.live().limits);
    node.complete(
        &mut message,
        Sender::Client(&access.login.principal),
        Some(&owner),
    );
    node.check_text(client, &message)
        .map_err(|reason| refuse(ReasonCode::TopicNameInvalid, reason))?;
    // The expiry starts when the will is published.
    message.expires_at = None;
    if !admit(node, &mut message, &owner, handshake, access, client).await? {
        return Ok(None);
    }
    let has_grace = has_grace(node, will.publication.topic());
    let stored = proto::Will {
        grace_s: if has_grace {
            will_grace_s(&node.config.mqtt)
        } else {
            0
        },
        publication: Some(Position::WILL.stamp(to_owned(&message, client, &owner))),
        delay_s: will.delay_interval.min(node.live().session.will_delay_max),
        message_expiry_s: message.publication.message_expiry_interval().unwrap_or(0),
        // The author is stored even without rules: one may be added before the will is due.
        author: Some(author),
    };
    Ok(Some(Box::new(CheckedWill {
        own,
        topic: will.publication.topic().clone(),
        has_grace,
        stored,
    })))
}

/// Whether a will gets `mqtt.will_grace`. `topic` has the tenant's prefix.
fn has_grace(node: &Node, topic: &TopicName) -> bool {
    fault!(node.cluster.faults(), skips_will_grace => return false);
    let covers =
        |text: &String| TopicFilter::parse(text.as_str().into()).is_ok_and(|filter| filter.matches(topic));
    node.config.mqtt.will_grace_topics.iter().any(covers)
}

/// Checks the quotas and the room for a will. Returns false if the client connects without it.
async fn admit(
    node: &Node,
    message: &mut LiveMessage,
    owner: &Owner,
    handshake: &Handshake,
    access: &ClientAccess,
    client: &str,
) -> Result<bool, Refusal> {
    let source = Source::Will {
        tenant: access.tenant.as_deref(),
        is_persistent: handshake.session_expiry_interval > 0,
    };
    let owner = message.has_owner().then_some(owner);
    // Boxed, because a connection's future is kept small.
    let admitted = Box::pin(node.admit_one(Candidate {
        source,
        message,
        owner,
    }))
    .await;
    let (rejected, code, detail) = match admitted.map_err(NotStored::limit) {
        Ok(()) => return Ok(true),
        Err(limited @ Limited::StoredPerTenant) if message.is_optional_will() => {
            node.audit.refused(Refused {
                action: Denied::Will.as_str(),
                client_id: client.to_owned(),
                topic: message.publication.topic().as_str().to_owned(),
                ..Refused::new(Cause::limited(limited))
            });
            return Ok(false);
        }
        Err(Limited::Disk) => (Rejected::Disk, ReasonCode::QuotaExceeded, SHORT_OF_DISK),
        Err(Limited::Overload) => (Rejected::Overload, ReasonCode::ServerBusy, SHORT_OF_MEMORY),
        Err(limited) => (Rejected::Will, ReasonCode::QuotaExceeded, limited.lack_of_room()),
    };
    Err(Refusal::new(rejected, code, detail))
}

/// Returns false if the client connects without its will.
async fn authorize(
    node: &Arc<Node>,
    origin: &Origin,
    will: &OwnWill,
    denial: Option<Verdict>,
    access: &ClientAccess,
) -> Result<bool, Refusal> {
    if denial.is_none() {
        let is_allowed = will.is_allowed(node, access, origin, Priority::New).await;
        if is_allowed.ok_or_else(Refusal::undecided)? {
            return Ok(true);
        }
    }
    node.audit
        .denied_by(denial, access, Denied::Will, will.topic.as_str());
    if node.config.auth.denied_will == DeniedWill::Drop {
        return Ok(false);
    }
    Err(Refusal::new(
        Rejected::Will,
        ReasonCode::NotAuthorized,
        "the client may not publish to the topic of its will",
    ))
}
