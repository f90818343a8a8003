//! This node's view of the tenants.

use std::sync::Arc;

use cluster::proto::TenantUsage;

use super::Operator;
use crate::node::Node;

impl Operator {
    /// The settings and quotas in force on this node.
    pub fn tenant_settings(&self) -> Arc<config::Tenants> {
        self.node.tenants().config()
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
