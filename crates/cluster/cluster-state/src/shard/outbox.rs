//! Messages that are accepted but not yet delivered to all destinations: QoS 2 messages after their
//! PUBREL, messages with an idempotency key, wills, presence events, receipts, due timers, and
//! unfinished messages of former members of shared subscriptions. A QoS 2 message that a member has
//! refused also passes through it, on its way to the dead letters.
//!
//! The outbox is replicated, so these messages survive a node's failure. The shard's leader sends
//! them in the order of their numbers, and then commits their removal.
//!
//! An unavailable ("lost") destination shard must not block the rest. If message 5 waits for one, 6
//! and 7 may be delivered first. Message 5 is then *overtaken*: `passed` is 4, `reached` is 7.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster_proto::{
    Author, DeadLetter, OutboxGaps, OutboxRecord, PresenceEvent, Publication, TimerRecord,
    outbox_record::Body,
};
use prost::Message;

use super::record;
use super::{MessageId, Receipt};
use crate::encoding::Changes;

/// The most receipts, and the most timers, in an outbox. Further ones wait outside, so that a flood
/// of them does not delay wills.
const PACED_MAX: usize = 256;
/// The most receipts, and the most timers, including overtaken ones, which delay nothing.
const PACED_WITH_OVERTAKEN_MAX: usize = 65_536;
/// The most messages of an outbox that are sent before the first of them is marked as done.
pub const OUTBOX_BATCH_MAX: usize = 256;

/// How far an outbox has got. The two numbers differ only while messages wait for a lost shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OutboxMarks {
    /// All messages up to this number are delivered.
    pub passed: u64,
    /// All messages up to this number are delivered, or wait for a lost shard.
    pub reached: u64,
}

/// The number of receipts, or of timers, in an outbox.
#[derive(Default, Debug)]
struct PacedCount {
    all: usize,
    overtaken: usize,
}

impl PacedCount {
    fn has_room(&self) -> bool {
        self.all - self.overtaken < PACED_MAX && self.all < PACED_WITH_OVERTAKEN_MAX
    }
}

#[derive(Default, Debug)]
struct PacedCounts {
    receipts: PacedCount,
    timers: PacedCount,
}

impl PacedCounts {
    fn of(&mut self, body: &OutboxBody) -> Option<&mut PacedCount> {
        match body {
            OutboxBody::Receipt(_) => Some(&mut self.receipts),
            OutboxBody::Timer(..) => Some(&mut self.timers),
            _ => None,
        }
    }
}

/// A message of the outbox.
#[derive(Clone, PartialEq, Debug)]
pub struct OutboxItem {
    /// The number of the message. Each message gets the next one.
    pub number: u64,
    /// The message.
    pub body: OutboxBody,
}

/// The message, or a reference to it.
#[derive(Clone, PartialEq, Debug)]
pub enum OutboxBody {
    /// A message whose body the caller stores.
    Message(MessageId),
    /// A message with an idempotency key, and its publisher's user name. The caller stores its body.
    Keyed(MessageId, Arc<str>),
    /// A will, and its publisher for access rules.
    Will(Box<Publication>, Option<Box<Author>>),
    /// A message that only another member of this shared subscription may receive, because one
    /// member left it unfinished. The caller stores its body.
    Shared(MessageId, Arc<str>),
    /// The start or the end of a connection. The caller turns it into a message.
    Presence(Box<PresenceEvent>),
    /// An event about a delivery. The caller turns it into a message.
    Receipt(Box<Receipt>),
    /// The message of a timer, and the time at which it was due. The caller stores its body.
    Timer(MessageId, u64),
}

impl OutboxBody {
    /// The message's id, if the caller stores its body.
    pub fn message(&self) -> Option<MessageId> {
        match self {
            Self::Message(id) | Self::Keyed(id, _) | Self::Shared(id, _) | Self::Timer(id, _) => Some(*id),
            Self::Receipt(receipt) => Some(receipt.message),
            Self::Will(..) | Self::Presence(_) => None,
        }
    }
}

#[derive(Debug)]
struct Item {
    body: OutboxBody,
    /// The client whose later messages wait for this one. Empty if there are none, or if the client
    /// is unknown after a restart.
    client: Arc<str>,
}

#[derive(Debug)]
pub(crate) struct Outbox {
    items: BTreeMap<u64, Item>,
    /// The `Shared` items that become dead letters, by their numbers.
    refusals: BTreeMap<u64, DeadLetter>,
    /// The highest number of each client with a message in the outbox.
    last: BTreeMap<Arc<str>, u64>,
    next_number: u64,
    /// Numbers below this one are in the last checkpoint.
    checkpointed: u64,
    /// Numbers in the last checkpoint that were delivered since.
    done: Vec<u64>,
    /// The items up to this number wait for a lost shard.
    overtaken_to: u64,
    paced: PacedCounts,
}

impl Default for Outbox {
    fn default() -> Self {
        Self::restore(1, 0)
    }
}

impl Outbox {
    pub(crate) fn restore(next_number: u64, overtaken_to: u64) -> Self {
        Self {
            items: BTreeMap::new(),
            refusals: BTreeMap::new(),
            last: BTreeMap::new(),
            next_number,
            checkpointed: next_number,
            done: Vec::new(),
            overtaken_to,
            paced: PacedCounts::default(),
        }
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.next_number
    }

    pub(crate) fn receipts(&self) -> u64 {
        self.paced.receipts.all as u64
    }

    pub(crate) fn has_room_for_receipt(&self) -> bool {
        self.paced.receipts.has_room()
    }

    pub(crate) fn last_timer(&self) -> Option<u64> {
        let timers = self
            .items
            .iter()
            .filter(|(_, item)| matches!(item.body, OutboxBody::Timer(..)));
        timers
            .take(self.paced.timers.all)
            .last()
            .map(|(number, _)| *number)
    }

    pub(crate) fn has_room_for_timer(&self) -> bool {
        self.paced.timers.has_room()
    }

    /// Adds a message. `last_of` finds it unless `client` is empty.
    pub(crate) fn push(&mut self, body: OutboxBody, client: &str) {
        self.insert(self.next_number, body, client);
        self.next_number += 1;
    }

    /// Records that a member has refused the message with this number.
    pub(crate) fn set_refusal(&mut self, number: u64, letter: DeadLetter) {
        self.refusals.insert(number, letter);
    }

    pub(crate) fn refusal(&self, number: u64) -> Option<&DeadLetter> {
        self.refusals.get(&number)
    }

    fn insert(&mut self, number: u64, body: OutboxBody, client: &str) {
        if let Some(count) = self.paced.of(&body) {
            count.all += 1;
            count.overtaken += usize::from(number <= self.overtaken_to);
        }
        // The default needs no allocation.
        let client: Arc<str> = if client.is_empty() {
            Arc::default()
        } else {
            client.into()
        };
        if !client.is_empty() {
            let last = self.last.entry(Arc::clone(&client)).or_default();
            *last = number.max(*last);
        }
        self.items.insert(number, Item { body, client });
    }

    /// The number of a client's last message in the outbox, or 0 if it has none.
    pub(crate) fn last_of(&self, client: &str) -> u64 {
        self.last.get(client).copied().unwrap_or(0)
    }

    /// The highest number up to which all messages are delivered.
    pub(crate) fn passed(&self) -> u64 {
        let first = self.items.first_key_value().map(|(first, _)| *first);
        first.unwrap_or(self.next_number) - 1
    }

    pub(crate) fn marks(&self) -> OutboxMarks {
        let next = self.items.range(self.overtaken_to + 1..).next();
        OutboxMarks {
            passed: self.passed(),
            reached: next.map_or(self.next_number, |(number, _)| *number) - 1,
        }
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.items.contains_key(&number)
    }

    pub(crate) fn gaps_below(&self, number: u64) -> OutboxGaps {
        let previous = self.items.range(..number).next_back();
        OutboxGaps {
            oldest: self.passed() + 1,
            done_from: previous.map_or(number, |(previous, _)| previous + 1),
            done_until: number,
        }
    }

    pub(crate) fn overtaken_to(&self) -> u64 {
        self.overtaken_to
    }

    /// Records that the messages up to a number wait for a lost shard.
    pub(crate) fn overtake(&mut self, up_to: u64) {
        let up_to = up_to.min(self.next_number - 1);
        if up_to <= self.overtaken_to {
            return;
        }
        for (_, item) in self.items.range(self.overtaken_to + 1..=up_to) {
            if let Some(count) = self.paced.of(&item.body) {
                count.overtaken += 1;
            }
        }
        self.overtaken_to = up_to;
    }

    /// Removes the oldest message if its number is at most `up_to`.
    pub(crate) fn take_done(&mut self, up_to: u64) -> Option<OutboxBody> {
        let (oldest, _) = self.items.range(..=up_to).next()?;
        self.remove(*oldest)
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<OutboxBody> {
        let Item { body, client } = self.items.remove(&number)?;
        self.refusals.remove(&number);
        if let Some(count) = self.paced.of(&body) {
            count.all -= 1;
            count.overtaken -= usize::from(number <= self.overtaken_to);
        }
        if self.last_of(&client) == number {
            self.last.remove(&client);
        }
        if number < self.checkpointed {
            self.done.push(number);
        }
        Some(body)
    }

    pub(crate) fn after(&self, number: u64) -> impl Iterator<Item = OutboxItem> {
        self.items.range(number + 1..).map(|(number, item)| OutboxItem {
            number: *number,
            body: item.body.clone(),
        })
    }

    pub(crate) fn messages(&self) -> impl Iterator<Item = MessageId> {
        self.items.values().filter_map(|item| item.body.message())
    }

    /// Adds an item from a checkpoint. Returns the stored message that it refers to, if any.
    pub(crate) fn restore_item(
        &mut self,
        number: u64,
        record: OutboxRecord,
    ) -> Result<Option<MessageId>, &'static str> {
        let body = match record.body {
            Some(Body::Message(reference)) if let Some(user) = record.keyed_by => {
                OutboxBody::Keyed(MessageId::from(reference), user.into())
            }
            Some(Body::Message(reference)) if record.share_filter.is_empty() => {
                OutboxBody::Message(MessageId::from(reference))
            }
            Some(Body::Message(reference)) => {
                OutboxBody::Shared(MessageId::from(reference), record.share_filter.into())
            }
            Some(Body::Publication(publication)) => OutboxBody::Will(Box::new(publication), record.author),
            Some(Body::Presence(event)) => OutboxBody::Presence(event),
            Some(Body::Receipt(receipt)) => OutboxBody::Receipt(Box::new(Receipt::decode(&receipt))),
            Some(Body::Timer(timer)) => {
                OutboxBody::Timer(MessageId::from(timer.message.unwrap_or_default()), timer.due_ms)
            }
            None => return Err("the outbox record has no message"),
        };
        if number >= self.next_number {
            return Err("the outbox number is higher than the last one assigned");
        }
        let client = match &body {
            OutboxBody::Will(publication, _) => publication.publisher.clone(),
            _ => String::new(),
        };
        let message = body.message();
        self.insert(number, body, &client);
        self.refusals
            .extend(record.refusal.map(|letter| (number, letter)));
        Ok(message)
    }

    /// Adds changed checkpoint records until `changes` has `max`. Returns true if none is left.
    pub(crate) fn take_dirty(&mut self, kind: record::Kind, max: usize, changes: &mut Changes) -> bool {
        while changes.len() < max
            && let Some(number) = self.done.pop()
        {
            changes.insert(kind.key(&number.to_be_bytes()), None);
        }
        let mut new = self.items.range(self.checkpointed..);
        while changes.len() < max
            && let Some((number, item)) = new.next()
        {
            let encoded = encode(&item.body, self.refusal(*number));
            changes.insert(kind.key(&number.to_be_bytes()), Some(encoded));
            self.checkpointed = number + 1;
        }
        self.done.is_empty() && new.next().is_none()
    }

    pub(crate) fn records(&self, kind: record::Kind, changes: &mut Changes) {
        for (number, item) in &self.items {
            let encoded = encode(&item.body, self.refusal(*number));
            changes.insert(kind.key(&number.to_be_bytes()), Some(encoded));
        }
    }
}

fn encode(body: &OutboxBody, refusal: Option<&DeadLetter>) -> Vec<u8> {
    let keyed_by = match body {
        OutboxBody::Keyed(_, user) => Some(user.to_string()),
        _ => None,
    };
    let (body, share, author) = match body {
        OutboxBody::Message(id) | OutboxBody::Keyed(id, _) => (Body::Message(id.encode()), "", None),
        OutboxBody::Will(publication, author) => {
            let publication = Publication::clone(publication);
            (Body::Publication(publication), "", author.clone())
        }
        OutboxBody::Shared(id, share) => (Body::Message(id.encode()), &**share, None),
        OutboxBody::Presence(event) => (Body::Presence(event.clone()), "", None),
        OutboxBody::Receipt(receipt) => (Body::Receipt(receipt.encode()), "", None),
        OutboxBody::Timer(id, due_ms) => {
            let timer = TimerRecord {
                message: Some(id.encode()),
                due_ms: *due_ms,
                ..TimerRecord::default()
            };
            (Body::Timer(timer), "", None)
        }
    };
    OutboxRecord {
        body: Some(body),
        share_filter: share.to_owned(),
        author,
        refusal: refusal.cloned(),
        keyed_by,
    }
    .encode_to_vec()
}
