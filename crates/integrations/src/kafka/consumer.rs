//! One consumer of librdkafka, from its start until it is replaced.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use config::Integration;
use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::message::OwnedMessage;
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use tokio::sync::oneshot;
use tracing::debug;

use super::observer::{OAuth, Observer};
use super::producer::look_up;
use super::settings::{check_topic, complete, mistake_of};
use crate::definition::Mistake;
use crate::failure::{Failure, Kind};

/// Longest wait for a first record.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
/// A poll ends with the record that reaches this size.
const POLL_BYTES: usize = 1 << 20;

/// A topic, and the number of a partition.
pub(super) type Partition = (String, i32);

/// The checked settings of a consumer, except its group.
pub(super) struct Subscription {
    config: ClientConfig,
    oauth: Option<Arc<OAuth>>,
    topics: Vec<String>,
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
            .set("auto.commit.interval.ms", "200")
            .set("auto.offset.reset", "earliest")
            // The partitions of a dead node are free after this time.
            .set("session.timeout.ms", "10000")
            .set("topic.metadata.refresh.interval.ms", "10000")
            .set("queued.max.messages.kbytes", "16384")
            .set("fetch.queue.backoff.ms", "10");
        let oauth = complete(entry, &mut config)?;
        if !entry.options.is_empty() {
            // Only a consumer finds settings that contradict each other.
            let mut offline = config.clone();
            offline.remove("bootstrap.servers");
            let created = offline.create_with_context::<_, BaseConsumer<_>>(Observer::default());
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
            timeout: entry.timeout.get(),
        })
    }
}

/// The result of a poll.
#[derive(Default)]
pub(super) struct Polled {
    pub(super) records: Vec<OwnedMessage>,
    /// All partitions start again at their committed offsets, so earlier records are void.
    pub(super) starts_again: bool,
    /// A reason why records cannot be fetched until somebody acts.
    pub(super) refusal: Option<Code>,
}

pub(super) struct Consumer {
    /// `None` only while it is dropped.
    inner: Option<(BaseConsumer<Observer>, oneshot::Sender<()>)>,
    pub(super) observer: Observer,
    subscription: Arc<Subscription>,
    paused: Mutex<BTreeSet<Partition>>,
    /// A topic that was created again, once its beginning is committed.
    rewound_topic: OnceLock<String>,
}

impl Consumer {
    /// Joins a group. The receiver ends once the dropped consumer has committed and left.
    pub(super) fn join(
        subscription: &Arc<Subscription>,
        group: &str,
    ) -> KafkaResult<(Self, oneshot::Receiver<()>)> {
        let observer = Observer::new(subscription.oauth.clone());
        let mut config = subscription.config.clone();
        let inner = config
            .set("group.id", group)
            .create_with_context(observer.clone())?;
        let (closing, closed) = oneshot::channel();
        let consumer = Self {
            inner: Some((inner, closing)),
            observer,
            subscription: Arc::clone(subscription),
            paused: Mutex::default(),
            rewound_topic: OnceLock::new(),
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
        if let Some(topic) = self.rewound_topic.get() {
            let text = format!("topic {topic} was created again: reading it from its beginning");
            return Some(Arc::new(Failure::new(Kind::Unavailable, text)));
        }
        self.observer
            .last_error()
            .filter(|_| self.observer.is_token_refused())
    }

    /// Fetches up to `count_max` records of the partitions that are not `paused`. Blocks.
    pub(super) fn poll(&self, paused: BTreeSet<Partition>, count_max: usize) -> KafkaResult<Polled> {
        self.set_paused(paused)?;
        let mut polled = Polled::default();
        let mut bytes = 0;
        let mut timeout = POLL_TIMEOUT;
        while polled.records.len() < count_max && bytes < POLL_BYTES {
            match self.inner().poll(timeout) {
                Some(Ok(record)) => {
                    bytes += record.key_len() + record.payload_len();
                    polled.records.push(record.detach());
                }
                Some(Err(error)) => {
                    polled.refusal = error.rdkafka_error_code().filter(|code| is_refusal(*code));
                    break;
                }
                // A rebalance also ends here, so no record follows it.
                None => break,
            }
            timeout = Duration::ZERO;
        }
        let is_rewinding = self.rewind_recreated_topics()?;
        if self.observer.take_rebalance() || is_rewinding {
            polled.starts_again = true;
            polled.records.clear();
        }
        Ok(polled)
    }

    /// Commits the beginning of the assigned partitions whose topic was created again. Kafka
    /// removes the offsets of a deleted topic, but librdkafka commits them for the new one. Returns
    /// true if there are such partitions. Blocks.
    fn rewind_recreated_topics(&self) -> KafkaResult<bool> {
        let topics = self.observer.recreated_topics();
        if topics.is_empty() {
            return Ok(false);
        }
        let mut beginnings = TopicPartitionList::new();
        for assigned in self.inner().assignment()?.elements() {
            if topics.contains(assigned.topic()) {
                beginnings.add_partition_offset(assigned.topic(), assigned.partition(), Offset::Offset(0))?;
            }
        }
        let Some(topic) = beginnings
            .elements()
            .first()
            .map(|first| first.topic().to_owned())
        else {
            return Ok(false);
        };
        // The stored offsets are committed once more when this consumer ends.
        let stored = self.inner().store_offsets(&beginnings);
        match stored.and_then(|()| self.inner().commit(&beginnings, CommitMode::Sync)) {
            Ok(()) => drop(self.rewound_topic.set(topic)),
            Err(error) => debug!(topic, %error, "offsets not reset: the next poll tries again"),
        }
        Ok(true)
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

    /// Marks a partition's records up to this offset as done. They are committed soon.
    pub(super) fn finish(&self, (topic, partition): &Partition, offset: i64) {
        let mut offsets = TopicPartitionList::new();
        let stored = offsets
            .add_partition_offset(topic, *partition, Offset::Offset(offset + 1))
            .and_then(|()| self.inner().store_offsets(&offsets));
        if let Err(error) = stored {
            debug!(topic, partition, %error, "offset not stored: the partition's next owner repeats records");
        }
    }

    /// Asks the servers about each topic, and about the group. Blocks.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let timeout = self.subscription.timeout;
        for topic in &self.subscription.topics {
            look_up(self.inner().client(), &self.observer, Some(topic), timeout)
                .map_err(|error| self.failure_of(&format!("topic {topic}"), &error))?;
        }
        let first = (self.subscription.topics[0].clone(), 0);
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
