//! The requests of a client, without their rarely used properties.

use mqtt_codec::{Packet, PacketId, Publication, Publish, QoS};
use mqtt_codec::{Subscribe, SubscribeFilter, SubscriptionOptions, Unsubscribe};

/// The first PUBLISH of a message, without a topic alias.
pub fn new_publish(publication: Publication, qos: QoS, retain: bool, packet_id: Option<PacketId>) -> Publish {
    Publish {
        dup: false,
        qos,
        retain,
        packet_id,
        topic_alias: None,
        subscription_ids: Vec::new(),
        publication,
    }
}

/// A SUBSCRIBE. `options` is called for each filter.
pub fn subscribe(
    packet_id: PacketId,
    filters: &[String],
    options: impl Fn(&str) -> SubscriptionOptions,
) -> Packet {
    let filters = filters.iter().map(|filter| SubscribeFilter {
        filter: filter.as_str().into(),
        options: options(filter),
    });
    Packet::Subscribe(Subscribe {
        packet_id,
        subscription_id: None,
        user_properties: Vec::new(),
        filters: filters.collect(),
    })
}

/// An UNSUBSCRIBE.
pub fn unsubscribe(packet_id: PacketId, filters: &[String]) -> Packet {
    Packet::Unsubscribe(Unsubscribe {
        packet_id,
        filters: filters.iter().map(|filter| filter.as_str().into()).collect(),
        user_properties: Vec::new(),
    })
}
