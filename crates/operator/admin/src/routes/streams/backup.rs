//! Backup and restore of streams and groups. A backup reads one partition after the other: first
//! its messages, then its dead letters. So a message that fails meanwhile is repeated, not lost.

use std::sync::Arc;

use api::encoding::encode;
use api::{Items, PartitionKey, RestoreStream, StreamMessages, StreamMessagesQuery, StreamRestored};
use api::{SavedArrival, SavedFailure, SavedStream, SavedStreamMessage, SavedStreamsQuery};
use broker::operator::Operator;
use cluster::Date;
use cluster::proto::{
    Arrival, ReadDeadLetters, ReadRecords, RestoreRecord, Stream, change_integration::Field,
};
use cluster::proto::{DeadLetter, DeclareStream, OffsetRecord, OpenGroup, Publication, StreamRecord};

use super::{change_integration, failure, find, key_of, message_of, not_found, settings_of_kind};
use crate::error::AdminError;
use crate::http::{Json, Query, Reply, check_count};
use crate::node::ThisNode;
use crate::routes::saved::{Lines, decode_content, expiry_ms, lifetime_s, parse_backup_id, properties_text};
use crate::scope::Scope;

/// Maximum number of messages in one part of a backup.
const PART_MESSAGES_MAX: u32 = 1000;
/// Added to a partition's number for the series of its dead letters, which have their own order.
const DEAD_LETTER_SERIES: u32 = 1000;
/// Old backups add this to the number of a dead letter that lacks its arrival. Otherwise a restore
/// could give it the id of the message with that offset.
const UNUSED_OFFSETS: u64 = 1 << 37;

pub(crate) async fn save_streams(this: ThisNode, _: Query<SavedStreamsQuery>) -> Reply<Items<SavedStream>> {
    let operator = this.ready()?;
    let cluster_id = operator.cluster().cluster_id();
    let saved = |stream: Arc<Stream>| {
        let (filters, deliveries_max) = settings_of_kind(&stream);
        SavedStream {
            name: stream.name.clone(),
            origin: origin_of(&cluster_id, &stream),
            is_declared: stream.is_declared,
            filters,
            partitions: stream.shards.len() as u32,
            key: key_of(&stream),
            keep_for_ms: stream.keep_for_ms,
            bytes_max: stream.bytes_max,
            deliveries_max,
            raise_qos_0: stream.raises_qos_0,
            in_flight_max: (stream.in_flight_max > 0).then_some(stream.in_flight_max),
            is_paused: stream.is_paused,
        }
    };
    let streams = operator.cluster().streams();
    let items = streams.all().into_iter().map(saved).collect();
    Ok(Json(Items { items }))
}

pub(crate) async fn save_stream_messages(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<StreamMessagesQuery>,
) -> Reply<StreamMessages> {
    let operator = this.ready()?;
    let stream = find(&operator, &scope, &query.name)?;
    let position = match query.after.as_str() {
        "" => Position::start_of(0),
        after => Position::parse(&stream, after)?,
    };
    let (records, next) = read_part(&operator, &stream, position).await?;
    // Finished messages are saved only if the group keeps them for a rewind.
    let is_kept = |record: &&OffsetRecord| {
        !record.is_finished || record.dead_letter.is_some() || stream.keep_for_ms != 0
    };
    let kept = records.iter().filter(is_kept);
    let first_origin = first_origin(&operator, &stream, position.partition);
    let mut items = Vec::new();
    for record in kept {
        let mut saved = saved_message(&stream, position.partition, record, &operator)?;
        // Only integrations show ids.
        if stream.integration().is_some() {
            saved.arrival = saved_arrival(record, first_origin);
        }
        items.push(saved);
    }
    Ok(Json(StreamMessages {
        items,
        next: (next.partition < stream.shards.len()).then(|| next.format(&stream)),
    }))
}

pub(crate) async fn restore_stream(
    this: ThisNode,
    Lines(lines): Lines,
    Json(request): Json<RestoreStream>,
) -> Reply<StreamRestored> {
    check_count(request.items.len(), "messages")?;
    let operator = this.ready()?;
    let saved = &request.stream;
    let backup = parse_backup_id(&request.backup)?;
    let present = operator.cluster().streams().find(&saved.name);
    let is_newer = present
        .as_ref()
        .is_some_and(|stream| origin_of(&operator.cluster().cluster_id(), stream) == saved.origin);
    let ops = operator.cluster().ops();
    let is_known = lines.first().is_some_and(|line| ops.has_restored(line));
    // A stream that was deleted after its restore does not come back.
    let is_deleted = is_known && present.is_none();
    if is_newer || is_deleted {
        return Ok(Json(StreamRestored {
            is_newer,
            is_deleted,
            restored: 0,
            keeps_partitions: true,
        }));
    }
    let records = request.items.into_iter().map(|message| {
        let place = (message.partition, message.offset);
        record_of(&operator, saved, backup, message).map_err(|reason| {
            AdminError::Invalid(format!(
                "{:?}: message {}-{}: {reason}",
                saved.name, place.0, place.1
            ))
        })
    });
    let records = records.collect::<Result<Vec<_>, _>>()?;
    let stream = target_of(&operator, saved, present).await?;
    if saved.is_paused && !stream.is_paused && operator.cluster().awaits_restore() {
        change_integration(&operator, &saved.name, Field::IsPaused(true)).await?;
    }
    // A message goes where later ones with its key will go, whatever partitions the backup had.
    let mut partitions = vec![Vec::new(); stream.shards.len()];
    let mut keeps_partitions = true;
    for (restore, record) in records {
        let partition = stream.restored_partition_of(&record, backup);
        keeps_partitions &= partition as u32 == restore.series % DEAD_LETTER_SERIES;
        partitions[partition].push((restore, record));
    }
    let mut restored = 0;
    if !is_known {
        let appended = operator.restore_records(&stream, partitions).await;
        restored = appended.map_err(|error| failure(&saved.name, &error))?;
        // Until this is committed, the partitions' own record keeps repetitions out.
        if let Some(line) = lines.first() {
            ops.note_restored(*line).await.map_err(AdminError::unavailable)?;
        }
    }
    Ok(Json(StreamRestored {
        is_newer,
        is_deleted,
        keeps_partitions,
        restored,
    }))
}

/// The place at which a backup of a stream continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position {
    partition: usize,
    from: u64,
    /// The partition's end at its first read, so that a backup ends although publishers go on.
    end: u64,
    is_in_dead_letters: bool,
}

impl Position {
    fn start_of(partition: usize) -> Self {
        Self {
            partition,
            from: 0,
            end: u64::MAX,
            is_in_dead_letters: false,
        }
    }

    fn format(self, stream: &Stream) -> String {
        let section = u8::from(self.is_in_dead_letters);
        format!(
            "{}.{}.{section}.{}.{}",
            stream.id, self.partition, self.from, self.end
        )
    }

    fn parse(stream: &Stream, after: &str) -> Result<Self, AdminError> {
        let numbers: Option<Vec<u64>> = after.split('.').map(|number| number.parse().ok()).collect();
        match numbers.as_deref() {
            // The stream was deleted, and another one has its name.
            Some(&[id, _, _, _, _]) if id != stream.id => Err(not_found(&stream.name)),
            Some(&[_, partition, section, from, end]) if partition < stream.shards.len() as u64 => Ok(Self {
                partition: partition as usize,
                from,
                end,
                is_in_dead_letters: section != 0,
            }),
            _ => Err(AdminError::wrong_cursor("part")),
        }
    }
}

/// Reads the records at a position. Also returns the position after them.
async fn read_part(
    operator: &Operator,
    stream: &Stream,
    at: Position,
) -> Result<(Vec<OffsetRecord>, Position), AdminError> {
    let streams = operator.cluster().streams();
    let failed = |error| failure(&stream.name, &error);
    let (from, count_max) = (at.from, PART_MESSAGES_MAX);
    if at.is_in_dead_letters {
        let read = streams.dead_letters(stream, at.partition, ReadDeadLetters { from, count_max });
        let found = read.await.map_err(failed)?;
        let end = at.end.min(found.end);
        let next = if found.records.is_empty() || found.next >= end {
            Position::start_of(at.partition + 1)
        } else {
            Position {
                from: found.next,
                end,
                ..at
            }
        };
        return Ok((found.records, next));
    }
    let read = ReadRecords {
        from,
        count_max,
        ..ReadRecords::default()
    };
    let found = streams.read(stream, at.partition, read).await.map_err(failed)?;
    let (from, end) = (found.next, at.end.min(found.end));
    let next = match (from < end, stream.is_group()) {
        (true, _) => Position { from, end, ..at },
        (false, true) => Position {
            is_in_dead_letters: true,
            ..Position::start_of(at.partition)
        },
        (false, false) => Position::start_of(at.partition + 1),
    };
    Ok((found.records, next))
}

fn saved_message(
    stream: &Stream,
    partition: usize,
    record: &OffsetRecord,
    operator: &Operator,
) -> Result<SavedStreamMessage, AdminError> {
    let (message, stored_at_ms) = message_of(stream, partition, record)?;
    let (payload, encoding) = encode(&message.payload);
    Ok(SavedStreamMessage {
        partition: partition as u32,
        offset: record.offset,
        stored_at_ms,
        is_finished: record.is_finished,
        payload,
        encoding,
        qos: message.qos as u8,
        retain: message.retain,
        properties: properties_text(&message),
        expires_in_s: lifetime_s(&message, operator.now_ms()),
        topic: message.topic,
        publisher: message.publisher,
        user: record
            .record
            .as_ref()
            .map(|record| record.user.clone())
            .unwrap_or_default(),
        dead_letter: record.dead_letter.clone().map(|letter| SavedFailure {
            deliveries: letter.deliveries,
            member: letter.member,
            answer: letter.answer,
            failed_at_ms: operator.date_of(letter.failed_at_ms).unix_ms(),
        }),
        arrival: None,
    })
}

/// The origin of a partition's own messages after a recovery. 0: it follows from the cluster's id.
fn first_origin(operator: &Operator, stream: &Stream, partition: usize) -> u64 {
    let first_id = operator.cluster().first_id();
    if first_id == operator.cluster().cluster_id() {
        return 0;
    }
    cluster::partition_origin(&origin_of(&first_id, stream), partition)
}

/// The arrival of a message, unless it follows from its place.
fn saved_arrival(stored: &OffsetRecord, first_origin: u64) -> Option<SavedArrival> {
    let record = stored.record.as_ref()?;
    let by_place = Arrival {
        origin: 0,
        offset: stored.offset,
        at_ms: record.date().unix_ms(),
    };
    let mut arrival = record.arrival.unwrap_or(by_place);
    if arrival.origin == 0 {
        arrival.origin = first_origin;
    }
    (arrival != by_place).then_some(SavedArrival {
        origin: arrival.origin,
        offset: arrival.offset,
        at_ms: arrival.at_ms,
    })
}

/// The arrival with which an integration's message keeps its id in any cluster.
fn restored_arrival(stream: &SavedStream, saved: &SavedStreamMessage) -> Option<Arrival> {
    if !stream.name.starts_with(Stream::INTEGRATION_PREFIX) {
        return None;
    }
    let (mut origin, offset, at_ms) = match &saved.arrival {
        Some(arrival) => (arrival.origin, arrival.offset, arrival.at_ms),
        None => (0, saved.offset, saved.stored_at_ms),
    };
    if origin == 0 {
        origin = cluster::partition_origin(&stream.origin, saved.partition as usize);
    }
    Some(Arrival {
        origin,
        offset,
        at_ms,
    })
}

/// Checks a message of a backup, and converts it.
fn record_of(
    operator: &Operator,
    stream: &SavedStream,
    backup: u64,
    saved: SavedStreamMessage,
) -> Result<(RestoreRecord, StreamRecord), String> {
    // The stream may have got more partitions during its backup.
    if saved.partition >= cluster::PARTITIONS_MAX {
        return Err(format!(
            "a stream has at most {} partitions",
            cluster::PARTITIONS_MAX
        ));
    }
    if saved.qos > 2 {
        return Err("`qos` must be 0, 1 or 2".to_owned());
    }
    let arrival = restored_arrival(stream, &saved);
    let (payload, properties) = decode_content(&saved.payload, saved.encoding, saved.properties.as_deref())?;
    let now_ms = operator.now_ms();
    let message = operator.checked_message(Publication {
        topic: saved.topic,
        properties,
        payload,
        qos: saved.qos.into(),
        retain: saved.retain,
        expires_at_ms: expiry_ms(saved.expires_in_s, now_ms),
        publisher: saved.publisher,
        ..Default::default()
    })?;
    let date = Date::from_unix_ms(saved.stored_at_ms);
    let record = RestoreRecord {
        backup,
        series: saved.partition + saved.dead_letter.as_ref().map_or(0, |_| DEAD_LETTER_SERIES),
        number: saved.offset,
        // Times within a partition never go back, so a future one would affect all later messages.
        stored_at_ms: operator.time_of(date).min(now_ms),
        is_finished: saved.is_finished,
        has_failure: false,
        dead_letter: saved.dead_letter.map(|letter| DeadLetter {
            offset: arrival.map_or(saved.offset, |arrival| arrival.offset) % UNUSED_OFFSETS,
            deliveries: letter.deliveries,
            member: letter.member,
            answer: letter.answer,
            failed_at_ms: operator.time_of(Date::from_unix_ms(letter.failed_at_ms)),
        }),
    };
    let mut message = StreamRecord {
        user: saved.user,
        arrival,
        ..cluster::record_of(&message, record.stored_at_ms)
    };
    message.stamp(record.stored_at_ms, date);
    Ok((record, message))
}

/// The stream that gets the restored messages. One that is declared already keeps its settings.
async fn target_of(
    operator: &Operator,
    saved: &SavedStream,
    present: Option<Arc<Stream>>,
) -> Result<Arc<Stream>, AdminError> {
    let failed = |error| failure(&saved.name, &error);
    let is_keyed_by_topic = saved.key == PartitionKey::Topic;
    let partitions = saved.partitions.min(operator.cluster().shards().count().into());
    match present {
        Some(stream) if stream.is_declared => Ok(stream),
        _ if saved.is_declared => {
            // A group that its members have created keeps its partitions and key.
            let is_new = present.is_none();
            let declaration = DeclareStream {
                filters: saved.filters.clone(),
                partitions: is_new.then_some(partitions),
                is_keyed_by_topic: is_new.then_some(is_keyed_by_topic),
                keep_for_ms: saved.keep_for_ms,
                bytes_max: saved.bytes_max,
                deliveries_max: saved.deliveries_max,
                raises_qos_0: saved.name.starts_with("$share/").then_some(saved.raise_qos_0),
                in_flight_max: saved.in_flight_max,
                ..DeclareStream::default()
            };
            let declared = operator.cluster().streams().declare(&saved.name, declaration);
            declared.await.map_err(failed)
        }
        _ => {
            let open = OpenGroup {
                partitions,
                is_keyed_by_topic,
                ..OpenGroup::default()
            };
            operator.reopen_group(&saved.name, open).await.map_err(failed)
        }
    }
}

fn origin_of(cluster_id: &str, stream: &Stream) -> String {
    format!("{cluster_id}/{}", stream.id)
}
