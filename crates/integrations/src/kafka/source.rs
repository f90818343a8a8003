//! Publishes the records of topics in Kafka here. An offset is committed once all destinations have
//! the record's messages. A partition whose first record fails is paused, and the others go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::operator::NewMessage;
use config::Integration;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rdkafka::Message as _;
use rdkafka::message::OwnedMessage;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::consumer::{Consumer, Partition, Polled, Subscription};
use super::record::message_of;
use super::waiting::Waiting;
use crate::condition::When;
use crate::definition::{Mistake, Open, or_default};
use crate::failure::{Failure, Kind, Outcome};
use crate::health::{Health, Source};
use crate::message::Message;
use crate::pace::{Backoff, Pace};
use crate::shape::{Shape, is_batch_full};
use crate::target::{BATCH_MESSAGES, Context, Target};

/// Time that a stopping run gives its open messages, and then its commit.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest time between two checks of the servers.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn prepare(name: &str, entry: &Integration) -> Result<Open, Mistake> {
    let age_max = entry.age_max.map(|age| age.get());
    if age_max == Some(Duration::ZERO) {
        return Err((
            "age_max",
            "would skip every record: set a time such as \"1m\"".to_owned(),
        ));
    }
    if entry.group.as_deref() == Some("") {
        return Err(("group", "is empty: name a group, or remove this key".to_owned()));
    }
    let source = KafkaSource(Arc::new(Settings {
        name: name.to_owned(),
        publisher: format!("$kafka/{name}"),
        group: entry.group.clone(),
        subscription: Arc::new(Subscription::of(entry)?),
        shape: Shape::of(entry)?,
        when: When::of(entry)?,
        retain: entry.retain == Some(true),
        age_max,
        batch_max: or_default(entry.batch_max, BATCH_MESSAGES),
        pace: Pace::new(entry.messages_per_second_max, Instant::now()),
    }));
    Ok(Box::new(move || Box::new(source.clone())))
}

#[derive(Clone)]
struct KafkaSource(Arc<Settings>);

struct Settings {
    name: String,
    publisher: String,
    group: Option<String>,
    subscription: Arc<Subscription>,
    shape: Shape,
    when: When,
    retain: bool,
    age_max: Option<Duration>,
    batch_max: usize,
    pace: Pace,
}

impl Target for KafkaSource {
    fn batch_max(&self) -> usize {
        self.0.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        let failure = Failure::new(
            Kind::Blocked,
            "this integration consumes from Kafka, and sends nothing there",
        );
        std::future::ready(vec![failure.into(); batch.len()]).boxed()
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        self.0.shape.preview(message)
    }

    fn serve<'a>(&'a self, context: &'a Context) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut backoff = Backoff::default();
            while context.stream.is_some() && !context.closing.is_cancelled() {
                if let Err(failure) = self.0.consume(context).await {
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

impl Settings {
    /// Runs one consumer until the run closes, or the consumer has to be replaced.
    async fn consume(&self, context: &Context) -> Result<(), Arc<Failure>> {
        let own_group = context.default_name(&self.name);
        let (consumer, closed) =
            Consumer::join(&self.subscription, self.group.as_ref().unwrap_or(&own_group))
                .map_err(|error| Arc::new(Failure::new(Kind::Blocked, error)))?;
        let consumer = Arc::new(consumer);
        let overdue = context.closing.cancelled().then(|()| sleep(CLOSE_TIMEOUT));
        let result = tokio::select! {
            result = self.publish_all(context, &consumer) => result,
            () = watch_servers(&context.health, &consumer) => Ok(()),
            () = overdue => Ok(()),
        };
        drop(consumer);
        // The next consumer repeats some records if the last commit takes longer.
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
        result
    }

    async fn publish_all(&self, context: &Context, consumer: &Arc<Consumer>) -> Result<(), Arc<Failure>> {
        let mut waiting: BTreeMap<Partition, Waiting> = BTreeMap::new();
        while !context.closing.is_cancelled() {
            let polled = self.poll(consumer, &waiting).await?;
            if let Some(code) = polled.refusal {
                let failure = Failure::new(Kind::Blocked, format!("cannot fetch records: {code}"));
                context.health.fail(Source::Subscriptions, &Arc::new(failure));
            } else if polled.starts_again || !polled.records.is_empty() {
                context.health.pass(Source::Subscriptions);
            }
            if polled.starts_again {
                waiting.clear();
            }
            let due = self.pace.reserve(polled.records.len(), Instant::now());
            for record in polled.records {
                let partition = (record.topic().to_owned(), record.partition());
                waiting.entry(partition).or_default().push(record);
            }
            if due > Instant::now() {
                sleep_until(due).await;
            }
            while self.publish_round(context, consumer, &mut waiting).await {}
            if waiting.is_empty() {
                context.health.pass(Source::Inbound);
            }
        }
        Ok(())
    }

    async fn poll(
        &self,
        consumer: &Arc<Consumer>,
        waiting: &BTreeMap<Partition, Waiting>,
    ) -> Result<Polled, Arc<Failure>> {
        if let Some(failure) = consumer.end() {
            return Err(failure);
        }
        let consumer = Arc::clone(consumer);
        let paused = waiting.keys().cloned().collect();
        let count_max = self.batch_max.min(self.pace.batch_max());
        let unavailable = |reason: String| Arc::new(Failure::new(Kind::Unavailable, reason));
        let polled = spawn_blocking(move || consumer.poll(paused, count_max)).await;
        polled
            .map_err(|error| unavailable(error.to_string()))?
            .map_err(|error| unavailable(error.to_string()))
    }

    /// Publishes the records that are due. True: some are done.
    async fn publish_round(
        &self,
        context: &Context,
        consumer: &Consumer,
        waiting: &mut BTreeMap<Partition, Waiting>,
    ) -> bool {
        let now_ms = context.operator.date().unix_ms();
        let mut messages = Vec::new();
        let mut bytes = 0;
        let mut tried = Vec::new();
        for (partition, own) in waiting.iter_mut() {
            let mut converted = Vec::new();
            for record in own.due(Instant::now()) {
                if is_batch_full(messages.len(), bytes) {
                    break;
                }
                converted.push(self.messages_of(record, now_ms).map(|new| {
                    let topics: Vec<_> = new.iter().map(|new| new.topic.clone()).collect();
                    bytes += new.iter().map(|new| new.payload.len()).sum::<usize>();
                    messages.extend(new);
                    topics
                }));
            }
            tried.push((partition, own, converted));
        }
        let results = context.operator.publish_consumed(&self.publisher, messages).await;
        let mut results = &results[..];
        let mut has_finished = false;
        for (partition, own, converted) in tried {
            let (own_results, rest) = results.split_at(converted.iter().flatten().map(Vec::len).sum());
            results = rest;
            if let Some(offset) = own.settle(&context.health, converted, own_results) {
                consumer.finish(partition, offset);
                context.health.progress();
                has_finished = true;
            }
        }
        waiting.retain(|_, own| !own.is_empty());
        has_finished
    }

    /// The messages for a record. The error says why it can never be published.
    fn messages_of(&self, record: &OwnedMessage, now_ms: u64) -> Result<Vec<NewMessage>, String> {
        let message = message_of(record, self.retain, now_ms)?;
        // Another integration has written one of this one's messages back to Kafka.
        let is_echo = message.publication.publisher == self.publisher;
        if is_echo || !self.when.holds(&message, true) {
            return Ok(Vec::new());
        }
        let age = Duration::from_millis(now_ms.saturating_sub(message.time_ms()));
        if !self.retain && self.age_max.is_some_and(|age_max| age > age_max) {
            return Err("it is older than `age_max`".to_owned());
        }
        self.shape.messages(&message, false, now_ms)
    }
}

/// Keeps the state of the connection true: asks the servers at the start, and after each error.
/// Never returns.
async fn watch_servers(health: &Health, consumer: &Arc<Consumer>) {
    let mut backoff = Backoff::default();
    loop {
        let asking = Arc::clone(consumer);
        let answer = spawn_blocking(move || asking.check()).await;
        match answer.unwrap_or_else(|error| Err(Failure::new(Kind::Unavailable, error))) {
            Ok(()) => {
                health.pass(Source::Connection);
                consumer.observer.forget_error();
                backoff = Backoff::default();
                sleep(CHECK_PAUSE).await;
                consumer.observer.next_error().await;
            }
            Err(failure) => {
                health.fail(Source::Connection, &Arc::new(failure));
                sleep(backoff.next_delay()).await;
            }
        }
    }
}
