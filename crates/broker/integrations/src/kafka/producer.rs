//! One producer of librdkafka, from its start until it is replaced.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use rdkafka::client::Client;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _};
use rdkafka::{ClientConfig, ClientContext};

use super::observer::Observer;

/// Time after which a look-up reports a failed connection.
const FIRST_LOOK_UP_TIMEOUT: Duration = Duration::from_secs(3);
const LOOK_UP_PAUSE: Duration = Duration::from_secs(1);
/// Failures of unknown topics after which the producer is replaced. It never forgets a topic, and
/// devices may choose the names.
const UNKNOWN_TOPICS_MAX: usize = 10_000;

pub(super) struct Producer {
    /// `None` only while it is dropped.
    inner: Option<FutureProducer<Observer>>,
    observer: Observer,
    unknown_topics: AtomicUsize,
}

impl Producer {
    pub(super) fn new(config: &ClientConfig, observer: Observer) -> KafkaResult<Self> {
        Ok(Self {
            inner: Some(config.create_with_context(observer.clone())?),
            observer,
            unknown_topics: AtomicUsize::new(0),
        })
    }

    fn inner(&self) -> &FutureProducer<Observer> {
        self.inner.as_ref().expect("only `drop` takes it")
    }

    /// The error that has ended it, such as a gap in its sequence.
    pub(super) fn fatal_error(&self) -> Option<Code> {
        self.inner().client().fatal_error().map(|(code, _)| code)
    }

    /// Whether it has to be replaced.
    pub(super) fn is_spent(&self) -> bool {
        self.fatal_error().is_some()
            || self.observer.is_token_refused()
            || self.unknown_topics.load(Relaxed) >= UNKNOWN_TOPICS_MAX
    }

    pub(super) fn queue(&self, record: FutureRecord<'_, [u8], [u8]>) -> KafkaResult<DeliveryFuture> {
        self.inner().send_result(record).map_err(|(error, _)| error)
    }

    /// Asks a server about a topic, or about all. Blocks.
    pub(super) fn look_up(&self, topic: Option<&str>, timeout: Duration) -> KafkaResult<()> {
        look_up(self.inner().client(), &self.observer, topic, timeout)
    }

    pub(super) fn note_unknown_topic(&self) {
        self.unknown_topics.fetch_add(1, Relaxed);
    }

    pub(super) fn observer(&self) -> &Observer {
        &self.observer
    }
}

/// Asks a server about a topic, or about all. Blocks.
///
/// Unless a connection has failed, a second attempt gets the whole `timeout`. The server may be
/// slow, and it calls a topic unknown while it creates it.
pub(super) fn look_up(
    client: &Client<impl ClientContext>,
    observer: &Observer,
    topic: Option<&str>,
    timeout: Duration,
) -> KafkaResult<()> {
    let ask = |timeout: Duration| {
        let metadata = client.fetch_metadata(topic, timeout)?;
        let error = topic
            .and(metadata.topics().first())
            .and_then(|topic| topic.error());
        error.map_or(Ok(()), |error| Err(KafkaError::MetadataFetch(error.into())))
    };
    let first = ask(timeout.min(FIRST_LOOK_UP_TIMEOUT));
    let code = first.as_ref().err().and_then(KafkaError::rdkafka_error_code);
    let is_unreachable = code == Some(Code::BrokerTransportFailure) && observer.last_error().is_some();
    if first.is_ok() || is_unreachable {
        return first;
    }
    std::thread::sleep(LOOK_UP_PAUSE);
    ask(timeout)
}

impl Drop for Producer {
    /// librdkafka waits for its threads, and they may wait for a name server.
    fn drop(&mut self) {
        let inner = self.inner.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || drop(inner));
        }
    }
}

#[cfg(test)]
mod tests {
    use rdkafka::mocking::MockCluster;

    use super::*;

    #[test]
    fn a_slow_server_gets_the_whole_timeout_for_a_look_up() {
        let cluster = MockCluster::new(1).unwrap();
        cluster.create_topic("t", 1, 1).unwrap();
        cluster.broker_round_trip_time(1, FIRST_LOOK_UP_TIMEOUT).unwrap();
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", cluster.bootstrap_servers());
        let producer = Producer::new(&config, Observer::default()).unwrap();
        producer.look_up(Some("t"), Duration::from_secs(60)).unwrap();
    }
}
