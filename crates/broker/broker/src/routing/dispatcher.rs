//! `Dispatcher`: the parts of a node that bring a message from its topic to all its receivers.

use std::sync::Arc;

use cluster::{Cluster, ClusterClock, Fences};
use config::{Mqtt, SharedStrategy};
use parking_lot::Mutex;

use crate::limits::overload::Overload;
use crate::observe::metrics::Metrics;
use crate::routing::incoming::Incoming;
use crate::routing::outbox_dedup::OutboxDedup;
use crate::routing::receipts::TrackedTopics;
use crate::routing::retained_order::RetainedOrder;
use crate::routing::router::Router;

/// How a member of a shared subscription is chosen.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharePolicy {
    pub(crate) strategy: SharedStrategy,
    pub(crate) prefer_connected: bool,
    pub(crate) prefer_local: bool,
}

pub(crate) struct Dispatcher {
    pub(crate) router: Arc<Router>,
    pub(crate) cluster: Cluster,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) overload: Arc<Overload>,
    pub(crate) share_policy: SharePolicy,
    /// The value of `mqtt.copy_per_subscription_identifier`.
    pub(crate) copy_per_identifier: bool,
    pub(crate) tracked: TrackedTopics,
    pub(crate) clock: Arc<ClusterClock>,
    pub(crate) outbox_dedup: OutboxDedup,
    pub(crate) incoming: Incoming,
    pub(crate) retained_order: RetainedOrder,
    /// The tokens of the integrations whose messages this node has routed or received.
    pub(crate) fences: Mutex<Fences>,
}

impl Dispatcher {
    pub(crate) fn new(
        router: Arc<Router>,
        cluster: Cluster,
        metrics: Arc<Metrics>,
        overload: Arc<Overload>,
        mqtt: &Mqtt,
        tracked: TrackedTopics,
    ) -> Self {
        Self {
            router,
            outbox_dedup: OutboxDedup::new(cluster.shards().count()),
            clock: cluster.clock(),
            cluster,
            metrics,
            overload,
            share_policy: SharePolicy {
                strategy: mqtt.shared_strategy,
                prefer_connected: mqtt.shared_prefer_connected,
                prefer_local: mqtt.shared_prefer_local,
            },
            copy_per_identifier: mqtt.copy_per_subscription_identifier,
            tracked,
            incoming: Incoming::default(),
            retained_order: RetainedOrder::default(),
            fences: Mutex::default(),
        }
    }
}
