//! The form in which streams store messages.

use aws_lc_rs::digest::{SHA256, digest};
use cluster_proto::{Publication, StreamRecord};
use cluster_state::placement::key_of;
use prost::Message;

/// The record of a message that is stored at this time.
pub fn record_of(publication: &Publication, stored_at_ms: u64) -> StreamRecord {
    StreamRecord {
        stored_at_ms,
        expires_at_ms: publication.expires_at_ms,
        publisher_key: key_of(&publication.publisher),
        topic_key: key_of(&publication.topic),
        publication: publication.encode_to_vec().into(),
        user: String::new(),
        arrival: None,
        date_ms: 0,
    }
}

/// The number that identifies a partition in `Arrival::origin`: 32 bits of a hash of `stream`, and
/// four for the partition. `stream` is the cluster's id and the stream's id, joined by a slash.
pub fn partition_origin(stream: &str, partition: usize) -> u64 {
    let hash = digest(&SHA256, stream.as_bytes());
    let bytes = hash.as_ref()[4..8].iter();
    bytes.fold(0_u64, |number, byte| number << 8 | u64::from(*byte)) << 4 | partition as u64
}

/// The body of a command that stores a record.
pub fn record_body(record: StreamRecord) -> Publication {
    let mut body = Publication::default();
    add_record(&mut body, &record);
    body
}

/// Appends a record to a command's body, whose payload is an encoded `StreamBlock`.
pub fn add_record(body: &mut Publication, record: &StreamRecord) {
    /// The Protobuf field number of `StreamBlock.records`.
    const RECORDS: u32 = 1;
    let mut block = Vec::from(std::mem::take(&mut body.payload));
    block.reserve(prost::encoding::message::encoded_len(RECORDS, record));
    prost::encoding::message::encode(RECORDS, record, &mut block);
    body.payload = block.into();
}

/// The message of a record.
///
/// # Errors
/// The record is damaged.
pub fn publication_of(record: &StreamRecord) -> Result<Publication, prost::DecodeError> {
    Publication::decode(record.publication.clone())
}
