//! The access rights of one connection: its accepted login, and the topics that it may use.
//!
//! The access rules decide first. They may leave a topic to the login service (`[auth.http]`),
//! whose answers the connection caches as grants.
//!
//! A tenant's topics and client ids have two forms. The cluster's view has the tenant's prefix. The
//! tenant's view, which the client has "seen", lacks it.

use std::sync::Arc;

use access::rules::{Coverage, Permissions, Verdict};
use cluster::TenantKey;
use cluster::proto::Amount;
use cluster::proto::words;
use config::{Limits, WideSubscriptions};
use mqtt_codec::QoS;
use mqtt_topic::{SubscriptionFilter, TopicName};

use crate::auth::receive_filter::{ReadableTopics, ReceiveFilter};
use crate::auth::service_grants::ServiceGrants;
use crate::auth::{AcceptedLogin, Authenticator};
use crate::limits::owner::Owner;
use crate::limits::refusal::Limited;
use crate::limits::tenants::Tenant;

pub(crate) struct ClientAccess {
    pub(crate) login: AcceptedLogin,
    /// The client's tenant. Topics and filters here are in the tenant's view, unless a method says
    /// otherwise.
    pub(crate) tenant: Option<Arc<Tenant>>,
    /// The access rules that apply to this client. Without any, everything is allowed.
    permissions: Option<Arc<Permissions>>,
    /// Whether a subscription is accepted if the rules allow only a part of it.
    accepts_wide: bool,
    /// Whether each message is checked again before delivery. After a rule change, messages that
    /// only the old rules allowed may still be queued. The values of claims change at any time.
    pub(crate) judges_each: bool,
    /// The cached answers of the login service, allocated at the first question about a topic.
    pub(crate) grants: Option<Box<ServiceGrants>>,
    /// The generation of the node's cache when the login service was last asked about the will and
    /// the subscriptions.
    pub(crate) cache_generation: u32,
}

words! {
    /// Denied action, as the metric's label `action`.
    pub(crate) enum Denied {
        Publish = "publish",
        Subscribe = "subscribe",
        Will = "will",
        /// Delivery of a queued message to a session that may no longer read its topic.
        Deliver = "deliver",
        /// A subscription of a resumed session.
        Resume = "resume",
    }
}

impl ClientAccess {
    pub(crate) fn new(
        authenticator: &dyn Authenticator,
        wide_subscriptions: WideSubscriptions,
        mut login: AcceptedLogin,
        tenant: Option<Arc<Tenant>>,
    ) -> Self {
        login.principal.tenant = tenant.as_ref().map(|tenant| tenant.name().to_owned());
        let permissions = authenticator.permissions(&login.principal);
        Self {
            login,
            tenant,
            judges_each: permissions.as_ref().is_some_and(Permissions::has_lookups),
            permissions: permissions.map(Arc::new),
            accepts_wide: wide_subscriptions == WideSubscriptions::Filter,
            grants: None,
            cache_generation: 0,
        }
    }

    /// Takes the permissions that the login has now, and forgets the decisions on messages.
    /// Returns true if they have changed.
    pub(crate) fn renew(&mut self, authenticator: &dyn Authenticator) -> bool {
        let permissions = authenticator.permissions(&self.login.principal).map(Arc::new);
        let has_changed = permissions != self.permissions;
        self.permissions = permissions;
        self.judges_each = self.has_lookups();
        if let Some(grants) = &mut self.grants {
            grants.forget_published();
        }
        has_changed
    }

    /// Whether the client's rights depend on the values of a claim.
    pub(crate) fn has_lookups(&self) -> bool {
        self.permissions.as_deref().is_some_and(Permissions::has_lookups)
    }

    /// Whether publishing to a topic is denied because of the present values of a claim.
    pub(crate) fn lacks_value(&self, topic: &TopicName) -> bool {
        self.permissions
            .as_ref()
            .is_some_and(|rules| rules.lacks_value(topic))
    }

    /// Whether a message was stored before the client got the value that allows its topic.
    pub(crate) fn is_before_value(&self, topic: &TopicName, stored_at_ms: u64) -> bool {
        let has_lookups = self.judges_each && self.has_lookups();
        let Some(rules) = self.permissions.as_ref().filter(|_| has_lookups) else {
            return false;
        };
        let then = rules.receive_from(topic, stored_at_ms);
        (!then.is_allowed || then.needs_service) && then != rules.receive(topic)
    }

    pub(crate) fn tenant_key(&self) -> TenantKey {
        TenantKey::of(self.tenant.as_deref().map(Tenant::name))
    }

    /// The authenticated user name.
    pub(crate) fn user(&self) -> Option<&str> {
        self.login.principal.user.as_deref()
    }

    /// User or tenant that the client's retained messages and timers are counted for.
    pub(crate) fn owner(&self, limits: &Limits) -> Owner {
        if let Some(tenant) = &self.tenant {
            return tenant.owner();
        }
        Owner {
            name: format!("user:{}", self.user().unwrap_or_default()),
            messages_max: limits.retained_messages_per_user_max.into(),
            bytes_max: limits.retained_bytes_per_user_max.get(),
            limit: Limited::RetainedPerUser,
            timers_max: Amount {
                count: limits.timers_per_user_max.into(),
                bytes: limits.timer_bytes_per_user_max.get(),
            },
            timers_limit: Limited::TimersPerUser,
        }
    }

    /// Returns true if the client's credentials have expired.
    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        self.login.expires_at_ms.is_some_and(|end| end <= now_ms)
    }

    /// Returns whether the client may publish this message, or `None` if the login service has to
    /// be asked. `steady` is the node's monotonic time in milliseconds.
    #[inline]
    pub(crate) fn may_publish_as(
        &self,
        topic: &TopicName,
        qos: QoS,
        retain: bool,
        steady: u64,
    ) -> Option<bool> {
        let Some(rules) = &self.permissions else {
            return Some(true);
        };
        let verdict = rules.publish_as(topic, qos as u8, retain);
        if verdict.needs_service {
            return self.grants.as_ref()?.may_publish(topic, qos, retain, steady);
        }
        Some(verdict.is_allowed)
    }

    /// The decision of the rule that denies retaining or delaying this message, if any.
    pub(crate) fn denial_to_store(&self, topic: &TopicName, retain: bool, is_timer: bool) -> Option<Verdict> {
        self.permissions
            .as_ref()?
            .denial_to_store(topic, retain, is_timer)
    }

    /// The decision of the rule that denies this shared subscription or reader of a stream, if any.
    pub(crate) fn denial_to_read(&self, filter: &SubscriptionFilter, reads_stream: bool) -> Option<Verdict> {
        let rules = self.permissions.as_ref()?;
        rules.denial_to_read(filter.filter(), filter.share().is_some(), reads_stream)
    }

    /// Whether the login service decides on a subscription.
    pub(crate) fn needs_service(&self, filter: &SubscriptionFilter, qos: u8) -> bool {
        self.permissions
            .as_ref()
            .is_some_and(|rules| rules.subscribe_at(filter.filter(), qos).needs_service)
    }

    /// Whether the login service has allowed a subscription.
    pub(crate) fn is_granted(&self, filter: &SubscriptionFilter, qos: u8) -> bool {
        self.grants
            .as_ref()
            .is_some_and(|grants| grants.subscribed.contains(&(filter.clone(), qos)))
    }

    /// Removes the tenant's prefix from a filter. Returns `None` if the filter lacks it.
    pub(crate) fn seen_filter(&self, filter: &SubscriptionFilter) -> Option<SubscriptionFilter> {
        let Some(tenant) = &self.tenant else {
            return Some(filter.clone());
        };
        let seen = tenant.space.to_local_filter(filter.filter())?;
        Some(match filter.share().cloned() {
            None => SubscriptionFilter::Plain(seen),
            Some(share) => SubscriptionFilter::Shared { share, filter: seen },
        })
    }

    /// Whether the client may publish to a topic with at least one QoS and retain value.
    pub(crate) fn may_publish(&self, topic: &TopicName) -> bool {
        self.permissions
            .as_ref()
            .is_none_or(|rules| rules.may_publish(topic))
    }

    pub(crate) fn may_receive(&self, topic: &TopicName) -> bool {
        let Some(rules) = &self.permissions else {
            return true;
        };
        let verdict = rules.receive(topic);
        if verdict.needs_service {
            return self
                .grants
                .as_ref()
                .is_some_and(|grants| grants.may_receive(topic));
        }
        verdict.is_allowed
    }

    /// The part of a subscription that is accepted.
    pub(crate) fn coverage(&self, filter: &SubscriptionFilter, qos: u8, reads_stream: bool) -> Coverage {
        let Some(rules) = &self.permissions else {
            return Coverage::Whole;
        };
        if self.denial_to_read(filter, reads_stream).is_some() {
            return Coverage::Nothing;
        }
        let verdict = rules.subscribe_at(filter.filter(), qos);
        if verdict.is_allowed && (!verdict.needs_service || self.is_granted(filter, qos)) {
            Coverage::Whole
        } else if self.accepts_wide && rules.coverage(filter.filter()) == Coverage::Part {
            Coverage::Part
        } else {
            Coverage::Nothing
        }
    }

    /// Like `coverage`, for an accepted subscription in the cluster's view. If it lacks a value of a
    /// claim, it counts as wide: it stays, and delivers nothing until the value is back.
    pub(crate) fn coverage_of_entered(
        &self,
        filter: &SubscriptionFilter,
        qos: u8,
        reads_stream: bool,
    ) -> Coverage {
        let Some(filter) = self.seen_filter(filter) else {
            return Coverage::Nothing;
        };
        let lacks_value = |rules: &Permissions| {
            rules.depends_on_values(filter.filter()) && self.denial_to_read(&filter, reads_stream).is_none()
        };
        match self.coverage(&filter, qos, reads_stream) {
            Coverage::Nothing if self.permissions.as_deref().is_some_and(lacks_value) => Coverage::Part,
            coverage => coverage,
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
        self.seen_filter(filter).as_ref().unwrap_or(filter).to_string()
    }

    /// The client id in the cluster's view.
    pub(crate) fn client_id_in_cluster_view(&self) -> String {
        let client_id = &self.login.principal.client_id;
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
        authenticator.permissions(&self.login.principal).as_ref() == self.permissions.as_deref()
    }

    /// The decision of the rules on a denied action; `None` if there are no rules.
    pub(crate) fn verdict(&self, what: Denied, topic: &str) -> Option<Verdict> {
        let rules = self.permissions.as_ref()?;
        let name = || TopicName::parse(topic.into()).ok();
        let mut verdict = match what {
            Denied::Publish | Denied::Will => rules.publish(&name()?),
            Denied::Deliver => rules.receive(&name()?),
            Denied::Subscribe | Denied::Resume => {
                rules.subscribe(SubscriptionFilter::parse(topic.into()).ok()?.filter())
            }
        };
        verdict.is_allowed &= !verdict.needs_service;
        Some(verdict)
    }
}
