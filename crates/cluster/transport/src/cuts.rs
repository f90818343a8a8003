//! Takes large bodies out of requests and answers, and puts them back at the receiver.
//!
//! A broadcast is in one log entry for each shard, and each entry goes to several nodes. With the
//! body cut out, these calls are small. The receiver reads the body once, at the pace of the line.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cluster_proto::raft::entry::Payload;
use cluster_proto::{Cut, Publication, call_request, call_response};
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::bodies::{Bodies, Body};
use crate::error::PeerError;
use crate::limits::BODY_BYTES_MIN;

/// The search for bodies goes this deep, and skips messages with more fields.
const DEPTH_MAX: usize = 12;
const FIELDS_MAX: usize = 4096;

/// A field that may contain bodies.
pub(crate) struct Field<'a> {
    bytes: &'a mut Bytes,
    /// A log entry is no body itself: it may be large because it has many small commands.
    is_entry: bool,
}

/// A request or an answer.
pub(crate) trait Carrier {
    /// The message's log entries and payloads. Their order is a part of the protocol.
    fn fields(&mut self) -> Vec<Field<'_>>;
}

fn entry(bytes: &mut Bytes) -> Field<'_> {
    Field {
        bytes,
        is_entry: true,
    }
}

fn payloads<'a>(publications: impl Iterator<Item = &'a mut Publication>) -> Vec<Field<'a>> {
    let field = |publication: &'a mut Publication| Field {
        bytes: &mut publication.payload,
        is_entry: false,
    };
    publications.map(field).collect()
}

impl Carrier for call_request::Body {
    fn fields(&mut self) -> Vec<Field<'_>> {
        match self {
            Self::Propose(propose) => vec![entry(&mut propose.entry)],
            Self::AppendEntries(append) => {
                let entries = append
                    .entries
                    .iter_mut()
                    .filter_map(|one| match &mut one.payload {
                        Some(Payload::Normal(bytes)) => Some(entry(bytes)),
                        _ => None,
                    });
                entries.collect()
            }
            Self::PublishRetained(publish) => {
                payloads(publish.messages.iter_mut().flat_map(|one| &mut one.publication))
            }
            Self::KeepBodies(keep) => payloads(keep.bodies.iter_mut().flat_map(|one| &mut one.publication)),
            _ => Vec::new(),
        }
    }
}

impl Carrier for call_response::Body {
    fn fields(&mut self) -> Vec<Field<'_>> {
        match self {
            Self::FetchedQueues(fetched) => {
                let messages = fetched.queues.iter_mut().flat_map(|queue| &mut queue.messages);
                payloads(messages.flat_map(|one| &mut one.publication))
            }
            Self::Retained(page) => payloads(page.publications.iter_mut()),
            Self::RetainedPages(read) => {
                let pages = read.pages.iter_mut().flat_map(|page| &mut page.retained);
                payloads(pages.flat_map(|page| &mut page.publications))
            }
            Self::Records(page) => {
                let records = page.records.iter_mut().flat_map(|one| &mut one.record);
                records.map(|record| entry(&mut record.publication)).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// Moves the large bodies of a message into the store, as far as it has room. They stay there while
/// the caller holds them.
pub(crate) fn cut(message: &mut impl Carrier, store: &Arc<Bodies>) -> (Vec<Cut>, Vec<Arc<Body>>) {
    let mut cuts = Vec::new();
    let mut bodies = Vec::new();
    for (number, field) in message.fields().into_iter().enumerate() {
        let mut rest = Vec::new();
        let mut taken = 0;
        for range in bodies_in(field.bytes, 0..field.bytes.len(), DEPTH_MAX) {
            if field.is_entry && range.len() == field.bytes.len() {
                continue;
            }
            let Some(body) = store.offer(&field.bytes[range.clone()]) else {
                continue;
            };
            rest.extend_from_slice(&field.bytes[taken..range.start]);
            taken = range.end;
            cuts.push(Cut {
                field: number as u32,
                offset: rest.len() as u32,
                body: body.id,
                length: range.len() as u32,
            });
            bodies.push(body);
        }
        if taken > 0 {
            rest.extend_from_slice(&field.bytes[taken..]);
            *field.bytes = rest.into();
        }
    }
    (cuts, bodies)
}

/// Puts the bodies back where they were cut out.
pub(crate) fn join(message: &mut impl Carrier, bodies: &[(Cut, Bytes)]) -> Result<(), PeerError> {
    let mut fields = message.fields();
    for of_field in bodies.chunk_by(|(one, _), (other, _)| one.field == other.field) {
        let (first, first_body) = &of_field[0];
        let field = fields.get_mut(first.field as usize).ok_or_else(invalid)?;
        if field.bytes.is_empty() && of_field.len() == 1 {
            *field.bytes = first_body.clone();
            continue;
        }
        let mut pieces = Vec::new();
        let mut taken = 0;
        for (cut, body) in of_field {
            pieces.push(field.bytes.get(taken..cut.offset as usize).ok_or_else(invalid)?);
            pieces.push(body);
            taken = cut.offset as usize;
        }
        pieces.push(&field.bytes[taken..]);
        *field.bytes = pieces.concat().into();
    }
    Ok(())
}

pub(crate) fn invalid() -> PeerError {
    PeerError::Lost("a large body does not fit its message".to_owned())
}

/// The innermost large fields of a part of encoded protobuf, or the whole part if it has none. This
/// needs no schema. A payload that looks like protobuf is divided, too, but always in the same way.
fn bodies_in(bytes: &[u8], part: Range<usize>, depth: usize) -> Vec<Range<usize>> {
    let mut bodies = Vec::new();
    if part.len() < BODY_BYTES_MIN {
        return bodies;
    }
    if depth > 0 {
        for field in large_fields(bytes, part.clone()).unwrap_or_default() {
            bodies.extend(bodies_in(bytes, field, depth - 1));
        }
    }
    if bodies.is_empty() {
        bodies.push(part);
    }
    bodies
}

/// `None`: this part of the bytes is no protobuf message.
fn large_fields(bytes: &[u8], part: Range<usize>) -> Option<Vec<Range<usize>>> {
    let mut fields = Vec::new();
    let mut rest = &bytes[part.clone()];
    for _ in 0..FIELDS_MAX {
        if rest.is_empty() {
            return Some(fields);
        }
        let (_, wire_type) = decode_key(&mut rest).ok()?;
        let length = match wire_type {
            WireType::Varint => decode_varint(&mut rest).map(|_| 0).ok()?,
            WireType::ThirtyTwoBit => 4,
            WireType::SixtyFourBit => 8,
            WireType::LengthDelimited => prost::decode_length_delimiter(&mut rest).ok()?,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let start = part.end - rest.len();
        rest = rest.get(length..)?;
        if length >= BODY_BYTES_MIN {
            fields.push(start..start + length);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use cluster_proto::shard_command::Command;
    use cluster_proto::{Append, Propose, ShardCommand, ShardEntry};
    use prost::Message;

    use super::*;

    fn publication(payload: &[u8]) -> Publication {
        Publication {
            topic: "firmware".to_owned(),
            payload: payload.to_vec().into(),
            qos: 1,
            ..Publication::default()
        }
    }

    fn proposal(payloads: &[&[u8]]) -> call_request::Body {
        let command = |payload: &&[u8]| ShardCommand {
            fence: None,
            command: Some(Command::Append(Append {
                publication: Some(publication(payload)),
                ..Append::default()
            })),
        };
        let entry = ShardEntry {
            commands: payloads.iter().map(command).collect(),
            ..ShardEntry::default()
        };
        call_request::Body::Propose(Propose {
            entry: entry.encode_to_vec().into(),
            ..Propose::default()
        })
    }

    fn store() -> Arc<Bodies> {
        Arc::new(Bodies::new(tokio::runtime::Handle::current()))
    }

    #[tokio::test]
    async fn equal_payloads_become_one_body_and_return_to_their_places() {
        let noise: Vec<u8> = (0..100_000u32).map(|number| (number * 31 % 251) as u8).collect();
        let like_protobuf = publication(&noise).encode_to_vec();
        for payload in [noise, vec![b'x'; 100_000], like_protobuf] {
            let store = store();
            let whole = proposal(&[&payload, b"small", &payload]);
            let mut message = whole.clone();
            let (cuts, _held) = cut(&mut message, &store);
            assert!(message.encoded_len() < 200);
            assert_eq!((cuts.len(), cuts[0].body), (2, cuts[1].body));
            let bodies: Vec<_> = cuts
                .iter()
                .map(|cut| (*cut, store.content(cut.body).unwrap()))
                .collect();
            join(&mut message, &bodies).unwrap();
            assert!(message == whole);
        }
    }

    #[tokio::test]
    async fn an_entry_of_many_small_commands_stays_whole() {
        let (cuts, _) = cut(&mut proposal(&[&[7; 1000][..]; 200]), &store());
        assert_eq!(cuts, []);
    }

    #[test]
    fn a_cut_outside_its_message_is_an_error() {
        for (field, offset) in [(1, 0), (0, 1000)] {
            let cut = Cut {
                field,
                offset,
                ..Cut::default()
            };
            assert_eq!(
                join(&mut proposal(&[b"small"]), &[(cut, Bytes::new())]),
                Err(invalid())
            );
        }
    }
}
