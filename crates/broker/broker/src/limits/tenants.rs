//! Tenants on this node: assigning clients to tenants, translating topics and client ids between a
//! tenant's view and the cluster's, and the usage that counts for a tenant's quotas.
//!
//! The cluster's view adds the tenant as a prefix: the topic `lamp/1` of tenant `acme` is
//! `acme/lamp/1`. A name "enters" that view on its way from a client, and "leaves" it on its way to
//! one. Clients of a tenant never see the prefix, or another tenant's topics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use access::Principal;
use arc_swap::{ArcSwap, Guard};
use bytestring::ByteString;
use cluster::proto::{Amount, BanKind, TenantSettings};
use cluster::{Clock, Cluster, TenantKey};
use config::{self, Section, TenantSource, WithoutTenant};
use hash_maps::HashMap;
use mqtt_codec::{Limit, Publication, ReasonCode};
use mqtt_session::ProtocolError;
use mqtt_topic::{SubscriptionFilter, TopicName, TopicSpace};
use parking_lot::Mutex;

use crate::limits::owner::Owner;
use crate::limits::rate_limiter::{BURST_US, Rates};
use crate::limits::refusal::Limited;
use crate::limits::tenant_counts::{TenantCount, TenantCounts};

/// Once this many tenants are known, those without clients are removed.
const SWEEP_FROM: usize = 1024;
/// Maximum length of a response topic in MQTT.
const RESPONSE_TOPIC_BYTES_MAX: usize = 65_535;

/// Reason string for a client that is refused because of its tenant or client id.
pub(crate) type Reason = &'static str;

#[derive(Debug)]
pub(crate) struct Tenant {
    pub(crate) space: TopicSpace,
    /// Quotas of this tenant: its own where it has any, and the common ones otherwise.
    quotas: ArcSwap<config::Tenants>,
    /// The publish rate limit that the tenant's clients on this node share.
    rate: Mutex<Rates>,
    /// Subscriptions of the tenant's clients that are connected to this node.
    subscriptions: AtomicU64,
    /// Sessions requested by this node whose creation is not confirmed yet.
    pub(crate) pending_sessions: AtomicU64,
    /// Its traffic, once a client has had any.
    count: OnceLock<Arc<TenantCount>>,
}

/// A subscription that counts for a tenant until this is dropped.
#[derive(Debug)]
pub(crate) struct CountedSubscription(Arc<Tenant>);

impl CountedSubscription {
    pub(crate) fn of(tenant: &Arc<Tenant>) -> Self {
        tenant.subscriptions.fetch_add(1, Relaxed);
        Self(Arc::clone(tenant))
    }
}

impl Drop for CountedSubscription {
    fn drop(&mut self) {
        self.0.subscriptions.fetch_sub(1, Relaxed);
    }
}

/// Limits on the length and levels of a topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopicBounds {
    pub(crate) bytes_max: usize,
    pub(crate) levels_max: usize,
}

impl TopicBounds {
    /// The limit that a topic or filter exceeds, tenant prefix included.
    fn exceeded(&self, text: &str, levels: usize) -> Option<Limit> {
        if text.len() > self.bytes_max {
            Some(Limit::TopicBytes)
        } else if levels > self.levels_max {
            Some(Limit::TopicLevels)
        } else {
            None
        }
    }
}

impl Tenant {
    fn new(space: TopicSpace, quotas: config::Tenants) -> Self {
        let rate = Rates::new(
            quotas.publish_messages_per_second_max.into(),
            quotas.publish_bytes_per_second_max.get() as f64,
        );
        Self {
            space,
            quotas: ArcSwap::from_pointee(quotas),
            rate: Mutex::new(rate),
            subscriptions: AtomicU64::new(0),
            pending_sessions: AtomicU64::new(0),
            count: OnceLock::new(),
        }
    }

    pub(crate) fn quotas(&self) -> Guard<Arc<config::Tenants>> {
        self.quotas.load()
    }

    pub(crate) fn count(&self, counts: &TenantCounts) -> &TenantCount {
        self.count.get_or_init(|| counts.of(self.name()))
    }

    fn set_quotas(&self, quotas: config::Tenants, now_ms: u64) {
        let mut rate = self.rate.lock();
        let messages = quotas.publish_messages_per_second_max.into();
        rate.change(messages, quotas.publish_bytes_per_second_max.get() as f64, now_ms);
        self.quotas.store(Arc::new(quotas));
    }

    pub(crate) fn name(&self) -> &str {
        self.space.name()
    }

    /// The account for the tenant's retained messages and timers.
    pub(crate) fn owner(&self) -> Owner {
        let quotas = self.quotas();
        Owner {
            name: format!("tenant:{}", self.name()),
            messages_max: quotas.retained_messages_max.into(),
            bytes_max: quotas.retained_bytes_max.get(),
            limit: Limited::RetainedPerTenant,
            timers_limit: Limited::TimersPerTenant,
            timers_max: Amount::new(quotas.timers_max.into(), quotas.timer_bytes_max.get()),
        }
    }

    /// Whether one of its clients may add another subscription. `besides` is the number of
    /// subscriptions that the client is already adding.
    pub(crate) fn admits_subscription(&self, besides: usize) -> bool {
        let max = u64::from(self.quotas().subscriptions_max);
        max == 0 || self.subscriptions.load(Relaxed) + (besides as u64) < max
    }

    /// Whether the tenant has a limit on its publish rate.
    pub(crate) fn is_rate_limited(&self) -> bool {
        let quotas = self.quotas();
        quotas.publish_messages_per_second_max > 0 || quotas.publish_bytes_per_second_max.get() > 0
    }

    /// Records a published message. Returns the time in milliseconds at which it is paid off; its
    /// client waits until then. Clients thus take turns, and none is woken before it may continue.
    pub(crate) fn charge(&self, bytes: usize, now_ms: u64) -> u64 {
        let mut rate = self.rate.lock();
        rate.charge(bytes, now_ms);
        rate.allowed_at_ms()
    }

    /// Time at which everything published so far is paid off. It also applies to new connections,
    /// so that reconnecting does not reset the rate limit.
    pub(crate) fn allowed_at_ms(&self) -> u64 {
        self.rate.lock().allowed_at_ms()
    }

    /// Translates a client's message to the cluster's view. `last` caches the last translated
    /// topic.
    pub(crate) fn enter(
        &self,
        publication: Publication,
        bounds: TopicBounds,
        last: &mut Option<TopicName>,
    ) -> Result<Publication, ProtocolError> {
        let topic = publication.topic();
        let is_last =
            |last: &TopicName| self.space.to_local_topic_text(last.as_str()) == Some(topic.as_str());
        let entered = match last.as_ref().filter(|last| is_last(last)) {
            Some(last) => last.clone(),
            None => {
                let entered = self
                    .space
                    .to_global(topic)
                    .map_err(|_| too_long(Limit::TopicBytes))?;
                if let Some(limit) = bounds.exceeded(entered.as_str(), entered.levels()) {
                    return Err(too_long(limit));
                }
                *last = Some(entered.clone());
                entered
            }
        };
        let mut fits = true;
        let publication = publication
            .with_topic(entered)
            .map_response_topic(|response_topic| {
                let entered = self.space.to_global_topic_text(response_topic);
                fits = entered.len() <= RESPONSE_TOPIC_BYTES_MAX;
                fits.then_some(entered)
            });
        if fits {
            Ok(publication)
        } else {
            Err(ProtocolError::new(
                ReasonCode::TopicNameInvalid,
                "response topic is too long, including the tenant prefix",
            ))
        }
    }

    /// Translates a client's filter to the cluster's view, unless that makes it too long or too
    /// deep.
    pub(crate) fn enter_filter(
        &self,
        filter: &SubscriptionFilter,
        bounds: TopicBounds,
    ) -> Result<SubscriptionFilter, Limit> {
        let entered = self
            .space
            .to_global_filter(filter)
            .map_err(|_| Limit::TopicBytes)?;
        let plain = entered.filter();
        match bounds.exceeded(plain.as_str(), plain.levels()) {
            Some(limit) => Err(limit),
            None => Ok(entered),
        }
    }

    /// Translates a topic to the view of the tenant's clients; `None` if it belongs to another
    /// tenant.
    pub(crate) fn leave_topic(&self, topic: &TopicName) -> Option<TopicName> {
        self.space.to_local(topic)
    }

    /// Translates a message to the view of the tenant's clients; `None` if it belongs to another
    /// tenant. A response topic that they cannot publish to is removed.
    pub(crate) fn leave(&self, publication: Publication) -> Option<Publication> {
        let topic = self.leave_topic(publication.topic())?;
        let own = |response_topic: &str| self.space.to_local_topic_text(response_topic).map(str::to_owned);
        Some(publication.with_topic(topic).map_response_topic(own))
    }
}

fn too_long(limit: Limit) -> ProtocolError {
    let detail = "topic is too long or has too many levels, including the tenant prefix";
    ProtocolError::beyond(limit, ReasonCode::TopicNameInvalid, detail)
}

/// The tenants that have clients on this node, or had some recently.
#[derive(Debug)]
pub(crate) struct Tenants {
    /// This node's quotas, and the cluster's agreed settings for assigning clients to tenants.
    config: ArcSwap<config::Tenants>,
    /// This node has access rules. Without them, it admits no client without a tenant.
    has_rules: bool,
    /// The version of the cluster's access settings that `config` has last followed.
    generation: Mutex<Option<u64>>,
    known: Mutex<KnownTenants>,
}

#[derive(Debug)]
struct KnownTenants {
    by_name: HashMap<String, Arc<Tenant>>,
    sweep_at: usize,
}

impl Tenants {
    pub(crate) fn new(config: &config::Tenants, has_rules: bool) -> Self {
        Self {
            config: ArcSwap::from_pointee(config.clone()),
            has_rules,
            generation: Mutex::default(),
            known: Mutex::new(KnownTenants {
                by_name: HashMap::default(),
                sweep_at: SWEEP_FROM,
            }),
        }
    }

    /// Takes over the settings that the cluster has agreed on, if they may have changed.
    pub(crate) fn follow(&self, cluster: &Cluster) {
        let mut known = self.generation.lock();
        let generation = cluster.access_generation();
        if known.replace(generation) != Some(generation)
            && let Some(agreed) = cluster.tenants()
        {
            self.adopt(&agreed);
        }
    }

    /// Applies reloaded quotas, also to the tenants that have clients.
    pub(crate) fn set_quotas(&self, new: &config::Tenants, now_ms: u64) {
        // `follow` also replaces the configuration.
        let _following = self.generation.lock();
        let mut config = config::Tenants::clone(&self.config.load());
        config.adopt(new);
        let config = Arc::new(config);
        self.config.store(Arc::clone(&config));
        for (name, tenant) in &self.known.lock().by_name {
            tenant.set_quotas(config.of(name), now_ms);
        }
    }

    fn adopt(&self, agreed: &TenantSettings) {
        let own = self.config.load();
        let without = match WithoutTenant::from_word(&agreed.without) {
            Some(without) if self.has_rules => without,
            _ => WithoutTenant::Refuse,
        };
        let sources = agreed.from.iter().map(|word| TenantSource::from_word(word));
        self.config.store(Arc::new(config::Tenants {
            from: sources.flatten().collect(),
            certificate_name: agreed.certificate_name.parse().unwrap_or(own.certificate_name),
            claim: agreed.claim.clone(),
            user_separator: agreed.user_separator.clone(),
            without,
            ..config::Tenants::clone(&own)
        }));
    }

    /// Whether a connected client would still get its tenant and its client id in the cluster's
    /// view.
    pub(crate) fn still_assigns(&self, principal: &Principal, tenant: Option<&Tenant>, client: &str) -> bool {
        match self.name_of(principal) {
            Ok(None) => tenant.is_none() && !self.is_of_a_tenant(client),
            Ok(name) => name.as_deref() == tenant.map(Tenant::name),
            Err(_) => false,
        }
    }

    /// Returns the tenant of an authenticated client, or `None` if it has none and needs none.
    pub(crate) fn of(&self, principal: &Principal, now_ms: u64) -> Result<Option<Arc<Tenant>>, Reason> {
        let Some(name) = self.name_of(principal)? else {
            return Ok(None);
        };
        let space = TopicSpace::new(&name).map_err(|_| "invalid tenant name")?;
        Ok(Some(self.named(space, now_ms)))
    }

    fn name_of(&self, principal: &Principal) -> Result<Option<String>, Reason> {
        let config = self.config.load();
        let mut sources = config.from.iter();
        match sources.find_map(|source| name_by(&config, *source, principal)) {
            Some(name) => name.map(Some),
            None if !config.is_on() || config.without == WithoutTenant::Allow => Ok(None),
            None => Err("the client has no tenant"),
        }
    }

    pub(crate) fn named(&self, space: TopicSpace, now_ms: u64) -> Arc<Tenant> {
        let mut known = self.known.lock();
        if let Some(tenant) = known.by_name.get(space.name()) {
            return Arc::clone(tenant);
        }
        if known.by_name.len() >= known.sweep_at {
            // Keep tenants whose rate limit is not paid off, so that reconnecting does not reset
            // it.
            known.by_name.retain(|_, tenant| {
                Arc::strong_count(tenant) > 1 || tenant.allowed_at_ms() + BURST_US / 1000 > now_ms
            });
            known.sweep_at = SWEEP_FROM.max(known.by_name.len() * 2);
        }
        let name = space.name().to_owned();
        let tenant = Arc::new(Tenant::new(space, self.config.load().of(&name)));
        known.by_name.insert(name, Arc::clone(&tenant));
        tenant
    }

    /// Translates a client id to the cluster's view, in which ids of different tenants differ.
    pub(crate) fn client_id(
        &self,
        tenant: Option<&Tenant>,
        client_id: &ByteString,
        bytes_max: usize,
    ) -> Result<ByteString, Reason> {
        match tenant {
            Some(tenant) => {
                let entered = tenant.space.to_global_text(client_id);
                if entered.len() <= bytes_max {
                    Ok(entered.into())
                } else {
                    Err("client id is too long, including the tenant prefix")
                }
            }
            // With a slash, it could be the id of a tenant's client.
            None if self.config.load().is_on() && client_id.contains('/') => {
                Err("client ids of clients without a tenant must not contain a slash")
            }
            None => Ok(client_id.clone()),
        }
    }

    /// The tenant that a refused client has asked for. It creates no tenant.
    pub(crate) fn claimed_space(&self, claimed: &Principal) -> Option<TopicSpace> {
        TopicSpace::new(&self.name_of(claimed).ok()??).ok()
    }

    /// The tenant in whose line a login waits. A claim counts only for a tenant that has had a
    /// client here, has stored users, or is suspended. Otherwise invented names would get lines.
    pub(crate) fn line_of(&self, claimed: impl FnOnce() -> Principal, cluster: &Cluster) -> TenantKey {
        if !self.is_on() {
            return TenantKey::NONE;
        }
        let is_stored = |name: &str| {
            let prefix = self.config.load().user_prefix(name);
            let now_ms = cluster.clock().now_ms();
            cluster.read_access(|state| {
                let has_users = |prefix: String| {
                    let next = state.users().after(&prefix).next();
                    next.is_some_and(|(user, _)| user.starts_with(&prefix))
                };
                prefix.is_some_and(has_users) || state.bans().get(BanKind::Tenant, name, now_ms).is_some()
            })
        };
        let is_known = |name: &str| self.known.lock().by_name.contains_key(name);
        let claimed = self.claimed_space(&claimed());
        let name = claimed.as_ref().map(TopicSpace::name);
        TenantKey::of(name.filter(|name| is_known(name) || is_stored(name)))
    }

    /// The quota of streams for a group's tenant. 0: there is none.
    pub(crate) fn streams_max_for(&self, group: &str) -> u32 {
        let space = TopicSpace::of_stream(group, &[]);
        space.map_or(0, |space| self.config.load().of(space.name()).streams_max)
    }

    /// Whether a client id in the cluster's view belongs to a tenant's client.
    pub(crate) fn is_of_a_tenant(&self, client: &str) -> bool {
        self.is_on() && client.contains('/')
    }

    /// The settings in force.
    pub(crate) fn config(&self) -> Arc<config::Tenants> {
        self.config.load_full()
    }

    pub(crate) fn is_on(&self) -> bool {
        self.config.load().is_on()
    }

    /// The tenant in whose space a topic of the cluster's view is.
    pub(crate) fn of_topic(&self, topic: &str, now_ms: u64) -> Option<Arc<Tenant>> {
        if !self.is_on() {
            return None;
        }
        Some(self.named(TopicSpace::containing(topic)?, now_ms))
    }

    /// The tenant of a client id in the cluster's view.
    pub(crate) fn of_client(&self, client: &str, now_ms: u64) -> Option<Arc<Tenant>> {
        if !self.is_on() {
            return None;
        }
        let (name, _) = client.split_once('/')?;
        Some(self.named(TopicSpace::new(name).ok()?, now_ms))
    }

    /// Translates a client id and a topic from the cluster's view into the tenant name, client id
    /// and topic that the client uses. Both stay unchanged unless they belong to the same tenant.
    pub(crate) fn as_written(&self, client: &str, topic: TopicName) -> (Option<String>, String, TopicName) {
        let written = || {
            let (name, client_id) = client.split_once('/')?;
            let space = TopicSpace::new(name).ok()?;
            let topic = space.to_local(&topic)?;
            Some((Some(name.to_owned()), client_id.to_owned(), topic))
        };
        if self.config.load().is_on()
            && let Some(written) = written()
        {
            return written;
        }
        (None, client.to_owned(), topic)
    }
}

/// The tenant name from one source; `None` if the source has none.
fn name_by(
    config: &config::Tenants,
    source: TenantSource,
    principal: &Principal,
) -> Option<Result<String, Reason>> {
    match source {
        TenantSource::Certificate => {
            let certificate = principal.certificate.as_ref()?;
            let name = certificate.unique_name(config.certificate_name);
            match name.transpose()? {
                Ok(name) => Some(Ok(name.to_owned())),
                Err(_) => Some(Err("the certificate has no unique tenant name")),
            }
        }
        TenantSource::Claim => match principal.claims.get(&config.claim)?.as_slice() {
            [name] => Some(Ok(name.clone())),
            _ => Some(Err("the tenant claim is not a single name")),
        },
        TenantSource::User => {
            let user = principal.user.as_deref()?;
            let (name, _) = user.split_once(&config.user_separator)?;
            Some(Ok(name.to_owned()))
        }
    }
}

/// This node's settings for assigning clients to tenants, in the form that other nodes get.
pub(crate) fn declared(config: &config::Tenants) -> TenantSettings {
    if !config.is_on() {
        return TenantSettings::default();
    }
    TenantSettings {
        from: config.from.iter().map(ToString::to_string).collect(),
        certificate_name: config.certificate_name.to_string(),
        claim: config.claim.clone(),
        user_separator: config.user_separator.clone(),
        without: config.without.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use access::Certificate;
    use bytes::Bytes;
    use mqtt_codec::MessageProperties;

    use super::*;

    const BOUNDS: TopicBounds = TopicBounds {
        bytes_max: 20,
        levels_max: 4,
    };

    fn tenants(from: &[TenantSource], change: impl FnOnce(&mut config::Tenants)) -> Tenants {
        let mut config = config::Tenants {
            from: from.to_vec(),
            ..config::Tenants::default()
        };
        change(&mut config);
        Tenants::new(&config, true)
    }

    fn user(name: &str) -> Principal {
        Principal::named(name, "c", IpAddr::from([10, 0, 0, 1]))
    }

    fn name_of(tenants: &Tenants, principal: &Principal) -> Result<Option<String>, Reason> {
        let tenant = tenants.of(principal, 0)?;
        Ok(tenant.map(|tenant| tenant.name().to_owned()))
    }

    fn publication(topic: &str, response_topic: Option<&str>) -> Publication {
        let properties = MessageProperties {
            response_topic: response_topic.map(Into::into),
            user_properties: vec![("k".into(), "v".into())],
            ..MessageProperties::default()
        };
        let topic = TopicName::parse(topic.into()).unwrap();
        Publication::from_parts(topic, &properties, Bytes::from_static(b"x"))
    }

    #[test]
    fn a_node_without_the_section_assigns_tenants_as_the_cluster_does() {
        let agreed = declared(&config::Tenants {
            from: vec![TenantSource::User],
            without: WithoutTenant::Allow,
            ..config::Tenants::default()
        });
        let tenants = Tenants::new(&config::Tenants::default(), false);
        assert!(tenants.still_assigns(&user("acme.anna"), None, "phone"));
        tenants.adopt(&agreed);

        assert_eq!(name_of(&tenants, &user("acme.anna")), Ok(Some("acme".to_owned())));
        assert!(!tenants.still_assigns(&user("acme.anna"), None, "phone"));
        assert!(
            name_of(&tenants, &user("service")).is_err(),
            "without access rules, this client would see all tenants"
        );
    }

    #[test]
    fn first_source_with_a_name_counts_and_invalid_names_are_refused() {
        let tenants = tenants(&[TenantSource::Claim, TenantSource::User], |_| {});
        let with_claim = |values: &[&str]| {
            let mut principal = user("acme.anna");
            let values = values.iter().map(|value| (*value).to_owned()).collect();
            principal.claims.insert("tenant".to_owned(), values);
            principal
        };
        assert_eq!(
            name_of(&tenants, &user("acme.anna.b")),
            Ok(Some("acme".to_owned()))
        );
        assert_eq!(
            name_of(&tenants, &with_claim(&["other"])),
            Ok(Some("other".to_owned()))
        );
        assert!(name_of(&tenants, &with_claim(&["a", "b"])).is_err());
        assert!(
            name_of(&tenants, &with_claim(&[])).is_err(),
            "a claim that is not text"
        );
        for bad in ["", "a/b", "+", "#", "a+", "$SYS", "a\0", "a\n"] {
            assert!(name_of(&tenants, &with_claim(&[bad])).is_err(), "{bad:?}");
        }
        assert!(
            name_of(&tenants, &user(".anna")).is_err(),
            "an empty name is invalid, not missing"
        );
        assert!(
            name_of(&tenants, &user("anna")).is_err(),
            "clients without a tenant are refused"
        );
        let nobody = Principal::anonymous("acme.c", IpAddr::from([10, 0, 0, 1]));
        assert!(name_of(&tenants, &nobody).is_err());
    }

    #[test]
    fn ambiguous_tenant_name_in_certificate_is_refused() {
        let tenants = tenants(&[TenantSource::Certificate], |_| {});
        let with_names = |names: &[&str]| {
            let certificate = Certificate {
                dns_names: names.iter().map(|name| (*name).to_owned()).collect(),
                ..Certificate::from_proxy("device-7")
            };
            Principal {
                certificate: Some(Arc::new(certificate)),
                ..user("anna")
            }
        };
        assert_eq!(
            name_of(&tenants, &with_names(&["acme"])),
            Ok(Some("acme".to_owned()))
        );
        for names in [&[][..], &["acme", "globex"], &["a/b"]] {
            assert!(name_of(&tenants, &with_names(names)).is_err(), "{names:?}");
        }
        // An ambiguous or invalid name is refused: it does not fall back to the next source or to
        // no tenant.
        let sources = [TenantSource::Certificate, TenantSource::User];
        let tenants = self::tenants(&sources, |config| config.without = WithoutTenant::Allow);
        let as_globex = |names: &[&str]| Principal {
            user: Some("globex.spy".to_owned()),
            ..with_names(names)
        };
        assert_eq!(name_of(&tenants, &as_globex(&[])), Ok(Some("globex".to_owned())));
        for names in [&["acme", "acme-backup"][..], &[""], &["acme\n"]] {
            assert!(name_of(&tenants, &as_globex(names)).is_err(), "{names:?}");
            assert!(name_of(&tenants, &with_names(names)).is_err(), "{names:?}");
        }
    }

    #[test]
    fn clients_without_tenant_cannot_use_ids_of_tenants() {
        let tenants = tenants(&[TenantSource::User], |config| {
            config.without = WithoutTenant::Allow
        });
        assert_eq!(name_of(&tenants, &user("anna")), Ok(None));
        let acme = tenants.of(&user("acme.anna"), 0).unwrap();
        let id = |tenant: Option<&Tenant>, id: &'static str| {
            tenants.client_id(tenant, &ByteString::from_static(id), 10)
        };
        assert_eq!(id(acme.as_deref(), "c/1").as_deref(), Ok("acme/c/1"));
        assert_eq!(id(None, "c-1").as_deref(), Ok("c-1"));
        assert!(id(None, "acme/c-1").is_err() && id(None, "/").is_err());
        assert!(
            id(acme.as_deref(), "123456").is_err(),
            "too long with the tenant prefix"
        );
        let topic = |text: &'static str| TopicName::parse(text.into()).unwrap();
        let written = tenants.as_written("acme/c/1", topic("acme/a/b"));
        assert_eq!(written, (Some("acme".to_owned()), "c/1".to_owned(), topic("a/b")));
        let none = tenants.as_written("c-1", topic("acme/a"));
        assert_eq!(none, (None, "c-1".to_owned(), topic("acme/a")));
        let off = Tenants::new(&config::Tenants::default(), true);
        assert_eq!(off.as_written("acme/c", topic("acme/a")).1, "acme/c");
        assert!(off.client_id(None, &ByteString::from_static("a/b"), 10).is_ok());
    }

    #[test]
    fn topics_are_translated_in_both_directions() {
        let tenants = tenants(&[TenantSource::User], |_| {});
        let acme = tenants.of(&user("acme.anna"), 0).unwrap().unwrap();
        let mut last = None;
        let sent = publication("a/b", Some("answers"));
        for _ in 0..2 {
            let entered = acme.enter(sent.clone(), BOUNDS, &mut last).unwrap();
            assert_eq!(entered.topic().as_str(), "acme/a/b");
            let properties = entered.properties();
            assert_eq!(properties.response_topic.as_deref(), Some("acme/answers"));
            assert_eq!(properties.user_properties.len(), 1);
            assert_eq!(acme.leave(entered), Some(sent.clone()));
        }
        let other = acme.enter(publication("a/bb", None), BOUNDS, &mut last).unwrap();
        assert_eq!(other.topic().as_str(), "acme/a/bb");
        assert_eq!(acme.leave(publication("other/a", None)), None);
        assert_eq!(acme.leave(publication("acme/$SYS/a", None)), None);
        let device = publication("$a", Some("$b"));
        let entered = acme.enter(device.clone(), BOUNDS, &mut last).unwrap();
        assert_eq!(entered.topic().as_str(), "$tenant/acme/$a");
        assert_eq!(acme.leave(entered), Some(device));
        // The sender has no tenant, so this client could not publish to its response topic.
        let foreign = acme.leave(publication("acme/a", Some("answers"))).unwrap();
        assert_eq!(foreign.properties().response_topic, None);
    }

    #[test]
    fn topic_limits_include_the_tenant_prefix() {
        let tenants = tenants(&[TenantSource::User], |_| {});
        let acme = tenants.of(&user("acme.anna"), 0).unwrap().unwrap();
        let enters = |topic: &str| acme.enter(publication(topic, None), BOUNDS, &mut None).is_ok();
        assert!(enters("123456789012345") && !enters("1234567890123456"));
        assert!(enters("1/2/3") && !enters("1/2/3/4"));
        let long = "x".repeat(65_533);
        let answered = acme.enter(publication("a", Some(&long)), BOUNDS, &mut None);
        assert!(answered.is_err());
    }

    #[test]
    fn clients_of_a_tenant_take_turns_and_reconnecting_does_not_reset_the_rate() {
        let tenants = tenants(&[TenantSource::User], |config| {
            config.publish_messages_per_second_max = 10;
        });
        let acme = tenants.of(&user("acme.anna"), 1_000).unwrap().unwrap();
        for _ in 0..10 {
            assert!(acme.charge(1, 1_000) <= 1_000, "a second's worth");
        }
        assert_eq!([acme.charge(1, 1_000), acme.charge(1, 1_000)], [1_100, 1_200]);
        drop(acme);
        let again = tenants.of(&user("acme.bob"), 1_000).unwrap().unwrap();
        assert_eq!(again.allowed_at_ms(), 1_200);
        let other = tenants.of(&user("other.bob"), 1_000).unwrap().unwrap();
        assert_eq!(other.allowed_at_ms(), 0, "other tenants are not affected");
    }

    #[test]
    fn unused_tenants_without_debt_are_removed() {
        let tenants = tenants(&[TenantSource::User], |config| {
            config.publish_messages_per_second_max = 1;
        });
        let stays = tenants.of(&user("stays.a"), 0).unwrap();
        let owes = tenants.of(&user("owes.a"), 0).unwrap().unwrap();
        owes.charge(1, 1_000_000);
        drop(owes);
        for number in 0..SWEEP_FROM {
            tenants.of(&user(&format!("t{number}.a")), 1_000_000).unwrap();
        }
        let known = tenants.known.lock();
        assert!(known.by_name.len() < SWEEP_FROM);
        assert!(known.by_name.contains_key("stays") && known.by_name.contains_key("owes"));
        drop(stays);
    }
}
