//! Limits for clients, tenants and this node: rates, connections, sessions, retained messages and
//! memory. Further limits cover the work for connecting clients (`capacity`), connections that wake
//! at once (`crowd`), log lines (`log_limit`), unpublished delivery reports (`pending_receipts`)
//! and delayed messages (`timer_quota`).

pub(crate) mod capacity;
pub(crate) mod connection_slots;
pub(crate) mod crowd;
pub(crate) mod decision;
pub(crate) mod descriptors;
pub(crate) mod log_limit;
pub(crate) mod overload;
pub(crate) mod owner;
pub(crate) mod queue_memory;
pub(crate) mod quotas;
pub(crate) mod rate_limit_carryover;
pub(crate) mod rate_limiter;
pub(crate) mod refusal;
pub(crate) mod tenant_counts;
pub(crate) mod tenants;
