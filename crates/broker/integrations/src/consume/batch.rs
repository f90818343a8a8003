//! One attempt for some records: publishes their messages, and sets aside those that are refused.

use std::collections::BTreeSet;

use broker::operator::{Feed, NewMessage, Outcome as Published};
use cluster::proto::{Arrival, DeadLetter, Original, StreamRecord};

use super::{Record, Skip, letters};
use crate::failure::{Failure, Kind};
use crate::requeue::original_at;
use crate::shape::is_batch_full;
use crate::target::Context;

/// The result for one message of a record.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Fate {
    Published,
    /// The message becomes a dead letter, because its offline receivers have no room.
    SetAside(String),
    /// It cannot be published. It is a dead letter, unless it is too old or the reason says otherwise.
    Skipped(String),
    /// It has to be tried again.
    Waits(String),
}

/// A message of a record after an attempt. A record that has none because it is skipped has one row.
pub(super) struct Row {
    /// The position of the message among those of its record.
    pub(super) index: usize,
    pub(super) topic: String,
    pub(super) fate: Fate,
}

struct OpenRow<'a> {
    record: &'a Record,
    /// The record's place in the batch, and the row's place in the record.
    place: usize,
    index: usize,
    content: Result<NewMessage, Skip>,
}

#[derive(Default)]
pub(super) struct Batch<'a> {
    rows: Vec<OpenRow<'a>>,
    record_count: usize,
    bytes: usize,
}

impl<'a> Batch<'a> {
    pub(super) fn record_count(&self) -> usize {
        self.record_count
    }

    pub(super) fn is_full(&self) -> bool {
        is_batch_full(self.rows.len(), self.bytes)
    }

    /// Adds the messages of a record, except those that an earlier attempt has settled.
    pub(super) fn add(
        &mut self,
        record: &'a Record,
        messages: Result<Vec<NewMessage>, Skip>,
        settled: &BTreeSet<usize>,
    ) {
        let place = self.record_count;
        self.record_count += 1;
        let row = |index, content| OpenRow {
            record,
            place,
            index,
            content,
        };
        match messages {
            Ok(messages) => {
                for (index, message) in messages.into_iter().enumerate() {
                    if !settled.contains(&index) {
                        self.bytes += message.payload.len();
                        self.rows.push(row(index, Ok(message)));
                    }
                }
            }
            Err(skip) => self.rows.push(row(0, Err(skip))),
        }
    }

    /// Returns the rows of each record.
    pub(super) async fn publish(mut self, context: &Context, publisher: &str) -> Vec<Vec<Row>> {
        let mut messages = Vec::new();
        for row in &self.rows {
            if let Ok(message) = &row.content {
                messages.push(NewMessage {
                    original: Some(row.original(context)),
                    ..message.clone()
                });
            }
        }
        let outcomes = context.publish(Feed::Consumer, publisher, messages).await;
        let mut fates = self.fates_of(outcomes);
        self.set_aside(context, publisher, &mut fates).await;
        let mut records = Vec::new();
        records.resize_with(self.record_count, Vec::new);
        for (row, fate) in self.rows.into_iter().zip(fates) {
            records[row.place].push(Row {
                index: row.index,
                topic: row.content.map(|message| message.topic).unwrap_or_default(),
                fate,
            });
        }
        records
    }

    /// The fate of each row, if all dead letters find room.
    fn fates_of(&mut self, outcomes: Vec<Published>) -> Vec<Fate> {
        let mut outcomes = outcomes.into_iter();
        let mut waiting_topics = BTreeSet::new();
        let mut fates = Vec::new();
        for row in &mut self.rows {
            fates.push(match &mut row.content {
                Err(Skip::TooOld(reason)) => Fate::Skipped((*reason).to_owned()),
                Err(Skip::Unfit(reason)) => Fate::Skipped(reason.clone()),
                Ok(message) => {
                    let outcome = outcomes.next().expect("each message has an outcome");
                    // The message is retained already. Clear the flag, so that a requeue of its
                    // dead letter does not replace a newer retained value.
                    message.retain &= !matches!(outcome, Published::OnlyRetained { .. });
                    // The dead letters of a topic keep their order.
                    let fate = Fate::of(outcome, waiting_topics.contains(&message.topic));
                    if matches!(fate, Fate::Waits(_)) {
                        waiting_topics.insert(&message.topic);
                    }
                    fate
                }
            });
        }
        fates
    }

    /// Stores the dead letters, and corrects the fates of those that were not stored.
    async fn set_aside(&self, context: &Context, publisher: &str, fates: &mut [Fate]) {
        let mut letters = Vec::new();
        let mut pending = Vec::new();
        let mut bytes = 0;
        for (row, fate) in self.rows.iter().zip(fates) {
            let Some(letter) = row.letter(fate, context, publisher) else {
                continue;
            };
            let size = letter.1.publication.len();
            if size > letters::BYTES_MAX {
                fate.without_letter("it is too large for a dead letter");
            } else if bytes + size > letters::BYTES_MAX {
                *fate = Fate::Waits("earlier dead letters are being stored".to_owned());
            } else {
                bytes += size;
                letters.push(letter);
                pending.push(fate);
            }
        }
        let stored = match (&context.stream, context.fence) {
            _ if letters.is_empty() => return,
            (Some(stream), Some(fence)) => context.operator.set_aside(stream, fence, &letters).await,
            _ => Published::Refused("a test stores no dead letters".to_owned()),
        };
        for fate in pending {
            match &stored {
                Published::Done(_) => {}
                Published::Refused(cause)
                | Published::OnlyAbsent(cause)
                | Published::OnlyRetained { cause, .. } => fate.without_letter(cause),
                Published::Failed(cause) => *fate = Fate::Waits(cause.clone()),
            }
        }
    }
}

impl OpenRow<'_> {
    fn original(&self, context: &Context) -> Original {
        original_at(context, self.record.read_ms, self.record.offset())
    }

    /// The dead letter that this fate needs.
    fn letter(&self, fate: &Fate, context: &Context, publisher: &str) -> Option<(DeadLetter, StreamRecord)> {
        let (Fate::SetAside(reason) | Fate::Skipped(reason)) = fate else {
            return None;
        };
        let now_ms = context.operator.now_ms();
        let mut stored = match &self.content {
            Ok(message) => letters::of_message(message, publisher, now_ms),
            Err(Skip::Unfit(_)) => letters::of_record(self.record, self.original(context), now_ms),
            Err(Skip::TooOld(_)) => return None,
        };
        // Later records of its batch are published by now. A requeue has to see them as newer.
        stored.arrival.get_or_insert(Arrival {
            origin: 0,
            offset: self.record.offset(),
            at_ms: self.record.read_ms,
        });
        context.operator.cluster().shards().stamp(&mut stored);
        let failure = DeadLetter {
            offset: self.record.offset(),
            deliveries: 1,
            member: context.stream.as_ref()?.name.clone(),
            failed_at_ms: now_ms,
            answer: Failure::new(Kind::Permanent, format!("{}: {reason}", self.record)).text,
        };
        Some((failure, stored))
    }
}

impl Fate {
    /// The fate of a message, if its dead letter finds room.
    fn of(outcome: Published, follows_waiting: bool) -> Self {
        match outcome {
            Published::Done(_) => Self::Published,
            Published::Refused(cause)
            | Published::OnlyRetained {
                cause,
                is_reported: true,
            } => Self::Skipped(cause),
            Published::OnlyAbsent(cause) | Published::OnlyRetained { cause, .. } if !follows_waiting => {
                Self::SetAside(cause)
            }
            Published::OnlyAbsent(cause)
            | Published::OnlyRetained { cause, .. }
            | Published::Failed(cause) => Self::Waits(cause),
        }
    }

    /// Takes into account that the dead letter has no room. A message that a receiver may still get
    /// waits. One that can never be published must not stop its partition for good.
    fn without_letter(&mut self, cause: &str) {
        match self {
            Self::SetAside(reason) => *self = Self::Waits(format!("{cause}; {reason}")),
            Self::Skipped(reason) => *reason = format!("{reason}; it is not kept, since {cause}"),
            Self::Published | Self::Waits(_) => {}
        }
    }
}
