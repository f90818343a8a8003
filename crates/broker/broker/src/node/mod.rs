//! `Node`: the parts of a running node, which connections and background tasks share. Lower layers
//! take the parts they use.

pub(crate) mod author;
pub(crate) mod drain;
pub(crate) mod entrance;
pub(crate) mod idempotency;
mod intake;
pub(crate) mod sys_topics;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use access::Principal;
use access::http_auth::StoredDenials;
use access::rules::AutoSubscription;
use admission::{CONNECT_WAIT, Queue};
use arc_swap::{ArcSwap, Guard};
use bytestring::ByteString;
use cluster::{Clock, Cluster, FullBacklogs, QueuePolicy, REFERENCE_BYTES, TenantKey};
use config::{ByteSize, Config, Limits, Mqtt, Queues, WhenFull};
use mqtt_codec::QoS;
use mqtt_session::ServerLimits;
use mqtt_topic::TopicFilter;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::auth::Authenticator;
use crate::limits::crowd::Crowd;
use crate::limits::overload::Overload;
use crate::limits::quotas::Quotas;
use crate::limits::tenants::{Tenants, TopicBounds};
use crate::net::certificates::Certificates;
use crate::node::drain::Drain;
use crate::node::entrance::Entrance;
use crate::node::sys_topics::SysTopics;
use crate::observe::audit::Audit;
use crate::observe::logins::Logins;
use crate::observe::metrics::Metrics;
use crate::observe::stories::Ended;
use crate::routing::dispatcher::Dispatcher;
use crate::routing::receipts::TrackedTopics;
use crate::routing::registry::Registry;
use crate::routing::router::Router;
use crate::routing::sender_properties::SenderProperties;
use crate::routing::timer::WallOffset;

pub(crate) use intake::CONTROL_CHARACTERS;

/// A cleared cache has one client checked at a time for this many of `auth.http.requests_max`. A
/// client has up to eight requests open, so slots remain for other questions.
const REQUESTS_PER_CHECK: u32 = 10;

/// Settings that a reload may change.
#[derive(Debug)]
pub(crate) struct ReloadableSettings {
    /// All limits but `handshakes_max`, which is fixed at the start.
    pub(crate) limits: Limits,
    /// The keys of `limits` that grow with the cluster.
    growing_limits: Vec<&'static str>,
    /// All limits of queues but `node_bytes_max`.
    pub(crate) queues: Queues,
    /// `[mqtt]`, of which only some keys change.
    pub(crate) mqtt: Mqtt,
    /// `overload.memory_max`
    pub(crate) memory_max: ByteSize,
    /// `drain.connections_per_second`
    pub(crate) connections_per_second: u32,
    /// Limits of new sessions.
    pub(crate) session: Arc<ServerLimits>,
}

pub(crate) struct Node {
    /// The configuration at the start. `live` has what a reload may change.
    pub(crate) config: Config,
    live: ArcSwap<ReloadableSettings>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) authenticator: Arc<dyn Authenticator>,
    /// The login service's recent denials of subscriptions in stored sessions.
    pub(crate) stored_denials: Mutex<StoredDenials>,
    /// Increases when an operator clears the login service's answers about topics.
    pub(crate) cache_generation: AtomicU32,
    /// The queue in which connections then wait to ask the service again. Each has one place.
    pub(crate) service_checks: Queue<TenantKey>,
    pub(crate) cluster: Cluster,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) quotas: Quotas,
    entrance: Entrance,
    /// The scheduler that makes connections take turns when very many wake at once.
    pub(crate) crowd: Arc<Crowd>,
    pub(crate) overload: Arc<Overload>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) audit: Audit,
    pub(crate) logins: Logins,
    /// A few of the clients that have stopped acknowledging, for the alarm.
    pub(crate) stalled_clients: Mutex<Vec<String>>,
    pub(crate) sys: SysTopics,
    pub(crate) drain: Drain,
    /// The node's name in presence events, or `None` if these events are off.
    pub(crate) presence_name: Option<String>,
    pub(crate) sender_properties: SenderProperties,
    pub(crate) wall_offset: WallOffset,
    pub(crate) auto_subscriptions: Vec<AutoSubscription>,
    /// The number of closed connections whose last packets are still being written, or whose
    /// messages are still on their way to other members.
    pub(crate) closing_connections: AtomicUsize,
    /// Whether streams or integrations of the configuration may not exist yet. They would miss the
    /// messages that the node acknowledged meanwhile.
    pub(crate) awaits_streams: AtomicBool,
    /// Cancelled when the node stops.
    pub(crate) stopping: CancellationToken,
    /// Start of the steady clock for rates and timeouts.
    started: Instant,
    next_connection: AtomicU64,
    next_message: AtomicU64,
}

impl Node {
    pub(crate) fn new(
        config: Config,
        authenticator: Arc<dyn Authenticator>,
        quotas: Quotas,
        cluster: Cluster,
        (router, registry): (Arc<Router>, Arc<Registry>),
        metrics: Arc<Metrics>,
        certificates: Certificates,
    ) -> Self {
        let clock: Arc<dyn Clock> = cluster.clock();
        let overload = Arc::new(Overload::default());
        let dispatcher = Dispatcher::new(
            router,
            cluster.clone(),
            Arc::clone(&metrics),
            Arc::clone(&overload),
            &config.mqtt,
            TrackedTopics::new(filters_of(&config.mqtt.receipts), &config.mqtt),
        );
        let checks_max = config.auth.http.requests_max.div_ceil(REQUESTS_PER_CHECK);
        Self {
            live: ArcSwap::from_pointee(ReloadableSettings::of(&config)),
            presence_name: config.mqtt.presence_events.then(|| config.node.shown_name()),
            sender_properties: SenderProperties::new(
                filters_of(&config.mqtt.sender_properties),
                cluster.clock(),
            ),
            auto_subscriptions: config
                .mqtt
                .auto_subscribe
                .iter()
                .flat_map(|line| AutoSubscription::parse(line))
                .collect(),
            awaits_streams: AtomicBool::new(!config.streams.is_empty() || !config.integrations.is_empty()),
            config,
            audit: Audit::new(Arc::clone(&clock), Arc::clone(&metrics)),
            clock,
            authenticator,
            stored_denials: Mutex::default(),
            cache_generation: AtomicU32::new(0),
            service_checks: Queue::new(checks_max as usize, usize::MAX, CONNECT_WAIT),
            cluster,
            dispatcher: Arc::new(dispatcher),
            registry,
            quotas,
            entrance: Entrance::default(),
            crowd: Crowd::new(),
            overload,
            metrics,
            certificates: Arc::new(certificates),
            logins: Logins::default(),
            stalled_clients: Mutex::default(),
            sys: SysTopics::default(),
            wall_offset: WallOffset::default(),
            drain: Drain::default(),
            closing_connections: AtomicUsize::new(0),
            stopping: CancellationToken::new(),
            started: Instant::now(),
            next_connection: AtomicU64::new(1),
            next_message: AtomicU64::new(1),
        }
    }

    /// Whether the node may take messages.
    pub(crate) fn is_ready(&self) -> bool {
        self.cluster.is_ready() && !self.awaits_streams.load(Ordering::Acquire)
    }

    /// The current settings.
    pub(crate) fn live(&self) -> Guard<Arc<ReloadableSettings>> {
        self.live.load()
    }

    /// The current limits for a client, with those of its kinds.
    pub(crate) fn limits_of(&self, principal: &Principal) -> Limits {
        let limits = &self.live().limits;
        if limits.kinds.is_empty() {
            return limits.clone();
        }
        let listener = principal.listener.as_deref().unwrap_or_default();
        limits.of_client(&self.authenticator.groups(principal), listener)
    }

    /// The tenants, with the settings that all nodes use now.
    pub(crate) fn tenants(&self) -> &Tenants {
        self.quotas.tenants.follow(&self.cluster);
        &self.quotas.tenants
    }

    /// Applies changed limits. Connections notice when they are rechecked.
    pub(crate) fn set_limits(&self, new: &Config) {
        let mut config = self.config.clone();
        config.adopt(new);
        let per_second = config.limits.connects_per_second_max.into();
        self.quotas
            .accepts
            .lock()
            .change(per_second, self.steady_ms() * 1000);
        self.quotas.tenants.set_quotas(&config.tenants, self.steady_ms());
        self.live.store(Arc::new(ReloadableSettings::of(&config)));
    }

    /// The server that clients are referred to when this node cannot serve them.
    pub(crate) fn server_reference(&self) -> Option<ByteString> {
        let reference = &self.config.cluster.server_reference;
        (!reference.is_empty()).then(|| reference.as_str().into())
    }

    /// Limits for topics and filters with the tenant's name in front.
    pub(crate) fn topic_bounds(&self) -> TopicBounds {
        let live = self.live();
        TopicBounds {
            bytes_max: live.session.topic_bytes_max,
            levels_max: live.session.topic_levels_max,
        }
    }

    /// Adds an ended connection to a client's story.
    pub(crate) fn note_end(&self, client: &str, ended: Ended) {
        let (_, memory_budget) = *self.overload.memory.lock();
        self.audit.stories.note(client, ended, memory_budget);
    }

    /// Milliseconds since the node started, independent of the wall clock.
    pub(crate) fn steady_ms(&self) -> u64 {
        self.steady_ms_at(Instant::now())
    }

    pub(crate) fn steady_ms_at(&self, instant: Instant) -> u64 {
        instant.duration_since(self.started).as_millis() as u64
    }

    /// The inverse of [`Self::steady_ms_at`].
    pub(crate) fn instant_of(&self, steady_ms: u64) -> Instant {
        self.started + std::time::Duration::from_millis(steady_ms)
    }

    /// Runs work that a closed connection has left. A stopping node waits for it.
    pub(crate) fn finish_later(self: &Arc<Self>, work: impl Future<Output = ()> + Send + 'static) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let node = Arc::clone(self);
        node.closing_connections.fetch_add(1, Ordering::Relaxed);
        runtime.spawn(async move {
            work.await;
            node.closing_connections.fetch_sub(1, Ordering::Relaxed);
        });
    }

    /// A connection id that is unique in this process.
    pub(crate) fn next_connection(&self) -> u64 {
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }
}

impl ReloadableSettings {
    fn of(config: &Config) -> Self {
        Self {
            limits: config.limits.clone(),
            growing_limits: config.growing_limits.clone(),
            queues: config.queues.clone(),
            mqtt: config.mqtt.clone(),
            memory_max: config.overload.memory_max,
            connections_per_second: config.drain.connections_per_second,
            session: Arc::new(server_limits(config)),
        }
    }
}

/// Parses filters that the configuration has checked.
fn filters_of(texts: &[String]) -> Vec<TopicFilter> {
    texts
        .iter()
        .flat_map(|text| TopicFilter::parse(text.as_str().into()))
        .collect()
}

impl Node {
    /// The operator's choices for full queues and backlogs. A `when_full` makes all limits final.
    pub(crate) fn queue_policy(&self) -> QueuePolicy {
        let queues = &self.live().queues;
        QueuePolicy {
            limits_messages: queues.when_full.is_some() || queues.messages_max.is_some(),
            limits_bytes: queues.when_full.is_some() || queues.bytes_max.is_some(),
            full_backlogs: match queues.when_full {
                None if queues.disk_bytes_max.get() == 0 => FullBacklogs::Keep,
                None | Some(WhenFull::DropOldest) => FullBacklogs::DropOldest,
                Some(WhenFull::DropNew) => FullBacklogs::DropNew,
            },
        }
    }
}

/// Topic aliases in each direction if `limits.topic_alias_maximum` is not set.
const TOPIC_ALIASES: u16 = 32;

fn server_limits(config: &Config) -> ServerLimits {
    let limits = &config.limits;
    let queues = &config.queues;
    let mqtt = &config.mqtt;
    ServerLimits {
        receive_maximum: limits.receive_maximum,
        in_flight_min: limits.in_flight_min,
        in_flight_max: limits.in_flight_max,
        packet_size_max: limits.packet_size_max.as_u32(),
        topic_alias_maximum: limits.topic_alias_maximum.unwrap_or(TOPIC_ALIASES),
        offers_aliases_to_all: limits.topic_alias_maximum.is_some(),
        user_properties_max: limits.user_properties_max,
        topic_levels_max: usize::from(limits.topic_levels_max),
        topic_bytes_max: usize::from(limits.topic_bytes_max),
        client_id_bytes_max: usize::from(limits.client_id_bytes_max),
        session_expiry_max: limits.session_expiry_max_s(),
        will_delay_max: limits
            .will_delay_max
            .map_or(u32::MAX, config::TimeSpan::as_secs_u32),
        keep_alive_max: limits.keep_alive_max.as_secs_u32() as u16,
        maximum_qos: QoS::try_from(mqtt.maximum_qos).unwrap_or(QoS::ExactlyOnce),
        retain_available: mqtt.retain_available,
        wildcard_subscription_available: mqtt.wildcard_subscription_available,
        shared_subscription_available: mqtt.shared_subscription_available,
        subscription_identifiers_available: mqtt.subscription_identifiers_available,
        queue_messages_max: messages_max(queues) as usize,
        queue_bytes_max: queues.bytes().as_usize(),
        drop_oldest: queues.when_full != Some(WhenFull::DropNew),
        validate_payload_format: mqtt.validate_payload_format,
    }
}

/// Maximum number of messages in one session's queue. References to them must not take more memory
/// than `queues.bytes_max`.
fn messages_max(queues: &Queues) -> u64 {
    u64::from(queues.messages()).min(queues.bytes().get() / REFERENCE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_to_messages_take_no_more_than_their_bytes_may() {
        let of = |messages: u32, mebibytes| {
            messages_max(&Queues {
                messages_max: Some(messages),
                bytes_max: Some(ByteSize::from_mib(mebibytes)),
                ..Queues::default()
            })
        };
        assert_eq!(of(100_000, 64), 100_000);
        assert_eq!(of(100_000_000, 17), 1 << 20);
    }
}
