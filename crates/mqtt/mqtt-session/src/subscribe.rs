//! Checks each topic filter of a SUBSCRIBE before the broker handles it (MQTT 5.0 section 3.8).

use bytestring::ByteString;
use mqtt_codec::{PacketId, ReasonCode, Subscribe, SubscribeFilter, SubscriptionOptions, Unsubscribe};
use mqtt_topic::{SubscriptionFilter, TopicError};

use crate::{ProtocolError, ServerLimits};

/// A valid filter of a SUBSCRIBE.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// The filter as sent, for the client's list of subscriptions.
    pub name: ByteString,
    /// The parsed filter.
    pub filter: SubscriptionFilter,
    /// The options, with the QoS limited to the server's Maximum QoS.
    pub options: SubscriptionOptions,
    /// The subscription identifier; 0 if there is none.
    pub subscription_id: u32,
    /// Set by the broker if the subscription reads a stream. `filter` then selects among its
    /// messages.
    pub stream: Option<Box<StreamChoice>>,
}

/// The stream that a subscription reads.
#[derive(Clone, Debug)]
pub struct StreamChoice {
    /// The stream's name.
    pub name: String,
    /// The client has named a filter behind it.
    pub is_filtered: bool,
    /// The time at which a new subscription starts, in milliseconds. `None`: with the next message.
    pub from_ms: Option<u64>,
}

/// A SUBSCRIBE whose filters have been checked.
#[derive(Clone, Debug)]
pub struct SubscribeRequest {
    /// The packet id and the number of filters for each SUBACK. See [`Self::append`].
    pub packets: Vec<(PacketId, usize)>,
    /// A subscription or a reason code for each filter, in the order of the packet. [MQTT-3.8.4-6]
    pub entries: Vec<Result<Subscription, ReasonCode>>,
    /// The user property `stream-offset`.
    pub stream_offset: Option<ByteString>,
    /// Number of filters with too many levels.
    pub too_deep: usize,
    /// The first refused filter, with its reason code.
    pub first_refused: Option<(ByteString, ReasonCode)>,
}

impl SubscribeRequest {
    /// Adds the client's next SUBSCRIBE. False: handling both at once could have another result.
    pub fn append(&mut self, next: Self) -> bool {
        let is_new = |entry: &Result<Subscription, ReasonCode>| {
            entry
                .as_ref()
                .is_ok_and(|new| self.entries.iter().flatten().all(|known| known.name != new.name))
        };
        if next.stream_offset != self.stream_offset || !next.entries.iter().all(is_new) {
            return false;
        }
        self.packets.extend(next.packets);
        self.entries.extend(next.entries);
        true
    }
}

pub(crate) fn check(
    packet: Subscribe,
    limits: &ServerLimits,
    is_bridge: bool,
) -> Result<SubscribeRequest, ProtocolError> {
    if packet.subscription_id.is_some() && !limits.subscription_identifiers_available {
        let reason = ReasonCode::SubscriptionIdentifiersNotSupported;
        return Err(ProtocolError::new(
            reason,
            "subscription identifiers are not available",
        ));
    }
    let subscription_id = packet.subscription_id.unwrap_or(0);
    let mut entries = Vec::with_capacity(packet.filters.len());
    let mut too_deep = 0;
    let mut first_refused = None;
    for SubscribeFilter {
        filter: mut name,
        mut options,
    } in packet.filters
    {
        if let Some(shared) =
            mqtt_topic::queue_as_share(&name).filter(|_| limits.shared_subscription_available)
        {
            (name, options.no_local) = (shared, false);
        }
        let filter = parse(&name)?;
        if filter.share().is_some() && options.no_local {
            // [MQTT-3.8.3-4]
            return Err(ProtocolError::violation("No Local on a shared subscription"));
        }
        entries.push(match check_filter(&filter, limits) {
            Err(reason_code) => {
                too_deep += usize::from(reason_code == ReasonCode::TopicFilterInvalid);
                first_refused.get_or_insert((name, reason_code));
                Err(reason_code)
            }
            Ok(()) => Ok(Subscription {
                options: options_of(options, &filter, limits, is_bridge),
                name,
                filter,
                subscription_id,
                stream: None,
            }),
        });
    }
    let offset = packet
        .user_properties
        .into_iter()
        .find(|(name, _)| name == "stream-offset");
    Ok(SubscribeRequest {
        packets: vec![(packet.packet_id, entries.len())],
        entries,
        stream_offset: offset.map(|(_, value)| value),
        too_deep,
        first_refused,
    })
}

/// Returns an error if a filter of an UNSUBSCRIBE is invalid.
pub(crate) fn check_filters(packet: &Unsubscribe) -> Result<(), ProtocolError> {
    packet.filters.iter().try_for_each(|name| parse(name).map(drop))
}

/// Parses a filter. One that breaks the rules of sections 4.7 and 4.8.2 makes its packet malformed.
fn parse(name: &ByteString) -> Result<SubscriptionFilter, ProtocolError> {
    SubscriptionFilter::parse(name.clone()).map_err(|error| {
        let detail = match error {
            TopicError::Empty => "empty topic filter",
            TopicError::BadShareName => "$share/ without a group's name, a slash and a topic filter",
            _ => "topic filter in which + or # is not a level of its own, or # is not the last level",
        };
        ProtocolError::new(ReasonCode::MalformedPacket, detail)
    })
}

/// Refuses a valid filter that uses a disabled feature, or has too many levels.
fn check_filter(filter: &SubscriptionFilter, limits: &ServerLimits) -> Result<(), ReasonCode> {
    let plain = filter.filter();
    if filter.share().is_some() && !limits.shared_subscription_available {
        return Err(ReasonCode::SharedSubscriptionsNotSupported);
    }
    if plain.has_wildcards() && !limits.wildcard_subscription_available {
        return Err(ReasonCode::WildcardSubscriptionsNotSupported);
    }
    match plain.levels() > limits.topic_levels_max {
        true => Err(ReasonCode::TopicFilterInvalid),
        false => Ok(()),
    }
}

/// Limits the QoS, and sets No Local and Retain As Published for bridges. Before MQTT 5.0 bridges
/// cannot request these options, and without No Local their messages would loop.
fn options_of(
    asked: SubscriptionOptions,
    filter: &SubscriptionFilter,
    limits: &ServerLimits,
    is_bridge: bool,
) -> SubscriptionOptions {
    SubscriptionOptions {
        qos: asked.qos.min(limits.maximum_qos),
        no_local: asked.no_local || (is_bridge && filter.share().is_none()),
        retain_as_published: asked.retain_as_published || is_bridge,
        ..asked
    }
}
