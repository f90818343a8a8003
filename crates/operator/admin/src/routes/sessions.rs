//! Backup and restore of sessions for the API. A backup reads all shards one after the other,
//! whichever node is asked.

use api::encoding::{Encoding, decode, encode, to_base64};
use api::{Items, SavedSessionsQuery, SavedStreamReader, SavedWill};
use api::{
    Restore, RestoreOutcome, RestoreResult, SavedMessage, SavedSession, SavedSubscription, SessionLine,
    SessionLines,
};
use axum::Extension;
use broker::operator::Restored;
use cluster::proto::{
    KeyCopy, Publication, RestoreMessage, RestoreSession, SavedLine, SessionPart, SessionPlace,
    StreamPosition, Subscription, Will, session_part::Part,
};
use cluster::{Date, ShardId};
use prost::Message;

use super::saved::{
    Lines, decode_author, decode_content, expiry_ms, lifetime_s, parse_backup_id, properties_text,
};
use crate::access::Granted;
use crate::error::AdminError;
use crate::http::{BatchReply, Json, Query, Reply, batch_status, check_count};
use crate::node::ThisNode;

pub(crate) async fn save_sessions(
    this: ThisNode,
    Extension(granted): Extension<Granted>,
    Query(query): Query<SavedSessionsQuery>,
) -> Reply<SessionLines> {
    let operator = this.ready()?;
    let (shard, mut place) = match query.after.as_str() {
        "" => (0, SessionPlace::default()),
        after => {
            let place =
                parse_position(after).filter(|(shard, _)| *shard < operator.cluster().shards().count());
            place.ok_or_else(|| AdminError::wrong_cursor("part"))?
        }
    };
    place.with_wills = query.with_wills;
    if query.only_keys {
        place.keys_after = Some(hex::decode(&place.client).unwrap_or_default().into());
    }
    let ops = operator.cluster().ops();
    let copies = ops.session_copies(ShardId(shard), place).await;
    let mut copies = copies.map_err(|error| AdminError::Unavailable(format!("shard {shard}: {error}")))?;
    let now_ms = operator.now_ms();
    for reader in readers(&mut copies.parts) {
        reader.from_ms = operator.date_of(reader.from_ms).unix_ms();
        let stream = operator.cluster().streams().find(&reader.stream_name);
        if stream.is_none_or(|stream| stream.id != reader.stream) {
            reader.offsets.clear();
        }
    }
    for time_ms in times(&mut copies.parts) {
        *time_ms = operator.date_of(*time_ms).unix_ms();
    }
    let next = match copies.next {
        Some(place) => Some(format_position(shard, &place)),
        None if shard + 1 < operator.cluster().shards().count() => {
            Some(format_position(shard + 1, &SessionPlace::default()))
        }
        None => None,
    };
    for part in &copies.parts {
        if let Some(Part::Session(session)) = &part.part {
            granted.permit_user_name(&session.user)?;
        }
    }
    let parts = copies.parts.into_iter().filter_map(|part| part.part);
    Ok(Json(SessionLines {
        items: parts.map(|part| line_of(part, now_ms)).collect(),
        next,
    }))
}

pub(crate) async fn restore_sessions(
    this: ThisNode,
    Lines(lines): Lines,
    Json(restore): Json<Restore>,
) -> BatchReply<RestoreOutcome> {
    check_count(restore.items.len(), "lines")?;
    let operator = this.ready()?;
    let backup = parse_backup_id(&restore.backup)?;
    let now_ms = operator.now_ms();
    let names: Vec<_> = restore.items.iter().map(name_of).collect();
    let items = restore.items.into_iter().enumerate();
    let parts = items.map(|(index, item)| part_of(item, lines.get(index).copied(), now_ms));
    let mut parts = parts
        .collect::<Result<Vec<_>, _>>()
        .map_err(AdminError::Invalid)?;
    for reader in readers(&mut parts) {
        reader.from_ms = operator
            .cluster()
            .clock()
            .start_of(Date::from_unix_ms(reader.from_ms));
        // No stream has the id 0, so one that is declared later is read from its start.
        let stream = operator.cluster().streams().find(&reader.stream_name);
        reader.stream = stream.map_or(0, |stream| stream.id);
    }
    for time_ms in times(&mut parts) {
        *time_ms = operator.time_of(Date::from_unix_ms(*time_ms)).max(1);
    }
    let outcomes = operator.restore(backup, parts).await;
    let views = names
        .into_iter()
        .zip(outcomes)
        .map(|((client_id, sequence), outcome)| {
            let (outcome, reason) = result_of(outcome);
            RestoreOutcome {
                client_id,
                sequence,
                outcome,
                reason,
            }
        });
    let items: Vec<_> = views.collect();
    // Sessions that exist already do not count as failures.
    let any = |wanted| items.iter().any(|item| item.outcome == wanted);
    let status = batch_status(any(RestoreResult::Failed), any(RestoreResult::Refused));
    Ok((status, Json(Items { items })))
}

/// Formats a position within a backup for the parameter `after`. The client id comes last, since it
/// may contain any character.
fn format_position(shard: u16, place: &SessionPlace) -> String {
    let key = place.keys_after.as_ref().map(hex::encode);
    let last = key.as_ref().unwrap_or(&place.client);
    format!("{shard}.{}.{}.{last}", place.from_sequence, place.end_sequence)
}

fn parse_position(after: &str) -> Option<(u16, SessionPlace)> {
    let mut parts = after.splitn(4, '.');
    let shard = parts.next()?.parse().ok()?;
    let place = SessionPlace {
        from_sequence: parts.next()?.parse().ok()?,
        end_sequence: parts.next()?.parse().ok()?,
        client: parts.next()?.to_owned(),
        ..SessionPlace::default()
    };
    Some((shard, place))
}

fn line_of(part: Part, now_ms: u64) -> SessionLine {
    match part {
        Part::Key(key) => SessionLine::Key(to_base64(&key.encode_to_vec())),
        Part::Session(session) => SessionLine::Session(SavedSession {
            client_id: session.client,
            user: session.user,
            session_expiry_s: session.session_expiry_s,
            expires_in_s: session.expires_in_s,
            next_sequence: session.next_sequence,
            sent_before: session.sent_before,
            missed_at_end: Some(session.missed_at_end).filter(|missed| *missed > 0),
            subscriptions: session.subscriptions.into_iter().map(saved).collect(),
            streams: session.streams.into_iter().map(saved_reader).collect(),
            will: session.will.map(|will| saved_will(*will)),
        }),
        Part::Message(message) => {
            let publication = message.publication.unwrap_or_default();
            let (payload, encoding) = encode(&publication.payload);
            SessionLine::Message(SavedMessage {
                client_id: message.client,
                sequence: message.sequence,
                properties: properties_text(&publication),
                expires_in_s: lifetime_s(&publication, now_ms),
                queued_at_ms: Some(publication.as_of_ms).filter(|time_ms| *time_ms > 0),
                topic: publication.topic,
                payload,
                encoding,
                published_qos: publication.qos as u8,
                published_retain: publication.retain,
                publisher: publication.publisher,
                qos: message.qos as u8,
                retain: message.retain,
                subscription_ids: message.subscription_ids,
                share: Some(message.share_filter).filter(|share| !share.is_empty()),
                received: message.received,
                missed: Some(message.missed).filter(|missed| *missed > 0),
                is_reported: message.is_reported,
            })
        }
    }
}

fn part_of(item: SessionLine, line: Option<SavedLine>, now_ms: u64) -> Result<SessionPart, String> {
    let part = match item {
        SessionLine::Session(session) => Part::Session(RestoreSession {
            will: session
                .will
                .map(|will| will_of(will, &session.client_id).map(Box::new))
                .transpose()?,
            client: session.client_id,
            user: session.user,
            session_expiry_s: session.session_expiry_s,
            expires_in_s: session.expires_in_s,
            subscriptions: session.subscriptions.into_iter().map(subscription).collect(),
            streams: session.streams.into_iter().map(reader_position).collect(),
            next_sequence: session.next_sequence,
            sent_before: session.sent_before,
            missed_at_end: session.missed_at_end.unwrap_or(0),
            line,
            ..RestoreSession::default()
        }),
        SessionLine::Message(message) => Part::Message(Box::new(message_of(message, line, now_ms)?)),
        SessionLine::Key(text) => {
            let key = decode(&text, Encoding::Base64).and_then(|bytes| KeyCopy::decode(&bytes[..]).ok());
            Part::Key(key.ok_or("`key` is damaged")?)
        }
    };
    Ok(SessionPart { part: Some(part) })
}

fn message_of(message: SavedMessage, line: Option<SavedLine>, now_ms: u64) -> Result<RestoreMessage, String> {
    let content = decode_content(&message.payload, message.encoding, message.properties.as_deref());
    let (payload, properties) =
        content.map_err(|reason| format!("`{}`, {}: {reason}", message.client_id, message.sequence))?;
    let publication = Publication {
        topic: message.topic,
        properties,
        payload,
        qos: message.published_qos.into(),
        retain: message.published_retain,
        expires_at_ms: expiry_ms(message.expires_in_s, now_ms),
        publisher: message.publisher,
        as_of_ms: message.queued_at_ms.unwrap_or(0),
        ..Publication::default()
    };
    Ok(RestoreMessage {
        client: message.client_id,
        sequence: message.sequence,
        publication: Some(publication),
        qos: message.qos.into(),
        retain: message.retain,
        subscription_ids: message.subscription_ids,
        share_filter: message.share.unwrap_or_default(),
        received: message.received,
        missed: message.missed.unwrap_or(0),
        is_reported: message.is_reported,
        line,
        ..RestoreMessage::default()
    })
}

fn saved_will(will: Will) -> SavedWill {
    let publication = will.publication.unwrap_or_default();
    let (payload, encoding) = encode(&publication.payload);
    SavedWill {
        properties: properties_text(&publication),
        topic: publication.topic,
        payload,
        encoding,
        qos: publication.qos as u8,
        delay_s: will.delay_s,
        expiry_s: will.message_expiry_s,
        owner: publication.owner,
        author: will.author.map(|author| to_base64(&author.encode_to_vec())),
    }
}

fn will_of(saved: SavedWill, client: &str) -> Result<Will, String> {
    let wrong = |reason: &str| format!("the will of `{client}`: {reason}");
    let content = decode_content(&saved.payload, saved.encoding, saved.properties.as_deref());
    let (payload, properties) = content.map_err(wrong)?;
    if saved.qos > 2 {
        return Err(wrong("`qos` must be 0, 1 or 2"));
    }
    let author = saved.author.as_deref().map(decode_author).transpose();
    Ok(Will {
        publication: Some(Publication {
            topic: saved.topic,
            properties,
            payload,
            qos: saved.qos.into(),
            retain: true,
            owner: saved.owner,
            ..Publication::default()
        }),
        delay_s: saved.delay_s,
        message_expiry_s: saved.expiry_s,
        author: author.map_err(wrong)?,
        grace_s: 0,
    })
}

fn saved(subscription: Subscription) -> SavedSubscription {
    SavedSubscription {
        filter: subscription.filter,
        qos: subscription.qos as u8,
        no_local: subscription.no_local,
        retain_as_published: subscription.retain_as_published,
        retain_handling: subscription.retain_handling as u8,
        subscription_id: subscription.subscription_id,
    }
}

fn subscription(saved: SavedSubscription) -> Subscription {
    Subscription {
        filter: saved.filter,
        qos: saved.qos.into(),
        no_local: saved.no_local,
        retain_as_published: saved.retain_as_published,
        retain_handling: saved.retain_handling.into(),
        subscription_id: saved.subscription_id,
    }
}

/// The readers of streams. A backup has their starts as dates.
fn readers(parts: &mut [SessionPart]) -> impl Iterator<Item = &mut StreamPosition> {
    let parts = parts.iter_mut().flat_map(|part| &mut part.part);
    parts.flat_map(|part| match part {
        Part::Session(session) => &mut session.streams[..],
        Part::Message(_) | Part::Key(_) => &mut [],
    })
}

/// The known times of the parts. A backup has them as dates.
fn times(parts: &mut [SessionPart]) -> impl Iterator<Item = &mut u64> {
    let times = parts.iter_mut().filter_map(|part| match part.part.as_mut()? {
        Part::Session(_) => None,
        Part::Message(message) => Some(&mut message.publication.as_mut()?.as_of_ms),
        Part::Key(key) => Some(&mut key.record.as_mut()?.until_ms),
    });
    times.filter(|time_ms| **time_ms > 0)
}

fn saved_reader(position: StreamPosition) -> SavedStreamReader {
    SavedStreamReader {
        subscription: position.subscription,
        qos: position.qos as u8,
        stream: position.stream_name,
        filter: position.filter,
        is_filtered: position.is_filtered,
        from_ms: position.from_ms,
        saved_offsets: position.offsets,
        offsets: Vec::new(),
    }
}

fn reader_position(saved: SavedStreamReader) -> StreamPosition {
    StreamPosition {
        subscription: saved.subscription,
        qos: saved.qos.into(),
        stream_name: saved.stream,
        filter: saved.filter,
        is_filtered: saved.is_filtered,
        from_ms: saved.from_ms,
        stream: 0,
        offsets: saved.offsets,
    }
}

fn name_of(line: &SessionLine) -> (String, Option<u64>) {
    match line {
        SessionLine::Session(session) => (session.client_id.clone(), None),
        SessionLine::Message(message) => (message.client_id.clone(), Some(message.sequence)),
        SessionLine::Key(_) => (String::new(), None),
    }
}

pub(super) fn result_of(outcome: Restored) -> (RestoreResult, Option<String>) {
    match outcome {
        Restored::Done => (RestoreResult::Restored, None),
        Restored::Known => (RestoreResult::Known, None),
        Restored::Newer | Restored::NoSession => (RestoreResult::Newer, None),
        Restored::NoRoom => (RestoreResult::Full, None),
        Restored::Refused(reason) => (RestoreResult::Refused, Some(reason)),
        Restored::Failed(reason) => (RestoreResult::Failed, Some(reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_round_trips_for_any_client_id() {
        for client in ["", "a", "a.b..c", "1.2.3.4", "ü\n"] {
            let place = SessionPlace {
                client: client.to_owned(),
                from_sequence: 7,
                end_sequence: u64::MAX,
                ..SessionPlace::default()
            };
            assert_eq!(parse_position(&format_position(3, &place)), Some((3, place)));
        }
        for wrong in ["x", "1.2", "1.2.3", "99999.1.1.c", "1.-1.1.c"] {
            assert_eq!(parse_position(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn backup_lines_round_trip() {
        let session = Part::Session(RestoreSession {
            client: "c".to_owned(),
            user: "u".to_owned(),
            session_expiry_s: 60,
            expires_in_s: 30,
            subscriptions: vec![Subscription {
                filter: "$share/g/a".to_owned(),
                qos: 2,
                no_local: false,
                retain_as_published: true,
                retain_handling: 1,
                subscription_id: 9,
            }],
            next_sequence: 12,
            sent_before: 3,
            missed_at_end: 4,
            ..RestoreSession::default()
        });
        let message = Part::Message(Box::new(RestoreMessage {
            digest: Default::default(),
            tracking: 0,
            limits: None,
            client: "c".to_owned(),
            sequence: 5,
            publication: Some(Publication {
                topic: "a".to_owned(),
                properties: vec![1, 1].into(),
                payload: vec![0xff, 0].into(),
                qos: 2,
                retain: true,
                expires_at_ms: 61_000,
                as_of_ms: 500,
                publisher: "p".to_owned(),
                ..Publication::default()
            }),
            qos: 2,
            retain: true,
            subscription_ids: vec![9],
            share_filter: "$share/g/a".to_owned(),
            received: true,
            missed: 2,
            is_reported: true,
            backup: 0,
            line: None,
        }));
        for part in [session, message] {
            let text = serde_json::to_string(&line_of(part.clone(), 1000)).unwrap();
            let line = serde_json::from_str(&text).unwrap();
            assert_eq!(part_of(line, None, 1000).unwrap().part, Some(part), "{text}");
        }
    }
}
