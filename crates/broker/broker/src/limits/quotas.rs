//! Limits shared by all connections of a node, with their current usage.

use std::sync::Arc;

use config::Config;
use parking_lot::Mutex;

use crate::limits::connection_slots::ConnectionSlots;
use crate::limits::queue_memory::QueueMemory;
use crate::limits::rate_limit_carryover::RateLimitCarryover;
use crate::limits::rate_limiter::{BURST_US, RateLimiter};
use crate::limits::tenants::Tenants;

pub(crate) struct Quotas {
    /// Memory for messages that wait for connections, and the account that it is a part of.
    pub(crate) memory: Arc<QueueMemory>,
    pub(crate) connections: Arc<ConnectionSlots>,
    pub(crate) tenants: Tenants,
    /// Rate limit usage of disconnected clients, which still counts when they reconnect.
    pub(crate) rate_limits: RateLimitCarryover,
    /// Rate limit for new connections, over all listeners.
    pub(crate) accepts: Mutex<RateLimiter>,
}

impl Quotas {
    pub(crate) fn new(config: &Config, memory: Arc<QueueMemory>) -> Self {
        Self {
            memory,
            connections: Arc::default(),
            tenants: Tenants::new(&config.tenants, config.has_rules()),
            rate_limits: RateLimitCarryover::default(),
            accepts: Mutex::new(RateLimiter::new(
                config.limits.connects_per_second_max.into(),
                BURST_US,
            )),
        }
    }
}
