//! Limits on timers (delayed messages), for the cluster and for each user or tenant.
//!
//! A timer with a key replaces the one with the same topic and key. That has to work at the limit,
//! too: a device that keeps postponing its alarm would otherwise set it off. Finding the replaced
//! timer may take a call to another node, so it is done only near a limit.

use cluster::proto::{Amount, Measure, Timer, measure::Kind};
use config::Limits;
use mqtt_codec::Publication;

use super::retained_quota::amount_of;
use super::usage::{FRESH, Quota, StorageQuotas};
use crate::limits::owner::Owner;
use crate::limits::refusal::Limited;

/// Up to this size, the timer of a retained message may replace a smaller one at a full quota.
const SMALL_BYTES: u64 = 1024;

/// A delayed message.
#[derive(Clone, Copy)]
pub(super) struct NewTimer<'a> {
    pub(super) publication: &'a Publication,
    pub(super) timer: &'a Timer,
}

impl StorageQuotas<'_> {
    /// Returns the quantities that other nodes have to count before `admit_timer` can decide. The
    /// caller sets `is_near_limit` if another limit is near, so that replaced timers matter.
    pub(super) fn uncounted_timers(
        &self,
        messages: &[NewTimer<'_>],
        owner: &Owner,
        mut is_near_limit: bool,
    ) -> Vec<Measure> {
        let more = messages
            .iter()
            .fold(Amount::default(), |sum, one| sum + amount_of(one.publication));
        let mut unknown = Vec::new();
        if more.count == 0 {
            return unknown;
        }

        for quota in quotas(self.limits, owner) {
            if self.usage.has_spare(self.cluster, &quota, more) {
                continue;
            }
            is_near_limit = true;
            if !self.usage.refresh(self.cluster, &quota.measure, FRESH) {
                unknown.push(quota.measure);
            }
        }
        if is_near_limit {
            let replaced = messages
                .iter()
                .flat_map(|&one| [Kind::Timers, Kind::Retained].map(|kind| replaced_by(one, kind)))
                .flatten();
            unknown.extend(replaced.filter(|timer| self.cluster.shards().amount_here(timer).is_none()));
        }
        unknown
    }

    /// Checks whether a timer may be set. At a limit it can still replace another one, since a
    /// refusal would make that one fire.
    pub(super) fn admit_timer(&self, message: NewTimer<'_>, owner: &Owner) -> Result<(), Limited> {
        let mut growth = amount_of(message.publication);
        let mut quotas = quotas(self.limits, owner);
        let mut is_near_limit = false;
        for quota in quotas
            .iter()
            .filter(|quota| !self.usage.has_spare(self.cluster, quota, growth))
        {
            self.usage.refresh(self.cluster, &quota.measure, FRESH);
            is_near_limit = true;
        }
        if is_near_limit && let Some(replaced) = self.replaced_timer(message) {
            growth = Amount {
                count: 0,
                bytes: growth.bytes.saturating_sub(replaced.bytes),
            };
            for quota in &mut quotas {
                quota.max.count = 0;
                // A renewed timer may be slightly larger than the one that it replaces.
                quota.max.bytes += quota.max.bytes / 10;
            }
        }
        let charges: Vec<_> = quotas.iter().map(|quota| (quota, growth)).collect();
        self.usage
            .admit(&charges)
            .map_err(|position| [Limited::Timers, owner.timers_limit][position])
    }

    /// The amount of the timer that a message replaces, if there is one.
    pub(super) fn replaced_timer(&self, message: NewTimer<'_>) -> Option<Amount> {
        self.find_timer(message, Kind::Timers)
    }

    /// Whether a message replaces a timer that has taken room among the retained messages, and is
    /// about as large.
    pub(super) fn renews_retaining(&self, message: NewTimer<'_>) -> bool {
        self.find_timer(message, Kind::Retained).is_some() && self.renews_timer(message)
    }

    /// Whether a message replaces a timer that is about as large.
    pub(super) fn renews_timer(&self, message: NewTimer<'_>) -> bool {
        let bytes = amount_of(message.publication).bytes;
        self.replaced_timer(message)
            .is_some_and(|replaced| bytes <= replaced.bytes.max(SMALL_BYTES))
    }

    fn find_timer(&self, message: NewTimer<'_>, kind: Kind) -> Option<Amount> {
        let timer = replaced_by(message, kind)?;
        let amount = self.amount(&timer);
        (amount.count > 0).then_some(amount)
    }
}

/// The quota of the cluster, and then that of the owner if it has one.
fn quotas(limits: &Limits, owner: &Owner) -> Vec<Quota> {
    let of_all = Quota {
        measure: Measure::timers(""),
        max: Amount {
            count: limits.timers_max.into(),
            bytes: limits.timer_bytes_max.get(),
        },
    };
    let own = Quota {
        measure: Measure::timers(&owner.name),
        max: owner.timers_max,
    };
    if own.is_set() {
        vec![of_all, own]
    } else {
        vec![of_all]
    }
}

/// Returns the query for the timer with the same topic and key, if the message has a key. With
/// `Kind::Retained`, it finds only a timer whose message will be retained.
fn replaced_by(message: NewTimer<'_>, kind: Kind) -> Option<Measure> {
    let timer = message.timer;
    if timer.key.is_empty() {
        return None;
    }
    Some(Measure {
        topic: message.publication.topic().as_str().to_owned(),
        timer: timer.id.clone(),
        kind: kind.into(),
        ..Measure::default()
    })
}
