//! Applies a tenant's quota for stored bytes to its messages. At the quota, only those are refused
//! with which the tenant would store more.

use std::sync::Arc;

use cluster::proto::Measure;

use super::Node;
use crate::limits::refusal::Limited;
use crate::limits::retained_quota::Owner;
use crate::limits::tenants::Tenant;
use crate::limits::usage::StorageQuotas;
use crate::routing::lookup::look_up;
use crate::routing::mailbox::LiveMessage;

/// Up to this size, the deletion of a retained message may also go to queues at the quota.
const DELETION_BYTES_MAX: usize = 1024;

impl Node {
    /// Checks messages that a tenant publishes together, and counts the refusals.
    pub(crate) async fn check_stored_quota(
        &self,
        tenant: &Tenant,
        messages: &[&LiveMessage],
    ) -> Vec<Result<(), Limited>> {
        let live = Arc::clone(&self.live());
        let quotas = self.storage_quotas(&live.limits);
        let sizes: Vec<usize> = messages
            .iter()
            .map(|message| message.publication.size())
            .collect();
        let mut results = vec![Ok(()); messages.len()];
        if !tenant.has_stored_quota() || quotas.admit_stored_at_once(tenant, sizes.iter().sum()) {
            return results;
        }
        let admitted = quotas.admit_stored(tenant, &sizes).await;
        for ((message, is_admitted), result) in messages.iter().zip(admitted).zip(&mut results) {
            if !is_admitted && self.adds_to_store(&quotas, tenant, message).await {
                self.metrics.limited(Limited::StoredPerTenant);
                *result = Err(Limited::StoredPerTenant);
            }
        }
        results
    }

    /// Whether the tenant stores more with a message. It does not if the message replaces another,
    /// or goes only to streams that are the operator's or drop their oldest message for it.
    async fn adds_to_store(
        &self,
        quotas: &StorageQuotas<'_>,
        tenant: &Tenant,
        message: &LiveMessage,
    ) -> bool {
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
            if message.frees_room()
                && publication.size() <= DELETION_BYTES_MAX
                && quotas.amount(&replaced).count > 0
            {
                return false;
            }
        }
        let route = look_up(&self.dispatcher, [topic.clone()]).await.get(topic);
        let route = route.unwrap_or_default();
        let mut streams = route.streams_for(message.qos);
        route.queue_copies(message.qos) > 0
            || streams.any(|stream| {
                tenant.space.owns_stream(&stream.name, &stream.filters)
                    && !self.cluster.room().is_rotating(stream.id)
            })
    }
}
