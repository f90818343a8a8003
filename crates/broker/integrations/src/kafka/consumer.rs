//! One consumer of librdkafka, from its start until it is replaced.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cluster::proto::{ConsumerOffset, Stream};
use config::Integration;
use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, Message as _, TopicPartitionList};
use tokio::sync::oneshot;

use super::login::OAuth;
use super::observer::Observer;
use super::offsets::{Cursors, Offsets};
use super::producer::look_up;
use super::record::record_of;
use super::settings::{check_topic, complete, mistake_of, offline};
use crate::consume::{Partition, Polled, Record};
use crate::definition::Mistake;
use crate::failure::{Failure, Kind};
use crate::target::Context;

/// Longest wait for a first record.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// A poll ends with the record that reaches this size.
const POLL_BYTES: usize = 1 << 20;
/// librdkafka unpacks a whole answer at once, and small compressed records then take a hundred times
/// their size. So an answer is at most the node's memory budget divided by this, within these bounds.
/// A server still sends a larger batch if it is the next one.
const FETCH_PART_OF_MEMORY: u64 = 2048;
const FETCH_BYTES_MIN: u64 = 64 << 10;
const FETCH_BYTES_MAX: u64 = 16 << 20;

/// The checked settings of a consumer, except its group.
pub(super) struct Subscription {
    config: ClientConfig,
    oauth: Option<Arc<OAuth>>,
    pub(super) topics: Vec<String>,
    retain: bool,
    timeout: Duration,
}

impl Subscription {
    pub(super) fn of(entry: &Integration) -> Result<Self, Mistake> {
        for topic in &entry.consume {
            check_topic(topic).map_err(|message| ("consume", message))?;
        }
        let mut config = ClientConfig::new();
        config
            // Only the offsets of published records are stored, and librdkafka commits those.
            .set("enable.auto.offset.store", "false")
            // Azure Event Hubs throttles more than four commits a second.
            .set("auto.commit.interval.ms", "250")
            .set("auto.offset.reset", "earliest")
            // The partitions of a dead node are free after this time.
            .set("session.timeout.ms", "10000")
            .set("topic.metadata.refresh.interval.ms", "10000")
            .set("queued.max.messages.kbytes", "16384")
            .set("queued.min.messages", "10000")
            .set("fetch.queue.backoff.ms", "10");
        let oauth = complete(entry, &mut config)?;
        if !entry.options.is_empty() {
            // Only a consumer finds settings that contradict each other.
            let created =
                offline(config.clone()).create_with_context::<_, BaseConsumer<_>>(Observer::default());
            created.map_err(mistake_of)?;
        }
        // The observer learns from this log that a topic was created again.
        let own_contexts = config.get("debug").into_iter();
        let contexts: Vec<_> = own_contexts.chain(["metadata"]).collect();
        config.set("debug", contexts.join(","));
        config.set_log_level(RDKafkaLogLevel::Debug);
        Ok(Self {
            config,
            oauth,
            topics: Vec::from_iter(BTreeSet::from_iter(entry.consume.iter().cloned())),
            retain: entry.retain == Some(true),
            timeout: entry.timeout.get(),
        })
    }

    /// The settings for a node with this memory budget. Those of `options` stay.
    fn config_within(&self, budget: u64) -> ClientConfig {
        let mut config = self.config.clone();
        if config.get("fetch.max.bytes").is_none() {
            let own = (budget / FETCH_PART_OF_MEMORY).clamp(FETCH_BYTES_MIN, FETCH_BYTES_MAX);
            // librdkafka refuses an answer's limit below `message.max.bytes`.
            let given = config
                .get("message.max.bytes")
                .and_then(|bytes| bytes.parse().ok());
            let bytes = own.max(given.unwrap_or(0)).to_string();
            config
                .set("fetch.max.bytes", &bytes)
                .set("message.max.bytes", bytes);
        }
        config
    }
}

pub(super) struct Consumer {
    /// `None` only while it is dropped.
    inner: Option<(BaseConsumer<Observer>, oneshot::Sender<()>)>,
    pub(super) observer: Observer,
    subscription: Arc<Subscription>,
    paused: Mutex<BTreeSet<Partition>>,
    pub(super) offsets: Offsets,
    /// The reason for starting again at other offsets, once those are committed.
    restart: OnceLock<String>,
}

impl Consumer {
    /// Joins a group. The receiver ends once the dropped consumer has committed and left.
    pub(super) fn join(
        subscription: &Arc<Subscription>,
        context: &Context,
        name: &str,
        group: &str,
    ) -> KafkaResult<(Self, oneshot::Receiver<()>)> {
        let observer = Observer::new(name, subscription.oauth.clone());
        let mut config = subscription.config_within(context.operator.memory_budget());
        let inner = config
            .set("group.id", group)
            .create_with_context(observer.clone())?;
        let (closing, closed) = oneshot::channel();
        let consumer = Self {
            inner: Some((inner, closing)),
            observer,
            subscription: Arc::clone(subscription),
            paused: Mutex::default(),
            offsets: Offsets::new(Arc::clone(&context.health), subscription.timeout),
            restart: OnceLock::new(),
        };
        let topics: Vec<_> = subscription.topics.iter().map(String::as_str).collect();
        consumer.inner().subscribe(&topics)?;
        Ok((consumer, closed))
    }

    fn inner(&self) -> &BaseConsumer<Observer> {
        &self.inner.as_ref().expect("only `drop` takes it").0
    }

    /// The reason why it has to be replaced, if any.
    pub(super) fn end(&self) -> Option<Arc<Failure>> {
        if let Some((code, reason)) = self.inner().client().fatal_error() {
            return Some(Arc::new(Failure::new(
                Kind::Unavailable,
                format!("{code}: {reason}"),
            )));
        }
        if let Some(text) = self.restart.get() {
            return Some(Arc::new(Failure::new(Kind::Unavailable, text)));
        }
        self.observer
            .last_error()
            .filter(|_| self.observer.is_token_refused())
    }

    /// Fetches up to `count_max` records of the partitions that are not `paused`. Also returns the
    /// stream's restored offsets that it has committed. Blocks.
    pub(super) fn poll(
        &self,
        stream: &Stream,
        paused: BTreeSet<Partition>,
        count_max: usize,
        now_ms: u64,
    ) -> KafkaResult<(Polled, Vec<ConsumerOffset>)> {
        self.set_paused(paused)?;
        let mut cursors = self.offsets.cursors();
        let mut polled = self.fetch(&mut cursors, count_max, now_ms)?;
        let new_topics = self.observer.recreated_topics();
        if !new_topics.is_empty() && self.is_assigned_any(&new_topics)? {
            // No survey may store an offset of the old topics.
            cursors.clear();
            if let Some(text) = self
                .offsets
                .follow_new_topics(self.inner(), stream, &new_topics)?
            {
                self.restart.get_or_init(|| text);
            }
            polled.starts_again = true;
        }
        let restored = self.assigned_among(&stream.restored_offsets)?;
        if !restored.is_empty() {
            // The other partitions would repeat their last records. It fails if there are none.
            let _ = self.inner().commit_consumer_state(CommitMode::Sync);
        }
        if self.observer.take_rebalance() || !restored.is_empty() {
            *cursors = self.offsets.load(self.inner(), stream)?;
            polled.starts_again = true;
        }
        if polled.starts_again {
            polled.records.clear();
        }
        Ok((polled, restored))
    }

    fn assigned_among(&self, offsets: &[ConsumerOffset]) -> KafkaResult<Vec<ConsumerOffset>> {
        let mut offsets = offsets.to_vec();
        if !offsets.is_empty() {
            let assigned = self.inner().assignment()?;
            offsets.retain(|one| {
                assigned
                    .find_partition(&one.topic, one.partition as i32)
                    .is_some()
            });
        }
        Ok(offsets)
    }

    fn fetch(&self, cursors: &mut Cursors, count_max: usize, now_ms: u64) -> KafkaResult<Polled> {
        let mut polled = Polled::default();
        let mut bytes = 0;
        let mut timeout = POLL_TIMEOUT;
        while polled.records.len() < count_max && bytes < POLL_BYTES {
            match self.inner().poll(timeout) {
                Some(Ok(fetched)) => {
                    bytes += fetched.key_len() + fetched.payload_len();
                    if self.observer.has_new_id(fetched.topic()) {
                        break;
                    }
                    let record = record_of(&fetched, self.subscription.retain, now_ms);
                    if self.offsets.accept(self.inner(), cursors, &record)? {
                        polled.records.push(record);
                    }
                }
                Some(Err(error)) => {
                    let code = error.rdkafka_error_code().filter(|code| is_refusal(*code));
                    polled.refusal = code.map(|code| code.to_string());
                    break;
                }
                // A rebalance also ends here, so no record follows it.
                None => break,
            }
            timeout = Duration::ZERO;
        }
        Ok(polled)
    }

    fn is_assigned_any(&self, topics: &BTreeSet<String>) -> KafkaResult<bool> {
        let assigned = self.inner().assignment()?;
        Ok(topics
            .iter()
            .any(|topic| !assigned.elements_for_topic(topic).is_empty()))
    }

    fn set_paused(&self, wanted: BTreeSet<Partition>) -> KafkaResult<()> {
        let mut paused = self.paused.lock();
        if *paused != wanted {
            self.inner().pause(&list_of(wanted.difference(&paused)))?;
            self.inner().resume(&list_of(paused.difference(&wanted)))?;
            *paused = wanted;
        }
        Ok(())
    }

    pub(super) fn finish(&self, record: &Record) {
        self.offsets.finish(self.inner(), record);
    }

    /// Measures the lag, and looks for records that were deleted unread. Blocks.
    pub(super) fn survey(&self) -> KafkaResult<()> {
        self.offsets.survey(self.inner())
    }

    /// Asks the servers about each topic, and about the group. Blocks.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let timeout = self.subscription.timeout;
        for topic in &self.subscription.topics {
            look_up(self.inner().client(), &self.observer, Some(topic), timeout)
                .map_err(|error| self.failure_of(&format!("topic {topic}"), &error))?;
        }
        let first = (self.subscription.topics[0].as_str().into(), 0);
        let offsets = self.inner().committed_offsets(list_of([&first]), timeout);
        offsets
            .map(drop)
            .map_err(|error| self.failure_of("consumer group", &error))
    }

    fn failure_of(&self, subject: &str, error: &KafkaError) -> Failure {
        let code = error.rdkafka_error_code().unwrap_or(Code::Unknown);
        if is_refusal(code) || matches!(code, Code::UnknownTopic | Code::UnknownTopicOrPartition) {
            return Failure::new(Kind::Blocked, format!("{subject}: {code}"));
        }
        match self.observer.last_error() {
            Some(cause) => Failure::new(cause.kind, format!("{code}: {}", cause.text)),
            None => Failure::new(Kind::Unavailable, format!("{subject}: {code}")),
        }
    }
}

impl Drop for Consumer {
    /// Leaving the group waits for its coordinator, which must not hold up the runtime's shutdown.
    fn drop(&mut self) {
        let inner = self.inner.take();
        // The consumer is dropped on this thread if no other can be started.
        let _ = std::thread::Builder::new().spawn(move || drop(inner));
    }
}

fn is_refusal(code: Code) -> bool {
    matches!(
        code,
        Code::TopicAuthorizationFailed
            | Code::GroupAuthorizationFailed
            | Code::InvalidGroupId
            | Code::InvalidSessionTimeout
            | Code::InconsistentGroupProtocol
            | Code::AutoOffsetReset
            | Code::BadCompression
            | Code::BadMessage
            | Code::NotImplemented
    )
}

fn list_of<'a>(partitions: impl IntoIterator<Item = &'a Partition>) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    for (topic, partition) in partitions {
        list.add_partition(topic, *partition);
    }
    list
}
