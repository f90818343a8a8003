//! Applies a tenant's quota for stored bytes to its messages. At the quota, only those are refused
//! with which the tenant would store more.

use cluster::proto::{Amount, Measure};
use mqtt_codec::QoS;
use mqtt_topic::TopicName;

use super::usage::Quota;
use super::{Node, RoomCheck};
use crate::limits::owner::Owner;
use crate::limits::tenants::Tenant;
use crate::routing::lookup::look_up;
use crate::routing::mailbox::LiveMessage;
use crate::routing::receipts::TOPIC_PREFIX;

/// Up to this size, the deletion of a retained message may also go to queues at the quota.
const DELETION_BYTES_MAX: usize = 1024;

/// The bytes that a tenant may store.
#[derive(Clone, Copy)]
pub(super) struct TenantQuota<'a> {
    tenant: &'a Tenant,
    bytes_max: u64,
}

impl<'a> TenantQuota<'a> {
    /// A multiple of `stored_bytes_max`, if the tenant has that quota.
    #[inline]
    pub(super) fn of(tenant: Option<&'a Tenant>, multiple: u64) -> Option<Self> {
        let tenant = tenant?;
        let bytes_max = tenant.quotas().stored_bytes_max.get().saturating_mul(multiple);
        (bytes_max > 0).then_some(Self { tenant, bytes_max })
    }

    fn quota(self) -> Quota {
        Quota::new(Measure::stored(self.tenant.name()), bytes(self.bytes_max))
    }
}

fn bytes(bytes: u64) -> Amount {
    Amount { count: 0, bytes }
}

impl Node {
    /// Admits a message and returns true, if its tenant is known to be far below the quota.
    pub(super) fn admit_stored_at_once(&self, quota: TenantQuota<'_>, message: &LiveMessage) -> bool {
        let quota = quota.quota();
        let size = bytes(message.publication.size() as u64);
        let has_spare = self.entrance.stored.has_spare(&self.cluster, &quota, size);
        if has_spare {
            self.entrance.stored.add(&quota.measure, size);
        }
        has_spare
    }

    /// Counts what the tenant stores, unless it is known to have ample room for `size`.
    pub(super) async fn count_stored(&self, quota: TenantQuota<'_>, size: usize) {
        let quota = quota.quota();
        let usage = &self.entrance.stored;
        if !usage.has_spare(&self.cluster, &quota, bytes(size as u64)) {
            // Boxed, because few messages get here.
            Box::pin(usage.recount(&self.cluster, &quota.measure)).await;
        }
    }

    /// Adds `size` to the last count and returns true, if it fits.
    pub(super) fn take_stored(&self, quota: TenantQuota<'_>, size: usize) -> bool {
        self.entrance
            .stored
            .admit(&[(&quota.quota(), bytes(size as u64))])
            .is_ok()
    }

    /// Whether `subscriptions_max` has room beside the subscriptions of the tenant's absent
    /// sessions.
    pub(super) async fn has_room_for_absent_subscription(&self, tenant: &Tenant) -> bool {
        if tenant.quotas().subscriptions_max == 0 {
            return true;
        }
        let measure = [Measure::stored(tenant.name())];
        self.entrance.stored.count(&self.cluster, &measure).await;
        tenant.admits_subscription(self.entrance.stored.counted(&measure[0]).count as usize)
    }

    /// Whether the tenant stores more with a message. It does not if the message replaces another,
    /// or goes only to streams that are the operator's or drop their oldest message for it.
    pub(super) async fn adds_to_store(
        &self,
        quota: TenantQuota<'_>,
        message: &LiveMessage,
        room: RoomCheck,
    ) -> bool {
        // These wait in their session, wherever they go afterwards.
        let is_stored_first = matches!(
            room,
            RoomCheck::Routed { awaits_pubrel: true } | RoomCheck::LargeWill { .. }
        );
        let is_deletion = message.frees_room() && message.publication.size() <= DELETION_BYTES_MAX;
        if is_stored_first && !is_deletion {
            return true;
        }
        let tenant = quota.tenant;
        let limits = self.cluster_limits();
        let quotas = self.storage_quotas(&limits);
        let publication = &message.publication;
        let topic = publication.topic();
        if let Some(timer) = message.as_timer() {
            self.count(quotas.uncounted_timers(&[timer], &Owner::NOBODY, true))
                .await;
            return !message.frees_room() && !quotas.renews_timer(timer);
        }
        if message.retain {
            let replaced = Measure::retained("", topic.as_str());
            if self.cluster.shards().amount_here(&replaced).is_none() {
                self.count(vec![replaced.clone()]).await;
            }
            if !message.frees_room() && !quotas.replaces_retained(publication) {
                return true;
            }
            if is_deletion && quotas.amount(&replaced).count > 0 {
                return false;
            }
        }
        if self.stores_for(tenant, topic, message.qos).await {
            return true;
        }
        // A command that no queue takes may be reported as dropped.
        let is_reported = !message.retain && self.dispatcher.tracked.covers(message);
        match receipt_topic(tenant, topic) {
            Some(receipt) if is_reported => self.stores_for(tenant, &receipt, QoS::AtLeastOnce).await,
            _ => false,
        }
    }

    /// Whether a message to this topic grows a queue, or a stream of the tenant.
    async fn stores_for(&self, tenant: &Tenant, topic: &TopicName, qos: QoS) -> bool {
        let route = look_up(&self.dispatcher, [topic.clone()]).await.get(topic);
        let route = route.unwrap_or_default();
        let mut streams = route.streams_for(qos);
        route.queue_copies(qos) > 0
            || streams.any(|stream| {
                tenant.space.owns_stream(&stream.name, &stream.filters)
                    && !self.cluster.room().is_rotating(stream.id)
            })
    }
}

/// The topic of the receipt for a dropped message of a tenant.
fn receipt_topic(tenant: &Tenant, topic: &TopicName) -> Option<TopicName> {
    let local = tenant.space.to_local_topic_text(topic.as_str())?;
    let receipt = tenant
        .space
        .to_global_topic_text(&format!("{TOPIC_PREFIX}dropped/{local}"));
    TopicName::parse(receipt.into()).ok()
}
