//! The account that a retained message or a timer is counted for.

use cluster::proto::Amount;

use crate::limits::refusal::Limited;

/// User or tenant that a retained message or a timer is counted for, with its limits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Owner {
    /// Name stored with the message.
    pub(crate) name: String,
    /// The limit on the owner's retained messages, or 0 for none.
    pub(crate) messages_max: u64,
    /// The limit on the bytes of these messages, or 0 for none.
    pub(crate) bytes_max: u64,
    /// Limit to report when the owner exceeds its share.
    pub(crate) limit: Limited,
    /// The limit on the owner's timers.
    pub(crate) timers_max: Amount,
    /// Limit to report when the owner exceeds `timers_max`.
    pub(crate) timers_limit: Limited,
}

impl Owner {
    /// The owner of operators' messages, which count only towards the cluster's limits.
    pub(crate) const NOBODY: Self = Self {
        name: String::new(),
        messages_max: 0,
        bytes_max: 0,
        limit: Limited::Retained,
        timers_max: Amount { count: 0, bytes: 0 },
        timers_limit: Limited::Timers,
    };
}
