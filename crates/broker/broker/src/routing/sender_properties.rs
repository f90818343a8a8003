//! The user properties that tell subscribers who has published a message, and when.

use std::sync::Arc;

use access::Principal;
use cluster::ClusterClock;
use mqtt_codec::Publication;
use mqtt_topic::TopicFilter;

use crate::routing::message::from_stored;

const CLIENT: &str = "sender-client-id";
const USER: &str = "sender-user";
const VIA: &str = "sender-via";
const TIME: &str = "sender-time";
/// The most properties that a message gets, including its id for receipts.
pub(crate) const ADDED_MAX: u16 = 4;

#[derive(Clone, Copy)]
pub(crate) enum Sender<'a> {
    Client(&'a Principal),
    /// The HTTP API or an integration, such as `api/billing` or `bridge/cloud`.
    Via(&'a str),
}

/// Adds the properties on the topics of `mqtt.sender_properties`. Filters include tenant prefixes.
pub(crate) struct SenderProperties {
    filters: Vec<TopicFilter>,
    clock: Arc<ClusterClock>,
}

impl SenderProperties {
    pub(crate) fn new(filters: Vec<TopicFilter>, clock: Arc<ClusterClock>) -> Self {
        Self { filters, clock }
    }

    /// Sets the sender properties. Any that the publisher has set are removed, so none is forged.
    #[inline]
    pub(crate) fn stamp(&self, publication: &mut Publication, sender: Sender<'_>) {
        if !self.covers(publication) {
            return;
        }
        let (client, user, via) = match sender {
            Sender::Client(principal) => (Some(&*principal.client_id), principal.user.as_deref(), None),
            Sender::Via(via) => (None, None, Some(via)),
        };
        let user = user.map(cluster::shown_user);
        let time = self.clock.date().unix_ms().to_string();
        replace(
            publication,
            &[
                (CLIENT, client),
                (USER, user.as_deref()),
                (VIA, via),
                (TIME, Some(&time)),
            ],
        );
    }

    /// Gives a will the time at which it is published. It was stamped at CONNECT.
    pub(crate) fn renew_time(&self, stored: &mut cluster::proto::Publication) {
        if !self.filters.is_empty()
            && let Some(mut will) = from_stored(stored)
            && self.covers(&will.publication)
        {
            replace(
                &mut will.publication,
                &[(TIME, Some(&self.clock.date().unix_ms().to_string()))],
            );
            stored.properties = will.publication.properties_wire();
        }
    }

    #[inline]
    fn covers(&self, publication: &Publication) -> bool {
        self.filters
            .iter()
            .any(|filter| filter.matches(publication.topic()))
    }
}

/// Removes the user properties with these names, and adds those that have a value.
pub fn replace(publication: &mut Publication, new: &[(&str, Option<&str>)]) {
    let mut properties = publication.properties();
    let pairs = &mut properties.user_properties;
    // Some receivers turn properties into headers, whose names have no case.
    pairs.retain(|(name, _)| !new.iter().any(|(own, _)| own.eq_ignore_ascii_case(name.trim())));
    for (name, value) in new {
        // A user name from a token may be no valid string of MQTT.
        let value = value.filter(|value| value.len() <= usize::from(u16::MAX) && !value.contains('\0'));
        pairs.extend(value.map(|value| ((*name).into(), value.into())));
    }
    let expiry = publication.message_expiry_interval();
    *publication = Publication::from_parts(publication.topic().clone(), &properties, publication.payload())
        .with_message_expiry_interval(expiry);
}
