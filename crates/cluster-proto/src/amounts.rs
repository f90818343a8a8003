//! The quantities that quotas limit, and arithmetic with their amounts.

use std::ops::Add;

use crate::measure::Kind;
use crate::{Amount, Measure, Totals};

impl Measure {
    /// The sessions of a tenant. Empty: all sessions.
    pub fn sessions(tenant: &str) -> Self {
        Self {
            kind: Kind::Sessions.into(),
            owner: tenant.to_owned(),
            topic: String::new(),
        }
    }

    /// The retained messages of an owner with a topic. An empty owner or topic matches all.
    pub fn retained(owner: &str, topic: &str) -> Self {
        Self {
            kind: Kind::Retained.into(),
            owner: owner.to_owned(),
            topic: topic.to_owned(),
        }
    }

    /// Whether it covers all sessions or all retained messages, as `Totals` do.
    pub fn is_total(&self) -> bool {
        self.owner.is_empty() && self.topic.is_empty()
    }

    /// The total amount of this measure's kind.
    pub fn of_totals(&self, totals: &Totals) -> Amount {
        let (count, bytes) = match self.kind() {
            Kind::Sessions => (totals.sessions, 0),
            Kind::Retained => (totals.retained_messages, totals.retained_bytes),
        };
        Amount { count, bytes }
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
