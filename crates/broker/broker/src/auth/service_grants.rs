//! One connection's cache of the login service's decisions on topics.
//!
//! The cache saves each PUBLISH a call to the service. A permission in use is renewed in the
//! background: if it lasts 60 s, the first message after 40 s asks again. An expired decision never
//! allows a message. `steady` is the node's monotonic time in milliseconds.

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hash_maps::{HashMap, HashSet};
use mqtt_codec::QoS;
use mqtt_topic::{SubscriptionFilter, TopicName};
use tokio_util::task::AbortOnDropHandle;

use super::question::TopicAnswer;
use super::reversals::Reversals;

/// Topics whose decisions a connection keeps. The node's cache has further ones.
const TOPICS_MAX: usize = 64;
/// A permission is renewed if it is used in the last third of its time.
const RENEWAL_DIVISOR: u64 = 3;
/// Renewals ignore a cached answer in the last half of its time, so they get a newer one.
pub(super) const STALE_DIVISOR: u64 = RENEWAL_DIVISOR - 1;

#[derive(Default)]
pub(crate) struct ServiceGrants {
    published: HashMap<TopicName, Decision>,
    /// Counts the calls of `forget_published`. An answer from before one of them is not kept.
    pub(crate) generation: u32,
    pub(crate) reversals: Reversals,
    /// The filters that the service has allowed, with their QoS, in the client's view.
    pub(crate) subscribed: HashSet<(SubscriptionFilter, u8)>,
}

pub(crate) struct Decision {
    qos: QoS,
    retain: bool,
    is_allowed: bool,
    /// The expiry of the decision, on the node's steady clock.
    until_ms: u64,
    /// The time from which a use starts a renewal, or `None` once a renewal has started.
    renew_from_ms: Option<u64>,
    renewal: Option<AbortOnDropHandle<Option<TopicAnswer>>>,
}

impl Decision {
    fn new(qos: QoS, retain: bool, answer: &TopicAnswer, steady: u64) -> Self {
        let left_ms = answer.left_ms();
        Self {
            qos,
            retain,
            is_allowed: answer.is_allowed,
            until_ms: steady + left_ms,
            renew_from_ms: Some(steady + left_ms - left_ms / RENEWAL_DIVISOR),
            renewal: None,
        }
    }

    /// Applies a finished renewal, and starts one that is due. If the service fails or denies, the
    /// permission ends at its time.
    pub(crate) fn renew(
        &mut self,
        steady: u64,
        ask: impl FnOnce() -> BoxFuture<'static, Option<TopicAnswer>>,
    ) {
        if let Some(renewal) = self.renewal.take_if(|renewal| renewal.is_finished())
            && let Some(Ok(Some(answer))) = renewal.now_or_never()
            && answer.is_allowed
        {
            *self = Self::new(self.qos, self.retain, &answer, steady);
        }
        if steady < self.until_ms && self.renew_from_ms.is_some_and(|from| from <= steady) {
            self.renew_from_ms = None;
            self.renewal = Some(AbortOnDropHandle::new(tokio::spawn(ask())));
        }
    }
}

impl ServiceGrants {
    /// The decision on an earlier message like this one, while it is valid.
    pub(crate) fn may_publish(&self, topic: &TopicName, qos: QoS, retain: bool, steady: u64) -> Option<bool> {
        let known = self.published.get(topic)?;
        (known.qos == qos && known.retain == retain && steady < known.until_ms).then_some(known.is_allowed)
    }

    /// The permission for an earlier message like this one. It may have expired.
    pub(crate) fn permission(&mut self, topic: &TopicName, qos: QoS, retain: bool) -> Option<&mut Decision> {
        let known = self.published.get_mut(topic)?;
        (known.is_allowed && known.qos == qos && known.retain == retain).then_some(known)
    }

    pub(crate) fn note_publish(
        &mut self,
        topic: &TopicName,
        qos: QoS,
        retain: bool,
        answer: &TopicAnswer,
        steady: u64,
    ) {
        if answer.left_ms() == 0 {
            return;
        }
        if self.published.len() >= TOPICS_MAX {
            self.published.clear();
        }
        let decision = Decision::new(qos, retain, answer, steady);
        self.published.insert(topic.compact(), decision);
    }

    pub(crate) fn forget_published(&mut self) {
        self.published = HashMap::default();
        self.generation = self.generation.wrapping_add(1);
    }

    /// Whether a queued message belongs to a subscription that the service has allowed. A queue can
    /// outlast a denied subscription, so this matters even if all current ones are allowed.
    pub(crate) fn may_receive(&self, topic: &TopicName) -> bool {
        self.subscribed
            .iter()
            .any(|(filter, _)| filter.filter().matches(topic))
    }
}
