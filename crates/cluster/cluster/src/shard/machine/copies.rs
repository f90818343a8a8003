//! Copies of sessions for a backup, read from this replica. A backup is a sequence of *parts*: one
//! for a session, and then one for each of its queued messages. A `SessionPlace` is the cursor.

use cluster_proto::{RestoreMessage, RestoreSession, SessionCopies, SessionPart, SessionPlace, session_part};
use cluster_state::{MessageCopy, SessionCopy};
use prost::Message;
use storage::StorageError;

use super::Shard;
use super::bodies::DecodedEntry;

/// Limits for one answer. The last part may exceed them.
const PARTS_MAX: usize = 500;
const BYTES_MAX: usize = 1 << 20;

impl Shard {
    /// The next parts of a backup, starting at a place. May read from disk. A session's own part
    /// reflects one log entry. Its messages are the ones queued at that point, except those
    /// acknowledged before they are read.
    ///
    /// # Errors
    /// A message cannot be read. Without it, the backup would look complete but not be.
    pub(crate) fn session_copies(
        &self,
        mut place: SessionPlace,
        now_ms: u64,
    ) -> Result<SessionCopies, StorageError> {
        if let Some(after) = &place.keys_after {
            let keys = self.read(|state| state.key_copies(after, PARTS_MAX));
            place.keys_after = keys.last().map(|last| last.key.clone());
            let parts = keys.into_iter().map(session_part::Part::Key).map(part).collect();
            let next = place.keys_after.is_some().then_some(place);
            return Ok(SessionCopies { parts, next });
        }
        let mut parts = Vec::new();
        let mut bytes = 0;
        let mut entry = DecodedEntry::default();
        while parts.len() < PARTS_MAX && bytes < BYTES_MAX {
            if place.from_sequence >= place.end_sequence {
                let next =
                    self.read(|state| state.session_copy_after(&place.client, place.with_wills, now_ms));
                let Some(session) = next else {
                    return Ok(SessionCopies { parts, next: None });
                };
                place = SessionPlace {
                    client: session.client.to_string(),
                    from_sequence: 0,
                    end_sequence: session.next_sequence,
                    ..place
                };
                let session = session_part(session, now_ms);
                bytes += session.encoded_len();
                parts.push(part(session_part::Part::Session(session)));
                continue;
            }
            let copies = self.read(|state| {
                let messages = PARTS_MAX - parts.len();
                let room = BYTES_MAX - bytes;
                state.message_copies(&place.client, place.from_sequence, messages, room)
            });
            let Some(last) = copies.last().map(|copy| copy.item.sequence) else {
                place.from_sequence = place.end_sequence;
                continue;
            };
            place.from_sequence = last + 1;
            for copy in copies
                .into_iter()
                .filter(|copy| copy.item.sequence < place.end_sequence)
            {
                // A message that was acknowledged meanwhile has no body, and is skipped.
                if let Some(message) = self.message_part(&place.client, copy, &mut entry)? {
                    bytes += message.encoded_len();
                    parts.push(part(session_part::Part::Message(Box::new(message))));
                }
            }
        }
        Ok(SessionCopies {
            parts,
            next: Some(place),
        })
    }

    fn message_part(
        &self,
        client: &str,
        copy: MessageCopy,
        entry: &mut DecodedEntry,
    ) -> Result<Option<RestoreMessage>, StorageError> {
        let item = copy.item;
        let Some(publication) = self.body(item.message, entry)? else {
            return Ok(None);
        };
        Ok(Some(RestoreMessage {
            backup: 0,
            client: client.to_owned(),
            sequence: item.sequence,
            publication: Some(publication),
            qos: u32::from(item.qos),
            retain: item.retain,
            subscription_ids: item.subscription_ids,
            share_filter: copy.share_filter.unwrap_or_default(),
            received: item.received,
            missed: item.missed,
            is_reported: copy.is_reported,
            ..RestoreMessage::default()
        }))
    }
}

fn part(part: session_part::Part) -> SessionPart {
    SessionPart { part: Some(part) }
}

fn session_part(session: SessionCopy, now_ms: u64) -> RestoreSession {
    let left_ms = session.expires_at_ms.map(|at| at.saturating_sub(now_ms));
    let left_s = left_ms.map(|left| u32::try_from(left.div_ceil(1000)).unwrap_or(u32::MAX));
    RestoreSession {
        client: session.client.to_string(),
        user: session.user,
        session_expiry_s: session.session_expiry_s,
        expires_in_s: left_s.unwrap_or(session.session_expiry_s),
        subscriptions: session.subscriptions,
        next_sequence: session.next_sequence,
        sent_before: session.sent_before,
        missed_at_end: session.missed_at_end,
        streams: session.streams,
        will: session.will.map(Box::new),
        ..RestoreSession::default()
    }
}
