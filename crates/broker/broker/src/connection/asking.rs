//! Asks the login service, an external HTTP server, whether a client may publish or subscribe. The
//! service is asked only where no access rule decides.

use std::sync::Arc;
use std::time::Duration;

use admission::Priority;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use mqtt_codec::{QoS, Will};
use mqtt_topic::{SubscriptionFilter, TopicName};
use tokio::time::{Instant, sleep_until};

use crate::auth::client_access::ClientAccess;
use crate::auth::question::{Question, QuestionKind, TopicAnswer};
use crate::net::Origin;
use crate::node::Node;

/// The most concurrent requests for one client.
const REQUESTS_MAX: usize = 8;
/// The first pause before a denied question is repeated. Each further one is twice as long.
const DENIAL_PAUSE_MIN: Duration = Duration::from_millis(250);
/// The shortest time for which a denied question is repeated. The configured `timeout` may be
/// shorter, but a service that answers quickly need not recover quickly.
const DOUBT_MIN: Duration = Duration::from_secs(5);

/// A filter without the tenant's prefix, and its QoS.
pub(super) type Wanted = (SubscriptionFilter, u8);

/// A will as its client wrote it, as far as the client's rights depend on it.
pub(super) struct OwnWill {
    pub(super) topic: TopicName,
    qos: QoS,
    retain: bool,
    /// Empty unless the login service decides on messages.
    payload: Box<[u8]>,
}

impl OwnWill {
    /// Makes copies, which do not pin the CONNECT.
    pub(super) fn new(node: &Node, will: &Will) -> Self {
        let asks_service = node.config.auth.http.publish_url.is_some();
        let payload = asks_service.then(|| Box::from(&will.publication.payload()[..]));
        Self {
            topic: will.publication.topic().compact(),
            qos: will.qos,
            retain: will.retain,
            payload: payload.unwrap_or_default(),
        }
    }

    /// The decision of the rules, or else of the service. `None` if the service has failed.
    pub(super) fn is_allowed(
        &self,
        node: &Node,
        access: &ClientAccess,
        origin: &Origin,
        priority: Priority,
    ) -> impl Future<Output = Option<bool>> + use<> {
        // At this time, all decisions that the connection has cached are expired.
        let by_rules = access.may_publish_as(&self.topic, self.qos, self.retain, u64::MAX);
        let decided = by_rules.ok_or_else(|| {
            node.authenticator.ask_about_topic(Question {
                topic: self.topic.as_str().to_owned(),
                qos: self.qos as u8,
                retain: self.retain,
                payload: Bytes::copy_from_slice(&self.payload),
                ..question_of(QuestionKind::Publish, access, origin, priority)
            })
        });
        async move {
            match decided {
                Ok(is_allowed) => Some(is_allowed),
                Err(asked) => Some(asked.await?.is_allowed),
            }
        }
    }
}

pub(super) fn question_of(
    wish: QuestionKind,
    access: &ClientAccess,
    origin: &Origin,
    priority: Priority,
) -> Question {
    Question {
        tenant: access.tenant_key(),
        may_be_superuser: access.login.may_be_superuser,
        ..Question::new(wish, access.login.principal.clone(), origin.peer.port(), priority)
    }
}

/// Repeats a denied question for a limited time, because a failing service may deny by mistake.
/// Returns the last answer, or `None` if the service has not decided.
pub(super) async fn outlast_denial(node: Arc<Node>, question: Question) -> Option<TopicAnswer> {
    let mut answer = node.authenticator.ask_about_topic(question.clone()).await?;
    let until = Instant::now() + node.config.auth.http.timeout.get().max(DOUBT_MIN);
    let mut pause = DENIAL_PAUSE_MIN;
    while !answer.is_allowed && Instant::now() < until {
        sleep_until(until.min(Instant::now() + pause)).await;
        pause *= 2;
        answer = node.authenticator.ask_about_topic(question.clone()).await?;
    }
    Some(answer)
}

/// Returns whether each filter is allowed, or `None` if the service leaves any undecided.
pub(super) fn about_filters(
    node: &Node,
    access: &ClientAccess,
    origin: &Origin,
    wanted: Vec<Wanted>,
    priority: Priority,
) -> BoxFuture<'static, Option<Vec<(Wanted, bool)>>> {
    let authenticator = Arc::clone(&node.authenticator);
    let sends_share = node.config.auth.http.share_in_topic;
    let mut question = question_of(QuestionKind::Subscribe, access, origin, priority);
    Box::pin(async move {
        let mut decided = Vec::new();
        // Only a new client's first question has low priority. If all of them had, a client with
        // many filters would never get all its answers from a busy service.
        let alone = if priority == Priority::New {
            wanted.len().min(1)
        } else {
            0
        };
        let (first, others) = wanted.split_at(alone);
        for some in first.chunks(1).chain(others.chunks(REQUESTS_MAX)) {
            let ask = |(filter, qos): &Wanted| {
                authenticator.ask_about_topic(Question {
                    topic: if sends_share {
                        filter.to_string()
                    } else {
                        filter.filter().to_string()
                    },
                    qos: *qos,
                    ..question.clone()
                })
            };
            for ((filter, qos), answer) in some.iter().zip(join_all(some.iter().map(ask)).await) {
                // A copy, which does not pin the read buffer.
                let filter = SubscriptionFilter::parse(filter.to_string().into()).ok()?;
                decided.push(((filter, *qos), answer?.is_allowed));
            }
            question.priority = Priority::Begun;
            // Cached answers are ready at once, so a long list would starve other tasks.
            tokio::task::yield_now().await;
        }
        Some(decided)
    })
}

/// Records the result of `about_filters`.
pub(super) fn note(access: &mut ClientAccess, decided: Vec<(Wanted, bool)>) {
    let granted = &mut access.grants.get_or_insert_default().subscribed;
    for (wanted, is_allowed) in decided {
        if is_allowed {
            granted.insert(wanted);
        } else {
            granted.remove(&wanted);
        }
    }
}
