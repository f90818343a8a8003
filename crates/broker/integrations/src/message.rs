//! A message as targets get it.

use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use cluster::proto::{Arrival, Publication, StreamRecord};
use mqtt_codec::MessageProperties;
use mqtt_topic::TopicName;
use time::OffsetDateTime;

/// The start of the topics of receipts.
pub(crate) const RECEIPTS: &str = "$SYS/receipts/";

const OFFSET_BITS: u32 = 38;
const PARTITION_BITS: u32 = 4;

/// A message of an integration's backlog.
#[derive(Debug)]
pub struct Message {
    /// Topic, payload, properties and publisher.
    pub publication: Publication,
    pub(crate) record: StreamRecord,
    pub(crate) offset: u64,
    /// The key of a record from Kafka.
    pub(crate) key: Option<Bytes>,
    /// The tenant in whose line it waits, if the target serves tenants apart.
    pub(crate) tenant: cluster::TenantKey,
    /// It was requeued, and its topic has another retained value by now. Each attempt sets this.
    pub(crate) is_superseded: AtomicBool,
    origin: Origin,
}

/// The bits of an id that tell the partitions of all streams of all clusters apart.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origin(u64);

impl Origin {
    pub(crate) fn new(cluster: &str, stream: u64, partition: usize) -> Self {
        Self(cluster::partition_origin(
            &format!("{cluster}/{stream}"),
            partition,
        ))
    }
}

/// Properties in the form in which a message stores them.
pub(crate) fn wire_of(properties: &MessageProperties) -> Bytes {
    mqtt_codec::Publication::from_parts(TopicName::empty(), properties, Bytes::new()).properties_wire()
}

/// The first bits of SHA-256.
pub(crate) fn short_hash(bytes: &[u8]) -> u64 {
    let hash = digest(&SHA256, bytes);
    hash.as_ref()[..8]
        .iter()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

impl Message {
    /// The publisher that the payload names, if it is that of a receipt.
    pub(crate) fn publisher_in_receipt(&self) -> Option<String> {
        let receipt: serde_json::Value = serde_json::from_slice(&self.publication.payload).ok()?;
        receipt["publisher"].as_str().map(str::to_owned)
    }

    /// The error has the record, which is damaged.
    pub(crate) fn new(origin: Origin, offset: u64, record: StreamRecord) -> Result<Self, StreamRecord> {
        match cluster::publication_of(&record) {
            Ok(publication) => Ok(Self::of_parts(origin, offset, record, publication)),
            Err(_) => Err(record),
        }
    }

    /// A message that is in no backlog.
    pub(crate) fn unstored(publication: Publication, offset: u64, now_ms: u64) -> Self {
        let record = cluster::record_of(&publication, now_ms);
        Self::of_parts(Origin::default(), offset, record, publication)
    }

    fn of_parts(origin: Origin, offset: u64, record: StreamRecord, publication: Publication) -> Self {
        Self {
            record,
            publication,
            offset,
            key: None,
            tenant: cluster::TenantKey::NONE,
            is_superseded: AtomicBool::new(false),
            origin,
        }
    }

    /// A record from a partition in Kafka, with its key.
    pub(crate) fn consumed_from(self, partition: i32, key: Option<Bytes>) -> Self {
        let name = format!("{}/{partition}", self.publication.topic);
        Self {
            origin: Origin::new(&name, 0, 0),
            key,
            ..self
        }
    }

    /// The place and time at which the message was first stored, before any requeue or restore.
    pub(crate) fn arrival(&self) -> Arrival {
        let mut arrival = self.record.arrival.unwrap_or(Arrival {
            origin: 0,
            offset: self.offset,
            at_ms: self.record.date().unix_ms(),
        });
        if arrival.origin == 0 {
            arrival.origin = self.origin.0;
        }
        arrival
    }

    /// A UUID of version 7: the time, origin and offset of the arrival. It never changes.
    pub fn id(&self) -> String {
        let arrival = self.arrival();
        let offset = u128::from(arrival.offset) & ((1 << OFFSET_BITS) - 1);
        let rest = u128::from(arrival.origin) << OFFSET_BITS | offset;
        let time = self.time_ms();
        // The version and the variant split the other 74 bits into 12 and 62.
        let version = 0x7000 | (rest >> 62) as u16;
        let variant = 1 << 63 | rest as u64 & (u64::MAX >> 2);
        let mut id = String::with_capacity(36);
        // Writing to a String cannot fail.
        let _ = write!(
            id,
            "{:08x}-{:04x}-{version:04x}-{:04x}-{:012x}",
            (time >> 16) as u32,
            time as u16,
            variant >> 48,
            variant & 0xFFFF_FFFF_FFFF
        );
        id
    }

    /// The time of arrival, in milliseconds since the Unix epoch.
    pub(crate) fn time_ms(&self) -> u64 {
        self.arrival().at_ms
    }

    /// A number below a million that tells apart the rows which arrive in one millisecond, if a
    /// message has up to `rows` of them.
    pub(crate) fn serial(&self, row: u64, rows: u64) -> u64 {
        let partitions = 1 << PARTITION_BITS;
        let arrival = self.arrival();
        let message = arrival.offset % (1_000_000 / partitions / rows);
        (message * rows + row % rows) * partitions + arrival.origin % partitions
    }

    /// The time of arrival in RFC 3339.
    pub(crate) fn time(&self) -> String {
        let at = OffsetDateTime::from_unix_timestamp((self.time_ms() / 1000) as i64);
        let at = at.unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let (year, month, day) = at.to_calendar_date();
        let month = month as u8;
        let (hour, minute, second) = at.to_hms();
        let milli = self.time_ms() % 1000;
        format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
    }

    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        (1..=now_ms).contains(&self.record.expires_at_ms)
    }

    /// The seconds until it expires, at least one.
    pub(crate) fn expiry_s(&self, now_ms: u64) -> Option<u32> {
        let expires_at_ms = self.publication.expires_at_ms;
        (expires_at_ms != 0).then(|| expires_at_ms.saturating_sub(now_ms).div_ceil(1000).max(1) as u32)
    }

    /// Whether it was a dead letter. A requeue renews the date of a message, and a restore does not.
    pub(crate) fn is_requeued(&self) -> bool {
        self.time_ms() != self.record.date().unix_ms()
    }

    /// Whether its copies may set a retained value.
    pub(crate) fn may_retain(&self) -> bool {
        !self.is_superseded.load(Relaxed)
    }

    /// Whether it deletes a retained message.
    pub(crate) fn is_deletion(&self) -> bool {
        self.publication.retain && self.publication.payload.is_empty()
    }

    pub(crate) fn user(&self) -> Option<&str> {
        Some(self.record.user.as_str()).filter(|user| !user.is_empty())
    }

    pub(crate) fn properties(&self) -> MessageProperties {
        let wire = self.publication.properties.clone();
        mqtt_codec::Publication::with_properties(TopicName::empty(), wire, None, Bytes::new()).properties()
    }

    pub(crate) fn size(&self) -> usize {
        self.record.publication.len()
    }

    /// A message for tests.
    #[cfg(test)]
    pub(crate) fn example(offset: u64, client: &str, topic: &str, payload: &[u8]) -> Self {
        let publication = Publication {
            topic: topic.to_owned(),
            payload: Bytes::copy_from_slice(payload),
            publisher: client.to_owned(),
            qos: 1,
            ..Publication::default()
        };
        Self::unstored(publication, offset, 1_772_352_000_007)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn id_time_and_serial_number_follow_the_arrival() {
        let record = Message::example(0, "c", "t", b"").record;
        let home = Origin::new("a", 1, 2);
        let first = Message::new(home, 5, record.clone()).unwrap();
        assert_eq!(first.id(), "019ca869-5007-7e93-90fc-388000000005");
        for (place, origin) in [(home, 0), (Origin::new("b", 3, 0), home.0)] {
            let moved = StreamRecord {
                arrival: Some(Arrival {
                    origin,
                    ..first.arrival()
                }),
                stored_at_ms: 1,
                ..record.clone()
            };
            let moved = Message::new(place, 99, moved).unwrap();
            assert_eq!(moved.id(), first.id());
            assert_eq!(moved.time(), first.time());
            assert_eq!(moved.serial(0, 1), first.serial(0, 1));
        }
    }

    #[test]
    fn serial_numbers_differ_by_partition_offset_and_row() {
        let record = Message::example(0, "c", "t", b"").record;
        let mut serials = BTreeSet::new();
        for (partition, offset) in
            (0..16).flat_map(|partition| (600..700).map(move |offset| (partition, offset)))
        {
            let message = Message::new(Origin::new("a", 1, partition), offset, record.clone()).unwrap();
            serials.extend([0, 1, 99].map(|row| message.serial(row, 100)));
        }
        assert!(serials.len() == 16 * 100 * 3 && serials.last() < Some(&1_000_000));
    }

    #[test]
    fn an_id_is_a_uuid_with_the_time_and_differs_by_cluster_stream_partition_and_offset() {
        let id = |cluster, stream, partition, offset| {
            let record = Message::example(0, "c", "t", b"").record;
            Message::new(Origin::new(cluster, stream, partition), offset, record)
                .unwrap()
                .id()
        };
        let plain = Message::example(5, "c", "t", b"");
        assert_eq!(plain.id(), "019ca869-5007-7000-8000-000000000005");
        assert_eq!(plain.time(), "2026-03-01T08:00:00.007Z");
        let ids = [
            id("a", 1, 0, 0),
            id("b", 1, 0, 0),
            id("a", 2, 0, 0),
            id("a", 1, 15, 0),
            id("a", 1, 0, 1 << 37),
        ];
        assert_eq!(BTreeSet::from(ids.clone()).len(), 5);
        assert!(
            ids.iter()
                .all(|id| id.len() == 36 && id.starts_with("019ca869-5007-7")),
            "{ids:?}"
        );
    }
}
