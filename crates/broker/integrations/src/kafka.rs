//! The target `kafka`: an idempotent producer of librdkafka. With `consume`, it is a `source`.

mod consumer;
mod cursor;
mod login;
mod observer;
mod offsets;
mod position;
mod producer;
mod record;
mod settings;
mod source;

use std::sync::Arc;

use config::Integration;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::producer::{DeliveryFuture, FutureRecord};
use tokio::sync::RwLock;

use crate::definition::{Mistake, Open};
use crate::failure::{Failure, Kind, Outcome};
use crate::message::Message;
use crate::target::Target;
use crate::template::{Scope, payload_of, unescaped};
use observer::Observer;
use producer::Producer;
use record::headers_of;
use settings::{Settings, check_topic};

pub(crate) fn prepare(name: &str, entry: &Integration) -> Result<(String, Open), Mistake> {
    if !entry.consume.is_empty() {
        return Ok((entry.servers.join(","), source::prepare(name, entry)?));
    }
    let settings = Arc::new(Settings::of(entry)?);
    let name = name.to_owned();
    let open = move || {
        let kafka = Kafka {
            name: name.clone(),
            settings: Arc::clone(&settings),
            producer: Mutex::new(None),
            turns: RwLock::new(()),
        };
        Box::new(kafka) as Box<dyn Target>
    };
    Ok((entry.servers.join(","), Box::new(open)))
}

struct Kafka {
    name: String,
    settings: Arc<Settings>,
    producer: Mutex<Option<Arc<Producer>>>,
    /// Held exclusively while a message is sent without any other.
    turns: RwLock<()>,
}

impl Target for Kafka {
    fn batch_max(&self) -> usize {
        self.settings.batch_max
    }

    fn send<'a>(&'a self, batch: &'a [Arc<Message>]) -> BoxFuture<'a, Vec<Outcome>> {
        Box::pin(async move {
            let outcomes = {
                let _shared = self.turns.read().await;
                self.produce(batch, Kind::Split).await
            };
            if !matches!(&outcomes[..], [Outcome::Failed(failure)] if failure.kind == Kind::Split) {
                return outcomes;
            }
            // Kafka refuses whole batches, and librdkafka may have added another lane's messages.
            let _alone = self.turns.write().await;
            self.produce(batch, Kind::Permanent).await
        })
    }

    fn preview(&self, message: &Message) -> Result<String, String> {
        let Settings { topic, key, body, .. } = &*self.settings;
        let topic = topic.address(message, unescaped)?;
        let key = key.value(&Scope::of(message), unescaped)?.unwrap_or_default();
        let payload = payload_of(body.as_ref(), message)?;
        let value = String::from_utf8_lossy(&payload);
        Ok(format!(
            "topic: {topic}\nkey: {}\n\n{value}",
            String::from_utf8_lossy(&key)
        ))
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let template = &self.settings.topic;
            let topic = (!template.has_placeholders()).then(|| template.with_sample(""));
            let producer = self.producer()?;
            let asking = Arc::clone(&producer);
            let timeout = self.settings.timeout;
            let answer = tokio::task::spawn_blocking(move || asking.look_up(topic.as_deref(), timeout)).await;
            let answer = answer.map_err(|error| Failure::new(Kind::Unavailable, error))?;
            answer.map_err(|error| self.failure_of(&producer, &error, Kind::Unavailable))
        })
    }
}

impl Kafka {
    /// The producer, or a new one if it has ended. The lanes send all unconfirmed messages again.
    fn producer(&self) -> Result<Arc<Producer>, Failure> {
        let mut slot = self.producer.lock();
        if let Some(producer) = slot.as_ref().filter(|producer| !producer.is_spent()) {
            return Ok(Arc::clone(producer));
        }
        let observer = Observer::new(&self.name, self.settings.oauth.clone());
        let producer = Producer::new(&self.settings.client, observer)
            .map_err(|error| Failure::new(Kind::Blocked, error))?;
        Ok(Arc::clone(slot.insert(Arc::new(producer))))
    }

    /// Queues the messages, and waits for their reports. `of_content` is the kind of a refusal that
    /// any message of Kafka's batch may have caused.
    async fn produce(&self, batch: &[Arc<Message>], of_content: Kind) -> Vec<Outcome> {
        let producer = match self.producer() {
            Ok(producer) => producer,
            Err(failure) => return vec![failure.into(); batch.len()],
        };
        let mut outcomes = vec![Outcome::Untried; batch.len()];
        let mut reports = Vec::new();
        for (place, message) in batch.iter().enumerate() {
            match self.queue(&producer, message) {
                Ok(report) => reports.push((place, report)),
                Err(failure) if failure.kind == Kind::Permanent => outcomes[place] = failure.into(),
                Err(failure) => {
                    outcomes[place] = failure.into();
                    break;
                }
            }
        }
        let (places, reports): (Vec<_>, Vec<_>) = reports.into_iter().unzip();
        // librdkafka reports on each message within `message.timeout.ms`.
        for (place, report) in places.into_iter().zip(join_all(reports).await) {
            outcomes[place] = match report {
                Ok(Ok(_)) => Outcome::Done,
                Ok(Err((error, _))) => self.failure_of(&producer, &error, of_content).into(),
                Err(_) => Failure::new(Kind::Unavailable, "the producer has ended").into(),
            };
        }
        if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Done)) {
            producer.observer().forget_error();
        }
        outcomes
    }

    fn queue(&self, producer: &Producer, message: &Message) -> Result<DeliveryFuture, Failure> {
        let settings = &self.settings;
        let rejected = |reason| Failure::new(Kind::Permanent, reason);
        let topic = settings.topic.address(message, unescaped).map_err(rejected)?;
        check_topic(&topic).map_err(rejected)?;
        let key = settings
            .key
            .value(&Scope::of(message), unescaped)
            .map_err(rejected)?
            .filter(|key| !key.is_empty());
        let payload = payload_of(settings.body.as_ref(), message).map_err(rejected)?;
        let record = FutureRecord {
            topic: &topic,
            partition: None,
            payload: Some(&*payload),
            key: key.as_deref(),
            timestamp: Some(message.time_ms() as i64),
            headers: Some(headers_of(message)),
        };
        producer
            .queue(record)
            .map_err(|error| self.failure_of(producer, &error, Kind::Permanent))
    }

    fn failure_of(&self, producer: &Producer, error: &KafkaError, of_content: Kind) -> Failure {
        let code = producer.fatal_error().or(error.rdkafka_error_code());
        let code = code.unwrap_or(Code::Unknown);
        let kind = match code {
            Code::InvalidDifferentRecord => Kind::Split,
            // Event Hubs throttles with a policy violation.
            Code::ThrottlingQuotaExceeded | Code::PolicyViolation => Kind::Throttled,
            Code::MessageSizeTooLarge | Code::MessageBatchTooLarge | Code::InvalidRecord => of_content,
            // The timestamp is the broker's. After an outage, a whole backlog may be too old.
            Code::InvalidTimestamp => Kind::Blocked,
            Code::UnknownTopic
            | Code::UnknownTopicOrPartition
            | Code::InvalidTopic
            | Code::TopicAuthorizationFailed => {
                if self.settings.topic.has_placeholders() {
                    Kind::LikelyPermanent
                } else {
                    Kind::Blocked
                }
            }
            Code::ClusterAuthorizationFailed | Code::UnsupportedCompressionType => Kind::Blocked,
            Code::UnsupportedVersion
            | Code::UnsupportedFeature
            | Code::UnsupportedForMessageFormat
            | Code::InvalidRequiredAcks => Kind::Blocked,
            _ => Kind::Unavailable,
        };
        if kind == Kind::LikelyPermanent {
            producer.note_unknown_topic();
        }
        // A message only times out. The cause is the last error of a connection.
        if kind == Kind::Unavailable
            && let Some(cause) = producer.observer().last_error()
        {
            return Failure::new(cause.kind, format!("{code}: {}", cause.text));
        }
        Failure::new(kind, code)
    }
}
