//! Publishes the records of another system's log here: those of topics in Kafka.
//!
//! A record is finished in the log once each of its messages is published, or set aside as a dead
//! letter. A partition whose first record has to wait is paused, and the others go on. The backlog of
//! the integration has only dead letters that an operator has requeued.

mod batch;
pub(crate) mod letters;
mod record;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use broker::operator::{Feed, NewMessage};
use config::{Integration, OrderBy, TimeSpan};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, sleep_until};

use crate::condition::When;
use crate::definition::{Mistake, Open, mistake, or_default};
use crate::failure::{Failure, Kind, Outcome};
use crate::health::Source;
use crate::inlet::Inlet;
use crate::message::Message;
use crate::pace::{Backoff, Pace};
use crate::shape::{Shape, identify};
use crate::target::{BATCH_MESSAGES, Context, Target};
use batch::Batch;
use letters::Letter;
pub(crate) use record::mark_as_consumed;
pub use record::{Partition, Record};
use waiting::Waiting;

/// The publisher of the new messages is this prefix and the entry's name.
const PUBLISHER_PREFIX: &str = "$kafka/";

/// A system that keeps records in partitions, and remembers how far they are finished.
pub trait Log: Send + Sync {
    /// Opens a reader, and calls [`Consumer::publish_all`] with it. After an error, it is called again.
    fn read<'a>(
        &'a self,
        context: &'a Context,
        consumer: &'a Consumer,
    ) -> BoxFuture<'a, Result<(), Arc<Failure>>>;
}

/// Reads the partitions of a [`Log`], from their first unfinished records on.
pub trait Reader: Send + Sync {
    /// Waits briefly for up to `count_max` records of the partitions that are not `paused`.
    fn poll(
        &self,
        paused: BTreeSet<Partition>,
        count_max: usize,
    ) -> BoxFuture<'_, Result<Polled, Arc<Failure>>>;

    /// Marks a record as finished, and all earlier ones of its partition.
    fn finish(&self, record: &Record);
}

/// The result of a poll.
#[derive(Default)]
pub struct Polled {
    /// The records, in the order of each partition.
    pub records: Vec<Record>,
    /// All partitions start again at their committed offsets, so earlier records are void.
    pub starts_again: bool,
    /// A reason why records cannot be fetched until somebody acts.
    pub refusal: Option<String>,
}

/// The reason why a record has no messages.
enum Skip {
    /// It is not worth keeping.
    TooOld(&'static str),
    /// It does not fit the templates, or MQTT.
    Unfit(String),
}

/// The settings with which records become messages.
pub struct Consumer {
    publisher: String,
    shape: Shape,
    when: When,
    retain: bool,
    age_max: Option<Duration>,
    expiry: Option<Duration>,
    batch_max: usize,
    pace: Pace,
}

pub(crate) fn prepare(name: &str, entry: &Integration, log: Arc<dyn Log>) -> Result<Open, Mistake> {
    for (key, limit) in [("age_max", entry.age_max), ("expiry", entry.expiry)] {
        if limit == Some(TimeSpan::ZERO) {
            return mistake(key, "would skip every record: set a time such as \"1m\"");
        }
    }
    let consumer = Arc::new(Consumer {
        publisher: format!("{PUBLISHER_PREFIX}{name}"),
        shape: Shape::of(entry)?,
        when: When::of(entry)?,
        retain: entry.retain == Some(true),
        age_max: entry.age_max.map(|age| age.get()),
        expiry: entry.expiry.map(|expiry| expiry.get()),
        batch_max: or_default(entry.batch_max, BATCH_MESSAGES),
        pace: Pace::new(entry.messages_per_second_max, Instant::now()),
    });
    Ok(Box::new(move || {
        Box::new(ConsumerTarget {
            consumer: Arc::clone(&consumer),
            log: Arc::clone(&log),
            context: OnceLock::new(),
        })
    }))
}

struct ConsumerTarget {
    consumer: Arc<Consumer>,
    log: Arc<dyn Log>,
    /// Set at the start of the run.
    context: OnceLock<Context>,
}

impl Target for ConsumerTarget {
    fn batch_max(&self) -> usize {
        self.consumer.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let Some(context) = self.context.get() else {
                return vec![Outcome::Untried; batch.len()];
            };
            if context.stream.is_none() {
                let text = "this integration consumes from Kafka, and sends nothing there";
                return vec![Failure::new(Kind::Blocked, text).into(); batch.len()];
            }
            let inlet = Inlet {
                context,
                feed: Feed::Consumer,
                publisher: &self.consumer.publisher,
                order_by: OrderBy::Topic,
            };
            inlet
                .send(batch, |letter| self.consumer.requeued(context, letter))
                .await
        })
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        self.consumer.shape.preview(message)
    }

    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        self.context.get_or_init(|| context.clone());
        Box::pin(async move {
            let mut backoff = Backoff::default();
            while context.stream.is_some() && !context.closing.is_cancelled() {
                if let Err(failure) = self.log.read(context, &self.consumer).await {
                    context.health.fail(Source::Connection, &failure);
                    context
                        .closing
                        .run_until_cancelled(sleep(backoff.next_delay()))
                        .await;
                }
            }
        })
    }
}

impl Consumer {
    /// Publishes the records of a reader until the run closes.
    ///
    /// # Errors
    /// The reader has to be replaced.
    pub async fn publish_all(&self, context: &Context, reader: &dyn Reader) -> Result<(), Arc<Failure>> {
        let mut waiting: BTreeMap<Partition, Waiting> = BTreeMap::new();
        while !context.closing.is_cancelled() {
            let paused = waiting.keys().cloned().collect();
            let polled = reader
                .poll(paused, self.batch_max.min(self.pace.batch_max()))
                .await?;
            if let Some(reason) = polled.refusal {
                let failure = Failure::new(Kind::Blocked, format!("cannot fetch records: {reason}"));
                context.health.fail(Source::Subscriptions, &Arc::new(failure));
            } else if polled.starts_again || !polled.records.is_empty() {
                context.health.pass(Source::Subscriptions);
            }
            if polled.starts_again {
                waiting.clear();
            }
            let due = self.pace.reserve(polled.records.len(), Instant::now());
            for record in polled.records {
                waiting.entry(record.partition.clone()).or_default().push(record);
            }
            if due > Instant::now() {
                sleep_until(due).await;
            }
            while self.publish_round(context, reader, &mut waiting).await {}
            if waiting.is_empty() {
                context.health.pass(Source::Inbound);
            }
        }
        Ok(())
    }

    /// Publishes the records that are due. True: some are finished.
    async fn publish_round(
        &self,
        context: &Context,
        reader: &dyn Reader,
        waiting: &mut BTreeMap<Partition, Waiting>,
    ) -> bool {
        let date_ms = context.operator.date().unix_ms();
        let mut batch = Batch::default();
        let mut counts = Vec::new();
        for own in waiting.values() {
            let before = batch.record_count();
            for (record, settled_rows) in own.due(Instant::now()) {
                if batch.is_full() {
                    break;
                }
                batch.add(record, self.messages_of(record, date_ms), settled_rows);
            }
            counts.push(batch.record_count() - before);
        }
        let mut tried = batch.publish(context, &self.publisher).await.into_iter();
        let mut has_finished = false;
        for (own, count) in waiting.values_mut().zip(counts) {
            if let Some(record) = own.settle(&context.health, tried.by_ref().take(count).collect()) {
                reader.finish(&record);
                context.health.progress();
                has_finished = true;
            }
        }
        waiting.retain(|_, own| !own.is_empty());
        has_finished
    }

    fn messages_of(&self, record: &Record, date_ms: u64) -> Result<Vec<NewMessage>, Skip> {
        if record.has_passed(&self.publisher) || !self.selects(&record.message) {
            return Ok(Vec::new());
        }
        let age = Duration::from_millis(date_ms.saturating_sub(record.message.time_ms()));
        if !self.retain && self.age_max.is_some_and(|age_max| age > age_max) {
            return Err(Skip::TooOld("it is older than `age_max`"));
        }
        let mut messages = self.shaped(&record.message, date_ms)?;
        if let Some(problem) = &record.problem {
            return Err(Skip::Unfit(problem.clone()));
        }
        record.identify(&mut messages, &self.publisher);
        Ok(messages)
    }

    fn selects(&self, message: &Message) -> bool {
        self.when.holds(message, true)
    }

    fn shaped(&self, message: &Message, date_ms: u64) -> Result<Vec<NewMessage>, Skip> {
        let age = Duration::from_millis(date_ms.saturating_sub(message.time_ms()));
        let left = self.expiry.map(|expiry| expiry.saturating_sub(age));
        if left == Some(Duration::ZERO) {
            return Err(Skip::TooOld("it has expired"));
        }
        let mut messages = self
            .shape
            .messages(message, false, date_ms)
            .map_err(Skip::Unfit)?;
        for message in &mut messages {
            message.expiry_s =
                left.map(|left| left.as_millis().div_ceil(1000).try_into().unwrap_or(u32::MAX));
        }
        Ok(messages)
    }

    /// The messages for a requeued dead letter. `age_max` does not apply: an operator wants it now.
    fn requeued(&self, context: &Context, letter: &Message) -> Result<Vec<NewMessage>, String> {
        let record = match letters::read(letter, &self.publisher, context.operator.now_ms()) {
            Letter::Message(message) => return Ok(vec![*message]),
            Letter::Record(record) if !self.selects(&record) => return Ok(Vec::new()),
            Letter::Record(record) => record,
        };
        match self.shaped(&record, context.operator.date().unix_ms()) {
            Ok(mut messages) => {
                identify(
                    &mut messages,
                    &[self.publisher.as_bytes(), letter.id().as_bytes()],
                );
                Ok(messages)
            }
            Err(Skip::TooOld(reason)) => Err(reason.to_owned()),
            Err(Skip::Unfit(reason)) => Err(reason),
        }
    }
}
