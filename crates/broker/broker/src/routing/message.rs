//! Conversion of messages between their MQTT form and the form in the replicated state.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytestring::ByteString;
use cluster::proto;
use mqtt_codec::{Publication, QoS};
use mqtt_topic::TopicName;

use crate::limits::owner::Owner;
use crate::routing::mailbox::LiveMessage;

/// The time in which a message with the expiry 0 has to reach the connected subscribers.
pub(crate) const ZERO_EXPIRY_MS: u64 = 5_000;

/// Expiry of a message that arrived at `now_ms`, in milliseconds since the Unix epoch.
pub(crate) fn expires_at(publication: &Publication, now_ms: u64) -> Option<NonZeroU64> {
    let seconds = publication.message_expiry_interval()?;
    NonZeroU64::new(now_ms + u64::from(seconds) * 1000)
}

/// Converts a message for the replicated state.
pub(crate) fn to_stored(message: &LiveMessage, publisher: &str) -> proto::Publication {
    proto::Publication {
        topic: message.publication.topic().as_str().to_owned(),
        properties: message.publication.properties_wire(),
        payload: message.publication.payload(),
        qos: u32::from(message.qos as u8),
        retain: message.retain,
        expires_at_ms: message.expires_at.map_or(0, u64::from),
        publisher: publisher.to_owned(),
        timer: message.timer.clone(),
        has_default_expiry: message.has_default_expiry,
        has_zero_expiry: message.has_zero_expiry(),
        ..proto::Publication::default()
    }
}

/// Converts a message for the replicated state. If it is retained, it counts towards its owner's
/// quota.
pub(crate) fn to_owned(message: &LiveMessage, publisher: &str, owner: &Owner) -> proto::Publication {
    let owner = if message.retain { owner.name.as_str() } else { "" };
    proto::Publication {
        owner: owner.to_owned(),
        ..to_stored(message, publisher)
    }
}

/// Converts a message from the replicated state. Returns `None` if its topic is invalid, as in a
/// placeholder that only keeps a QoS 2 packet id in use.
pub(crate) fn from_stored(stored: &proto::Publication) -> Option<LiveMessage> {
    let topic = TopicName::parse(ByteString::from(stored.topic.as_str())).ok()?;
    let expires_at = NonZeroU64::new(stored.expires_at_ms);
    // The 1 only marks that the message expires. Each delivery computes the remaining interval.
    let interval = if stored.has_zero_expiry {
        Some(0)
    } else {
        expires_at.map(|_| 1)
    };
    let publication =
        Publication::with_properties(topic, stored.properties.clone(), interval, stored.payload.clone());
    Some(LiveMessage {
        publication,
        qos: qos_of(stored.qos),
        retain: stored.retain,
        expires_at,
        timer: stored.timer.clone(),
        is_charged: false,
        has_default_expiry: stored.has_default_expiry,
    })
}

/// The login of a client with this user name, as integrations show it.
pub(crate) fn login_of(user: &str) -> Arc<proto::Login> {
    Arc::new(proto::Login {
        user: cluster::shown_user(user).into_owned(),
        is_bridge: false,
    })
}

/// A stored QoS; anything above 2 is 2.
pub(crate) fn qos_of(value: u32) -> QoS {
    match value {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}
