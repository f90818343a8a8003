//! The callbacks of a producer or consumer: its errors, its tokens, its rebalances, and its topics
//! that were created again.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cluster::{Clock, SystemClock};
use parking_lot::Mutex;
use rdkafka::ClientContext;
use rdkafka::client::OAuthToken;
use rdkafka::config::RDKafkaLogLevel;
use rdkafka::consumer::{BaseConsumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tracing::{debug, warn};

use super::login::{OAuth, Renewal};
use crate::failure::{Failure, Kind};
use crate::message::short_hash;

/// The id of a topic before librdkafka knows it, and at servers that have no ids.
const NO_TOPIC_ID: &str = "AAAAAAAAAAAAAAAAAAAAAA";
/// The words with which librdkafka reports that it has got no token, as opposed to a refused one.
const NO_TOKEN: &str = "Failed to acquire SASL OAUTHBEARER token";

#[derive(Clone, Default)]
pub(super) struct Observer(Arc<Observed>);

#[derive(Default)]
struct Observed {
    /// The integration's name. `None`: the client only checks settings.
    name: Option<String>,
    oauth: Option<(Arc<OAuth>, Handle)>,
    renewal: Mutex<Renewal>,
    /// The last error of a connection, which the reports of messages lack.
    last_error: Mutex<Option<Arc<Failure>>>,
    new_error: Notify,
    /// The last request for a token has failed.
    lacks_token: AtomicBool,
    is_token_refused: AtomicBool,
    has_rebalanced: AtomicBool,
    recreated_topics: Mutex<BTreeSet<String>>,
    /// A hash of the first id of each topic.
    topic_ids: Mutex<BTreeMap<String, u64>>,
}

impl Observer {
    pub(super) fn new(name: &str, oauth: Option<Arc<OAuth>>) -> Self {
        Self(Arc::new(Observed {
            name: Some(name.to_owned()),
            oauth: oauth.zip(Handle::try_current().ok()),
            ..Observed::default()
        }))
    }

    pub(super) fn last_error(&self) -> Option<Arc<Failure>> {
        self.0.last_error.lock().clone()
    }

    pub(super) fn forget_error(&self) {
        *self.0.last_error.lock() = None;
    }

    pub(super) async fn next_error(&self) {
        self.0.new_error.notified().await;
    }

    /// Whether a server has refused the token. librdkafka would keep it until it is nearly over.
    pub(super) fn is_token_refused(&self) -> bool {
        self.0.is_token_refused.load(Relaxed)
    }

    /// Whether the consumer's partitions have changed since the last call.
    pub(super) fn take_rebalance(&self) -> bool {
        self.0.has_rebalanced.swap(false, Relaxed)
    }

    /// The topics that have another id: they were created again, or another cluster answers.
    /// librdkafka keeps their old offsets.
    pub(super) fn recreated_topics(&self) -> BTreeSet<String> {
        self.0.recreated_topics.lock().clone()
    }

    pub(super) fn has_new_id(&self, topic: &str) -> bool {
        self.0.recreated_topics.lock().contains(topic)
    }

    /// A hash of a topic's id, or 0 if it has none.
    pub(super) fn topic_id(&self, topic: &str) -> u64 {
        self.0.topic_ids.lock().get(topic).copied().unwrap_or(0)
    }

    fn note(&self, failure: Failure) {
        *self.0.last_error.lock() = Some(Arc::new(failure));
        self.0.new_error.notify_one();
    }
}

impl ClientContext for Observer {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        match &self.0.name {
            Some(integration) if level as i32 <= RDKafkaLogLevel::Warning as i32 => {
                warn!(integration, facility, text = ?message, "librdkafka warns");
            }
            _ => debug!(facility, ?message, "librdkafka"),
        }
        if let Some((topic, id)) = topic_with_id(message) {
            let id = short_hash(id.as_bytes());
            if *self.0.topic_ids.lock().entry(topic.to_owned()).or_insert(id) != id {
                self.0.recreated_topics.lock().insert(topic.to_owned());
            }
        }
    }

    fn error(&self, error: KafkaError, reason: &str) {
        let kind = match error.rdkafka_error_code() {
            // Both follow the error that has the cause.
            Some(Code::AllBrokersDown) => return,
            Some(Code::Authentication) if self.0.lacks_token.load(Relaxed) => return,
            Some(Code::Authentication) if reason.contains(NO_TOKEN) => Kind::Blocked,
            Some(Code::Authentication | Code::SaslAuthenticationFailed) => {
                self.0.is_token_refused.store(self.0.oauth.is_some(), Relaxed);
                Kind::Blocked
            }
            Some(Code::SSL) => Kind::Blocked,
            _ => Kind::Unavailable,
        };
        self.note(Failure::new(kind, reason));
    }

    /// librdkafka calls it before a token ends, and ten seconds after a failure.
    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        let (oauth, runtime) = self.0.oauth.as_ref().ok_or("`oauth_url` is not set")?;
        let answer = oauth.token(runtime, &mut self.0.renewal.lock());
        self.0.lacks_token.store(answer.is_err(), Relaxed);
        match answer {
            Ok((token, lifetime)) => Ok(OAuthToken {
                token,
                // Only librdkafka's log uses it.
                principal_name: "flotilla".to_owned(),
                lifetime_ms: (SystemClock::default().wall_ms() + lifetime.as_millis() as u64) as i64,
            }),
            Err(failure) => {
                let text = failure.text.clone();
                self.note(failure);
                Err(text.into())
            }
        }
    }
}

impl ConsumerContext for Observer {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, _: &Rebalance<'_>) {
        self.0.has_rebalanced.store(true, Relaxed);
    }
}

/// Reads the line of the debug context `metadata` that reports a new id. rdkafka offers no other
/// way to a topic's id. The line precedes the first record of the new topic.
fn topic_with_id(line: &str) -> Option<(&str, &str)> {
    let (_, change) = line.split_once("Topic ")?;
    let (topic, ids) = change.split_once(" changed id from ")?;
    let (_, id) = ids.split_once(" to ")?;
    (id != NO_TOPIC_ID).then_some((topic, id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_between_two_ids_means_a_new_topic() {
        let observer = Observer::default();
        let is_new_after = |from, to| {
            let line = format!("[thrd:main]: Topic a.b changed id from {from} to {to}");
            observer.log(RDKafkaLogLevel::Debug, "METADATA", &line);
            observer.has_new_id("a.b")
        };
        let (old, new) = ("q8pPXkTmR2aW3v1c0xYz4g", "Zr7nB0cLQ5e+8sJd2kVh1w");
        assert!(!is_new_after(NO_TOPIC_ID, old) && !is_new_after(old, NO_TOPIC_ID));
        assert_ne!(observer.topic_id("a.b"), 0);
        assert!(is_new_after(old, new));
    }

    #[tokio::test]
    async fn a_provider_that_fails_is_no_refusal_of_the_token() {
        let observer = Observer::new("out", Some(Arc::new(OAuth::Librdkafka)));
        let fail = |reason| observer.error(KafkaError::Global(Code::Authentication), reason);
        fail("Failed to acquire SASL OAUTHBEARER token: Timeout was reached");
        assert!(!observer.is_token_refused());
        fail("SASL authentication error: invalid_token");
        assert!(observer.is_token_refused());
    }

    #[test]
    fn a_failed_login_or_handshake_blocks_and_stays_the_cause() {
        for (code, kind) in [
            (Code::Authentication, Kind::Blocked),
            (Code::SSL, Kind::Blocked),
            (Code::BrokerTransportFailure, Kind::Unavailable),
        ] {
            let observer = Observer::default();
            observer.error(KafkaError::Global(code), "cause");
            observer.error(KafkaError::Global(Code::AllBrokersDown), "effect");
            let failure = observer.last_error().unwrap();
            assert_eq!((failure.kind, &*failure.text), (kind, "cause"));
        }
    }
}
