//! Data about a running node for operators: metrics, packet traces and recent refusals.

pub(crate) mod activity;
pub(crate) mod audit;
pub(crate) mod control_characters;
pub(crate) mod drops;
pub(crate) mod expired_sessions;
pub(crate) mod logins;
pub(crate) mod metrics;
pub(crate) mod refusal_page;
pub(crate) mod refusals;
pub(crate) mod stories;
pub(crate) mod top;
pub(crate) mod trace;
pub(crate) mod traffic;
