//! The form in which streams store messages.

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
    }
}

/// The body of a command that stores a record.
pub fn record_body(record: StreamRecord) -> Publication {
    let mut body = Publication::default();
    add_record(&mut body, &record);
    body
}

/// Adds a record to such a body.
pub fn add_record(body: &mut Publication, record: &StreamRecord) {
    /// The number of `StreamBlock.records`.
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
