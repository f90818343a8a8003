//! Reads `mosquitto.db`, in which Mosquitto 1.6 to 2.1 saves sessions and retained messages.
//!
//! The file is a header followed by chunks, each with a type and a length. It has no checksum and
//! no end mark, so a changed payload or a cut between two chunks cannot be detected.

mod chunks;
mod cursor;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use chunks::ChunkReader;
use cursor::Cursor;

/// The first bytes of the file.
const MAGIC: &[u8] = b"\0\xb5\0mosquitto db";

/// The content of a file. Each message id in it is a key of `messages`.
#[derive(Debug, Clone, Default)]
pub struct Database<'a> {
    /// Whether Mosquitto wrote the file as it stopped. Otherwise, later changes are missing.
    pub is_from_shutdown: bool,
    /// Messages by their id.
    pub messages: BTreeMap<u64, Message<'a>>,
    /// Sessions by their client id.
    pub clients: BTreeMap<&'a str, Client<'a>>,
    /// Ids of the retained messages.
    pub retained: Vec<u64>,
}

/// A message as it was published.
#[derive(Debug, Clone, Default)]
pub struct Message<'a> {
    /// Topic, not validated.
    pub topic: &'a str,
    /// Payload.
    pub payload: &'a [u8],
    /// Encoded MQTT 5.0 properties, without their length and the Message Expiry Interval.
    pub properties: &'a [u8],
    /// Client id of the publisher.
    pub publisher: &'a str,
    /// QoS of the publish.
    pub qos: u8,
    /// RETAIN flag of the publish.
    pub retain: bool,
    /// Expiry in seconds since the Unix epoch. `None` if never.
    pub expires_at_s: Option<u64>,
}

/// The session of a client.
#[derive(Debug, Clone, Default)]
pub struct Client<'a> {
    /// User name. Empty if there is none, or if it is unknown.
    pub user: &'a str,
    /// Session Expiry Interval in seconds. `u32::MAX`: never.
    pub expiry_s: u32,
    /// Expiry in seconds since the Unix epoch. `None` if the interval has not begun.
    pub expires_at_s: Option<u64>,
    /// Subscriptions. Their filters are not validated.
    pub subscriptions: Vec<api::SavedSubscription>,
    /// Messages for the client, in the order of delivery.
    pub queue: Vec<QueueEntry>,
    /// Ids of the client's own QoS 2 messages that await its PUBREL.
    pub unreleased: Vec<u64>,
}

/// A message in the queue of a session.
#[derive(Debug, Clone, Default)]
pub struct QueueEntry {
    /// Id of the message.
    pub message: u64,
    /// Packet identifier. 0: none.
    pub packet_id: u16,
    /// QoS of the delivery.
    pub qos: u8,
    /// RETAIN flag of the delivery.
    pub retain: bool,
    /// Progress of the delivery.
    pub stage: Stage,
    /// Identifiers of the matching subscriptions.
    pub subscription_ids: Vec<u32>,
}

/// The progress of a delivery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Stage {
    /// The message was never sent.
    #[default]
    Queued,
    /// The client may have the message.
    Sent,
    /// The client has answered with PUBREC.
    Received,
}

/// The reason why a file cannot be read. It quotes no text of the file.
#[derive(Debug, Clone, thiserror::Error)]
#[error("byte {offset}: {problem}")]
pub struct Damage {
    /// Position of the faulty field, in bytes from the start of the file.
    pub offset: usize,
    /// Description of the fault.
    pub problem: String,
}

/// Reads a whole file. Texts and payloads are borrowed from it.
pub fn read(bytes: &[u8]) -> Result<Database<'_>, Damage> {
    let mut file = Cursor::new(bytes);
    let version = read_header(&mut file)?;
    let mut reader = ChunkReader::start(version, &mut file)?;
    while !file.rest().is_empty() {
        reader.read_next(&mut file)?;
    }
    Ok(reader.finish())
}

/// Returns the version of the format.
fn read_header(file: &mut Cursor<'_>) -> Result<u32, Damage> {
    if file.rest().is_empty() {
        return Err(file.damage("the file is empty: copy it after Mosquitto has stopped"));
    }
    if file.rest().starts_with(b"SQLite format 3") {
        return Err(file.damage(
            "this is a database of the SQLite plug-in, which cannot be imported: move over a bridge",
        ));
    }
    if !file.rest().starts_with(MAGIC) {
        return Err(file.damage(
            "this is not a database of Mosquitto: look for mosquitto.db in its `persistence_location`",
        ));
    }
    file.bytes(MAGIC.len() + 4)?; // An unused checksum follows the magic bytes.
    let version = file.u32()?;
    let advice = match version {
        0..=4 => "is older than Mosquitto 1.6: let a newer Mosquitto load and save the file",
        5 | 6 => return Ok(version),
        _ => "is newer than Mosquitto 2.1: upgrade Flotilla, or move over a bridge",
    };
    Err(file.damage(format!("version {version} of the format {advice}")))
}
