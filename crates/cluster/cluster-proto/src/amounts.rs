//! The quantities that quotas limit, and arithmetic with their amounts.

use std::ops::Add;

use crate::measure::Kind;
use crate::{Amount, Measure, Totals};

impl Measure {
    fn of_owner(kind: Kind, owner: &str) -> Self {
        Self {
            kind: kind.into(),
            owner: owner.to_owned(),
            ..Self::default()
        }
    }

    /// The sessions of a tenant. Empty: all sessions.
    pub fn sessions(tenant: &str) -> Self {
        Self::of_owner(Kind::Sessions, tenant)
    }

    /// The retained messages of an owner with a topic. An empty owner or topic matches all.
    pub fn retained(owner: &str, topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            ..Self::of_owner(Kind::Retained, owner)
        }
    }

    /// The timers of an owner. Empty: all timers.
    pub fn timers(owner: &str) -> Self {
        Self::of_owner(Kind::Timers, owner)
    }

    /// All messages that a tenant stores.
    pub fn stored(tenant: &str) -> Self {
        Self::of_owner(Kind::Stored, tenant)
    }

    /// The sessions that would queue a message of this topic and size.
    pub fn receivers(topic: &str, message_bytes: u64) -> Self {
        Self {
            kind: Kind::Receivers.into(),
            topic: topic.to_owned(),
            message_bytes,
            ..Self::default()
        }
    }

    /// Whether it covers everything of its kind, as `Totals` do.
    pub fn is_total(&self) -> bool {
        self.owner.is_empty() && self.topic.is_empty()
    }

    /// The total amount of this measure's kind.
    pub fn of_totals(&self, totals: &Totals) -> Amount {
        let (count, bytes) = match self.kind() {
            Kind::Sessions | Kind::UserSessions | Kind::Receivers => (totals.sessions, 0),
            // A timer cannot be refused when it is due, so it takes its room beforehand.
            Kind::Retained => (
                totals.retained_messages + totals.retaining_timers,
                totals.retained_bytes + totals.retaining_timer_bytes,
            ),
            Kind::Timers => (totals.timers, totals.timer_bytes),
            // It is counted only for tenants.
            Kind::Stored => (0, 0),
        };
        Amount { count, bytes }
    }
}

impl Amount {
    /// A number of items, and their size together.
    pub fn new(count: u64, bytes: u64) -> Self {
        Self { count, bytes }
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            count: self.count.saturating_add(other.count),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}
