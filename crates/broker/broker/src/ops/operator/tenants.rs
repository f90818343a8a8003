//! This node's view of the tenants.

use std::sync::Arc;
use std::time::Duration;

use cluster::proto::{Amount, BoundToken, TenantUsage};
use mqtt_topic::TopicSpace;

use super::{NewMessage, Operator};
use crate::cause::Cause;
use crate::limits::refusal::Limited;
use crate::limits::tenants::Tenant;
use crate::node::Node;

/// The longest wait of a request for its tenant's rate limits. It holds a connection meanwhile.
const PACE_WAIT_MAX: Duration = Duration::from_secs(1);

impl Operator {
    /// The settings and quotas in force on this node.
    pub fn tenant_settings(&self) -> Arc<config::Tenants> {
        self.node.tenants().config()
    }

    /// Tells how to find this node's API tokens of a tenant, so that a deletion at any node revokes
    /// them.
    pub fn report_bound_tokens(&self, list: impl Fn(&str) -> Vec<BoundToken> + Send + 'static) {
        *self.node.audit.bound_tokens.lock() = Box::new(list);
    }

    /// Whether several messages together exceed a second of the tenant's publish rate. Its devices
    /// would have to wait until all of them are paid off.
    pub fn exceed_tenant_rate(&self, space: &TopicSpace, messages: &[NewMessage]) -> bool {
        let quotas = self.tenant_settings().of(space.name());
        let bytes = messages.iter().map(NewMessage::size).sum::<usize>();
        let exceeds = |amount: usize, max: u64| max > 0 && amount as u64 > max;
        messages.len() > 1
            && (exceeds(messages.len(), quotas.publish_messages_per_second_max.into())
                || exceeds(bytes, quotas.publish_bytes_per_second_max.get()))
    }

    /// Counts the messages of a tenant's own token like those of its clients, and waits until its
    /// rate limits let them go on.
    ///
    /// # Errors
    /// The time that they would have to wait, if that is too long. Nothing is counted then.
    pub async fn pace_tenant(&self, space: &TopicSpace, messages: &[NewMessage]) -> Result<(), Duration> {
        let tenant = self.tenant(space.clone());
        let now_ms = self.node.steady_ms();
        let wait = Duration::from_millis(tenant.allowed_at_ms().saturating_sub(now_ms));
        if wait > PACE_WAIT_MAX {
            self.node.metrics.limited(Limited::Tenant);
            tenant.count(&self.node.audit.tenants).refused();
            return Err(wait);
        }
        let mut published = Amount::default();
        for message in messages {
            tenant.charge(message.size(), now_ms);
            published.count += 1;
            published.bytes += message.payload.len() as u64;
        }
        tenant
            .count(&self.node.audit.tenants)
            .add(published, Amount::default());
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Ok(())
    }

    /// Checks that a step of a requeue may store more. `staff_of` is the tenant of the caller's
    /// token.
    ///
    /// # Errors
    /// The limit that is reached, with its remedy.
    pub async fn admit_requeue(&self, staff_of: Option<&TopicSpace>) -> Result<(), String> {
        let tenant = staff_of.map(|space| self.tenant(space.clone()));
        let admitted = self.node.admit_requeue(tenant.as_deref()).await;
        admitted.map_err(|limited| Cause::limited(limited).to_string())
    }

    pub(super) fn tenant(&self, space: TopicSpace) -> Arc<Tenant> {
        self.node.tenants().named(space, self.node.steady_ms())
    }

    /// The connections and traffic of all tenants on this node. Visits each connection, so it
    /// blocks.
    pub fn own_tenant_traffic(&self) -> Vec<TenantUsage> {
        tenant_traffic(&self.node, "", usize::MAX)
    }
}

pub(crate) fn tenant_traffic(node: &Node, first: &str, limit: usize) -> Vec<TenantUsage> {
    let mut tenants = node.audit.tenants.list(first, limit);
    if !tenants.is_empty() {
        node.registry.count_connections(&mut tenants);
    }
    tenants
}
