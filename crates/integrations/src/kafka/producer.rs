//! One producer of librdkafka, from its start until it is replaced.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code};
use rdkafka::producer::{DeliveryFuture, FutureProducer, FutureRecord, Producer as _};
use rdkafka::{ClientConfig, ClientContext};
use tracing::debug;

use crate::failure::{Failure, Kind};

/// Time after which a look-up reports a failed connection.
const FIRST_LOOK_UP_TIMEOUT: Duration = Duration::from_secs(3);
const LOOK_UP_PAUSE: Duration = Duration::from_secs(1);
/// Failures of unknown topics after which the producer is replaced. It never forgets a topic, and
/// devices may choose the names.
const UNKNOWN_TOPICS_MAX: usize = 10_000;

type LastError = Arc<Mutex<Option<Arc<Failure>>>>;

pub(super) struct Producer {
    /// `None` only while it is dropped.
    inner: Option<FutureProducer<Observer>>,
    last_error: LastError,
    unknown_topics: AtomicUsize,
}

/// Gets the errors of connections, which the reports of messages lack.
struct Observer(LastError);

impl ClientContext for Observer {
    fn log(&self, _: RDKafkaLogLevel, facility: &str, message: &str) {
        debug!(facility, ?message, "librdkafka");
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let kind = match error.rdkafka_error_code() {
            // It follows the error that has the cause.
            Some(Code::AllBrokersDown) => return,
            Some(Code::Authentication | Code::SaslAuthenticationFailed | Code::SSL) => Kind::Blocked,
            _ => Kind::Unavailable,
        };
        *self.0.lock() = Some(Arc::new(Failure::new(kind, reason)));
    }
}

impl Producer {
    pub(super) fn new(config: &ClientConfig) -> KafkaResult<Self> {
        let last_error = LastError::default();
        Ok(Self {
            inner: Some(config.create_with_context(Observer(Arc::clone(&last_error)))?),
            last_error,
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
        self.fatal_error().is_some() || self.unknown_topics.load(Relaxed) >= UNKNOWN_TOPICS_MAX
    }

    pub(super) fn queue(&self, record: FutureRecord<'_, [u8], [u8]>) -> KafkaResult<DeliveryFuture> {
        self.inner().send_result(record).map_err(|(error, _)| error)
    }

    /// Asks a server about a topic, or about all. Blocks.
    ///
    /// Unless a connection has failed, a second attempt gets the whole `timeout`. The server may be
    /// slow, and it calls a topic unknown while it creates it.
    pub(super) fn look_up(&self, topic: Option<&str>, timeout: Duration) -> KafkaResult<()> {
        let first = self.ask(topic, timeout.min(FIRST_LOOK_UP_TIMEOUT));
        let code = first.as_ref().err().and_then(KafkaError::rdkafka_error_code);
        let is_unreachable = code == Some(Code::BrokerTransportFailure) && self.last_error().is_some();
        if first.is_ok() || is_unreachable {
            return first;
        }
        std::thread::sleep(LOOK_UP_PAUSE);
        self.ask(topic, timeout)
    }

    fn ask(&self, topic: Option<&str>, timeout: Duration) -> KafkaResult<()> {
        let metadata = self.inner().client().fetch_metadata(topic, timeout)?;
        let error = topic
            .and(metadata.topics().first())
            .and_then(|topic| topic.error());
        error.map_or(Ok(()), |error| Err(KafkaError::MetadataFetch(error.into())))
    }

    pub(super) fn note_unknown_topic(&self) {
        self.unknown_topics.fetch_add(1, Relaxed);
    }

    pub(super) fn last_error(&self) -> Option<Arc<Failure>> {
        self.last_error.lock().clone()
    }

    pub(super) fn forget_error(&self) {
        *self.last_error.lock() = None;
    }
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
        let producer = Producer::new(&config).unwrap();
        producer.look_up(Some("t"), Duration::from_secs(60)).unwrap();
    }

    #[test]
    fn a_failed_login_or_handshake_blocks_and_stays_the_cause() {
        for (code, kind) in [
            (Code::Authentication, Kind::Blocked),
            (Code::SSL, Kind::Blocked),
            (Code::BrokerTransportFailure, Kind::Unavailable),
        ] {
            let observer = Observer(LastError::default());
            observer.error(KafkaError::Global(code), "cause");
            observer.error(KafkaError::Global(Code::AllBrokersDown), "effect");
            let failure = observer.0.lock().clone().unwrap();
            assert_eq!((failure.kind, &*failure.text), (kind, "cause"));
        }
    }
}
