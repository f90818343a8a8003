//! Access of a connection: its authenticated client, its permissions and their expiry.

use std::sync::Arc;

use access::rules::{Coverage, Permissions, Verdict};
use config::{Limits, WideSubscriptions};
use mqtt_codec::QoS;
use mqtt_topic::{SubscriptionFilter, TopicFilter, TopicName};

use crate::auth::receive_filter::{ReadableTopics, ReceiveFilter};
use crate::auth::{Admission, Authenticator};
use crate::limits::refusal::Limited;
use crate::limits::retained_quota::Owner;
use crate::limits::tenants::Tenant;

pub(crate) struct ClientAccess {
    pub(crate) admission: Admission,
    /// The client's tenant. Topics and filters here are in the tenant's view, unless a method says
    /// otherwise.
    pub(crate) tenant: Option<Arc<Tenant>>,
    /// `None` if there are no access rules.
    permissions: Option<Arc<Permissions>>,
    /// Whether a subscription is accepted if the rules allow only a part of it.
    accepts_wide: bool,
    /// Whether each message is checked again before delivery. Needed after a rule change, for
    /// clients with such subscriptions: messages that the old rules allowed may still be queued.
    pub(crate) judges_each: bool,
}

/// Denied action, as the metric's label `action`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Denied {
    Publish,
    Subscribe,
    Will,
    /// Delivery of a queued message to a session that may no longer read its topic.
    Deliver,
    /// A subscription of a resumed session.
    Resume,
}

impl Denied {
    pub(crate) const WORDS: [&'static str; 5] = ["publish", "subscribe", "will", "deliver", "resume"];

    pub(crate) fn as_str(self) -> &'static str {
        Self::WORDS[self as usize]
    }
}

impl ClientAccess {
    pub(crate) fn new(
        authenticator: &dyn Authenticator,
        wide_subscriptions: WideSubscriptions,
        mut admission: Admission,
        tenant: Option<Arc<Tenant>>,
    ) -> Self {
        admission.principal.tenant = tenant.as_ref().map(|tenant| tenant.name().to_owned());
        let permissions = authenticator.permissions(&admission.principal);
        Self {
            admission,
            tenant,
            permissions: permissions.map(Arc::new),
            accepts_wide: wide_subscriptions == WideSubscriptions::Filter,
            judges_each: false,
        }
    }

    /// The authenticated user name.
    pub(crate) fn user(&self) -> Option<&str> {
        self.admission.principal.user.as_deref()
    }

    /// User or tenant that the client's retained messages are counted for.
    pub(crate) fn owner(&self, limits: &Limits) -> Owner {
        if let Some(tenant) = &self.tenant {
            return Owner {
                name: format!("tenant:{}", tenant.name()),
                messages_max: tenant.quotas.retained_messages_max.into(),
                bytes_max: tenant.quotas.retained_bytes_max.get(),
                limit: Limited::RetainedPerTenant,
            };
        }
        Owner {
            name: format!("user:{}", self.user().unwrap_or_default()),
            messages_max: limits.retained_messages_per_user_max.into(),
            bytes_max: limits.retained_bytes_per_user_max.get(),
            limit: Limited::RetainedPerUser,
        }
    }

    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        self.admission.expires_at_ms.is_some_and(|end| end <= now_ms)
    }

    /// Whether the client may publish this message. An `acl` can depend on QoS and retain flag.
    pub(crate) fn may_publish_as(&self, topic: &TopicName, qos: QoS, retain: bool) -> bool {
        let rules = self.permissions.as_ref();
        rules.is_none_or(|rules| rules.publish_as(topic, qos as u8, retain).is_allowed)
    }

    /// Whether the client may publish to a topic with at least one QoS and retain value.
    pub(crate) fn may_publish(&self, topic: &TopicName) -> bool {
        self.permissions
            .as_ref()
            .is_none_or(|rules| rules.may_publish(topic))
    }

    pub(crate) fn may_receive(&self, topic: &TopicName) -> bool {
        self.permissions
            .as_ref()
            .is_none_or(|rules| rules.may_receive(topic))
    }

    /// The part of a subscription that is accepted.
    pub(crate) fn coverage(&self, filter: &TopicFilter, qos: u8) -> Coverage {
        match &self.permissions {
            None => Coverage::Whole,
            Some(rules) if rules.may_subscribe_at(filter, qos) => Coverage::Whole,
            Some(rules) if self.accepts_wide && rules.coverage(filter) == Coverage::Part => Coverage::Part,
            Some(_) => Coverage::Nothing,
        }
    }

    /// The same for a filter in the cluster's view.
    pub(crate) fn coverage_of_entered(&self, filter: &TopicFilter, qos: u8) -> Coverage {
        match &self.tenant {
            None => self.coverage(filter, qos),
            Some(tenant) => {
                let seen = tenant.space.to_local_filter(filter);
                seen.map_or(Coverage::Nothing, |filter| self.coverage(&filter, qos))
            }
        }
    }

    /// Makes the router deliver only messages that the access rules allow, from now on.
    pub(crate) fn filter_deliveries(&self, filter: &ReceiveFilter) {
        if let Some(permissions) = &self.permissions {
            filter.set(ReadableTopics {
                permissions: Arc::clone(permissions),
                tenant: self.tenant.clone(),
            });
        } else {
            filter.clear();
        }
    }

    /// A subscription in the tenant's view, if it can be translated.
    pub(crate) fn seen(&self, filter: &SubscriptionFilter) -> String {
        let seen = self.tenant.as_ref().and_then(|tenant| {
            let seen = tenant.space.to_local_filter(filter.filter())?;
            Some(match filter.share() {
                None => seen.to_string(),
                Some(share) => format!("$share/{}/{seen}", share.as_str()),
            })
        });
        seen.unwrap_or_else(|| filter.to_string())
    }

    /// The client id in the cluster's view.
    pub(crate) fn client_id_in_cluster_view(&self) -> String {
        let client_id = &self.admission.principal.client_id;
        match &self.tenant {
            None => client_id.clone(),
            Some(tenant) => tenant.space.to_global_text(client_id),
        }
    }

    /// A topic or filter in the cluster's view.
    pub(crate) fn in_cluster_view(&self, text: &str) -> String {
        let in_cluster_view = self.tenant.as_ref().and_then(|tenant| {
            let filter = SubscriptionFilter::parse(text.into()).ok()?;
            tenant.space.to_global_filter(&filter).ok()
        });
        in_cluster_view.map_or_else(|| text.to_owned(), |in_cluster_view| in_cluster_view.to_string())
    }

    /// Whether the current rules and groups give the client the permissions that it has.
    pub(crate) fn is_current(&self, authenticator: &dyn Authenticator) -> bool {
        authenticator.permissions(&self.admission.principal).as_ref() == self.permissions.as_deref()
    }

    /// The decision of the rules on an action; `None` if there are no rules.
    pub(crate) fn verdict(&self, what: Denied, topic: &str) -> Option<Verdict> {
        let rules = self.permissions.as_ref()?;
        let name = || TopicName::parse(topic.into()).ok();
        let verdict = match what {
            Denied::Publish | Denied::Will => rules.publish(&name()?),
            Denied::Deliver => rules.receive(&name()?),
            Denied::Subscribe | Denied::Resume => {
                rules.subscribe(SubscriptionFilter::parse(topic.into()).ok()?.filter())
            }
        };
        Some(verdict)
    }
}
