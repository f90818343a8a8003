//! Dead letters of a group: search, read, requeue and discard.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use api::encoding::encode;
use api::{DeadLetterCount, DeadLetterDetail, DeadLetterSelection, DeadLetterView, GroupDeadLetter};
use api::{DeadLetterPartQuery, DeadLettersQuery, OneDeadLetter, Page, limit_of};
use broker::operator::Operator;
use cluster::DeadLetterRemoval;
use cluster::proto::{OffsetRecord, Publication, ReadDeadLetters, Stream};
use tokio::time::Instant;
use tracing::info;

use super::search::{PAGE_DURATION, Search, is_lost};
use super::{failure, find_group, message_of};
use crate::error::AdminError;
use crate::http::{Json, Query, Reply, check_count};
use crate::last_known::stream_status;
use crate::node::{Node, ThisNode};
use crate::routes::message_view::readable_properties;
use crate::routes::saved::{lifetime_s, properties_text};
use crate::scope::Scope;

/// A part of a requeue or discard ends after this time.
const PART_DURATION: Duration = Duration::from_secs(2);
/// The dead letters that a search reads at once.
const READ_COUNT: usize = 2048;
/// The dead letters in the story of a client.
const STORY_LETTERS: usize = 20;
/// The dead letters among which a story chooses the latest.
const STORY_CANDIDATES: usize = 1000;

pub(crate) async fn dead_letters(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<DeadLettersQuery>,
) -> Reply<Page<DeadLetterView>> {
    let operator = this.ready()?;
    let group = find_group(&operator, &scope, &query.name)?;
    let search = Search::parse(&scope, &query, operator.date().unix_ms())?;
    if search.place.is_some() {
        return Err(AdminError::invalid(
            "`id` is for /api/v1/streams/dead-letters/message",
        ));
    }
    let start = match query.after.as_str() {
        "" => (0, 0),
        after => parse_id(&group, after).map(|(partition, offset)| (partition, offset.saturating_add(1)))?,
    };
    let deadline = Instant::now() + PAGE_DURATION;
    let (items, next) =
        find_letters(&operator, &group, &search, start, limit_of(query.limit), deadline).await?;
    let mut page = this.page(&operator, items, next);
    search.explain(&mut page, query.after.is_empty(), &group, &operator, &this.config);
    Ok(Json(page))
}

/// The latest dead letters of a publisher in all groups, and whether these are all.
pub(in crate::routes) async fn dead_letters_of(
    operator: &Operator,
    scope: &Scope,
    client: &str,
) -> (Vec<GroupDeadLetter>, bool) {
    let (mut letters, is_complete) = first_letters_of(operator, scope, client).await;
    let has_all = is_complete && letters.len() <= STORY_LETTERS;
    letters.sort_by_key(|one| std::cmp::Reverse(one.letter.failed_at_ms));
    letters.truncate(STORY_LETTERS);
    (letters, has_all)
}

async fn first_letters_of(operator: &Operator, scope: &Scope, client: &str) -> (Vec<GroupDeadLetter>, bool) {
    let search = Search::new(scope, Some(client.to_owned()));
    let all = stream_status(operator).await;
    let deadline = Instant::now() + PAGE_DURATION;
    let mut letters = Vec::new();
    let mut is_complete = true;
    for status in all.iter().filter(|status| scope.has_stream(&status.stream)) {
        is_complete &= !status.stream.is_group() || !status.partitions.contains(&None);
        if status
            .partitions
            .iter()
            .flatten()
            .all(|facts| facts.dead_letters == 0)
        {
            continue;
        }
        let room = STORY_CANDIDATES - letters.len();
        if room == 0 || Instant::now() > deadline {
            return (letters, false);
        }
        let finding = find_letters(operator, &status.stream, &search, (0, 0), room, deadline);
        let Ok(Ok((found, next))) = tokio::time::timeout(2 * PAGE_DURATION, finding).await else {
            return (letters, false);
        };
        is_complete &= next.is_none();
        letters.extend(found.into_iter().map(|letter| GroupDeadLetter {
            group: status.stream.name.clone(),
            letter,
        }));
    }
    (letters, is_complete)
}

/// Searches from a partition and number on. Also returns the id after which to continue.
async fn find_letters(
    operator: &Operator,
    group: &Stream,
    search: &Search,
    start: (usize, u64),
    limit: usize,
    deadline: Instant,
) -> Result<(Vec<DeadLetterView>, Option<String>), AdminError> {
    let (mut partition, mut from) = start;
    let mut items = Vec::new();
    // One more than requested shows whether there is another page.
    let mut count = limit + 1;
    while partition < group.shards.len() {
        if from == 0 && is_lost(operator, group, partition) {
            partition += 1;
            continue;
        }
        let records = read(operator, group, partition, from, count).await?;
        for record in &records {
            let (letter, message) = letter_view(operator, group, partition, record)?;
            if !search.selects(&message, letter.stored_at_ms) {
                count = READ_COUNT;
            } else if items.len() < limit {
                items.push(letter);
            } else {
                let next = items.last().map(|last| last.id.clone());
                return Ok((items, next));
            }
        }
        (partition, from) = match records.last() {
            Some(last) if Instant::now() > deadline => {
                return Ok((items, Some(format!("{partition}-{}", last.offset))));
            }
            Some(last) => (partition, last.offset + 1),
            None => (partition + 1, 0),
        };
        tokio::task::yield_now().await;
    }
    Ok((items, None))
}

pub(crate) async fn dead_letter(
    scope: Scope,
    this: ThisNode,
    Query(query): Query<OneDeadLetter>,
) -> Reply<DeadLetterDetail> {
    let operator = this.ready()?;
    let group = find_group(&operator, &scope, &query.name)?;
    let (partition, offset) = parse_id(&group, &query.id)?;
    let records = read(&operator, &group, partition, offset, 1).await?;
    let record = records.first().filter(|record| record.offset == offset);
    let record = record.ok_or_else(|| no_dead_letter(&group, &query.id))?;
    let (letter, message) = letter_view(&operator, &group, partition, record)?;
    if !scope.has_topic(&message.topic) {
        return Err(no_dead_letter(&group, &query.id));
    }
    let (payload, encoding) = encode(&message.payload);
    Ok(Json(DeadLetterDetail {
        letter,
        payload,
        encoding,
        properties: properties_text(&message),
        readable_properties: readable_properties(&message),
        expires_in_s: lifetime_s(&message, operator.now_ms()),
    }))
}

pub(crate) async fn requeue_dead_letters(
    scope: Scope,
    this: ThisNode,
    Query(part): Query<DeadLetterPartQuery>,
    Json(selection): Json<DeadLetterSelection>,
) -> Reply<DeadLetterCount> {
    take_out(&this, &scope, &selection, &part, false).await
}

pub(crate) async fn discard_dead_letters(
    scope: Scope,
    this: ThisNode,
    Query(part): Query<DeadLetterPartQuery>,
    Json(selection): Json<DeadLetterSelection>,
) -> Reply<DeadLetterCount> {
    take_out(&this, &scope, &selection, &part, true).await
}

/// Requeues or discards dead letters, one partition after the other.
async fn take_out(
    this: &Node,
    scope: &Scope,
    selection: &DeadLetterSelection,
    part: &DeadLetterPartQuery,
    discards: bool,
) -> Reply<DeadLetterCount> {
    let operator = this.ready()?;
    let group = find_group(&operator, scope, &selection.name)?;
    let streams = operator.cluster().streams();
    let (first, rest) = parse_part(&group, &part.after)?;
    // A block of dead letters stays until all of them are gone, and history keeps the copies.
    let stores_more = !discards && (!selection.all || group.plan().keeps_finished);
    let started = Instant::now();
    let mut count = 0;
    let mut next = Ok(None);
    let mut selected = offsets_by_partition(&group, selection)?;
    selected.retain(|(partition, _)| *partition >= first);
    'partitions: for (partition, numbers) in selected {
        let left = if partition == first {
            rest.clone()
        } else {
            0..u64::MAX
        };
        let mut removal = DeadLetterRemoval {
            numbers,
            discards,
            left,
            count: 0,
        };
        while !removal.left.is_empty() {
            if part.in_parts && started.elapsed() >= PART_DURATION {
                let Range { start, end } = removal.left;
                next = Ok(Some(format!("{}.{partition}.{start}.{end}", group.id)));
                break 'partitions;
            }
            if stores_more && let Err(reason) = operator.admit_requeue(scope.tenant()).await {
                next = Err(AdminError::Conflict(reason));
                break 'partitions;
            }
            let step = streams.remove_dead_letters(&group, partition, &mut removal).await;
            count += std::mem::take(&mut removal.count);
            if let Err(error) = step {
                next = Err(failure(&group.name, &error));
                break 'partitions;
            }
        }
    }
    // The steps before a failed one have taken effect.
    match (count, discards) {
        (0, _) => {}
        (_, true) => info!(target: "audit", event = "dead letters discarded", name = ?group.name, count),
        (_, false) => info!(target: "audit", event = "dead letters requeued", name = ?group.name, count),
    }
    let next = next?;
    match selection.ids.first() {
        Some(id) if count == 0 && next.is_none() && part.after.is_empty() => Err(no_dead_letter(&group, id)),
        _ => Ok(Json(DeadLetterCount { count, next })),
    }
}

/// The partition in which a part begins, and the numbers that are left there.
fn parse_part(group: &Stream, after: &str) -> Result<(usize, Range<u64>), AdminError> {
    let numbers: Option<Vec<u64>> = after.split('.').map(|number| number.parse().ok()).collect();
    match numbers.as_deref() {
        Some(&[id, partition, start, end]) if id == group.id => Ok((partition as usize, start..end)),
        None if after.is_empty() => Ok((0, 0..u64::MAX)),
        _ => Err(AdminError::wrong_cursor("part")),
    }
}

/// The partitions with selected dead letters. An empty list of offsets stands for all of them.
fn offsets_by_partition(
    group: &Stream,
    selection: &DeadLetterSelection,
) -> Result<Vec<(usize, Vec<u64>)>, AdminError> {
    if selection.all != selection.ids.is_empty() {
        return Err(AdminError::invalid("specify either `ids` or `all`"));
    }
    check_count(selection.ids.len(), "ids")?;
    let mut offsets = vec![BTreeSet::new(); group.shards.len()];
    for id in &selection.ids {
        let (partition, offset) = parse_id(group, id)?;
        offsets[partition].insert(offset);
    }
    let partitions = offsets.into_iter().map(Vec::from_iter).enumerate();
    let selected = partitions.filter(|(_, offsets)| selection.all || !offsets.is_empty());
    Ok(selected.collect())
}

async fn read(
    operator: &Operator,
    group: &Stream,
    partition: usize,
    from: u64,
    count_max: usize,
) -> Result<Vec<OffsetRecord>, AdminError> {
    let read = ReadDeadLetters {
        from,
        count_max: count_max as u32,
    };
    let streams = operator.cluster().streams();
    let found = streams.dead_letters(group, partition, read).await;
    Ok(found.map_err(|error| failure(&group.name, &error))?.records)
}

fn letter_view(
    operator: &Operator,
    group: &Stream,
    partition: usize,
    record: &OffsetRecord,
) -> Result<(DeadLetterView, Publication), AdminError> {
    let (message, stored_at_ms) = message_of(group, partition, record)?;
    let letter = record.dead_letter.clone().unwrap_or_default();
    let view = DeadLetterView {
        id: format!("{partition}-{}", record.offset),
        partition: partition as u32,
        offset: letter.offset,
        topic: message.topic.clone(),
        publisher: message.publisher.clone(),
        qos: message.qos as u8,
        bytes: message.payload.len() as u64,
        deliveries: letter.deliveries,
        member: letter.member,
        answer: letter.answer,
        stored_at_ms,
        failed_at_ms: operator.date_of(letter.failed_at_ms).unix_ms(),
    };
    Ok((view, message))
}

/// Splits an id into its partition and offset.
fn parse_id(group: &Stream, id: &str) -> Result<(usize, u64), AdminError> {
    let numbers = id.split_once('-');
    match numbers.map(|(partition, offset)| (partition.parse(), offset.parse())) {
        Some((Ok(partition), Ok(offset))) if partition < group.shards.len() => Ok((partition, offset)),
        Some((Ok(_), Ok(_))) => Err(no_dead_letter(group, id)),
        _ => Err(AdminError::Invalid(format!(
            "{id:?} is not the id of a dead letter: write it as the list does, such as \"2-17\""
        ))),
    }
}

fn no_dead_letter(group: &Stream, id: &str) -> AdminError {
    AdminError::NotFound(format!("{:?} has no dead letter {id}", group.name))
}
