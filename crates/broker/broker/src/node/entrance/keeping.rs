//! Applies the quotas for retained messages and timers, and the bound on receipts.
//!
//! Retained messages and timers count for their *owner*: the publisher's tenant or user. A deletion
//! is never refused.

use std::collections::BTreeMap;

use cluster::Item;
use cluster::proto::Measure;
use futures_util::future::join_all;
use mqtt_codec::QoS;

use super::timer_quota::NewTimer;
use super::{Node, RoomCheck};
use crate::limits::decision::NotStored;
use crate::limits::owner::Owner;
use crate::limits::refusal::Limited;
use crate::routing::mailbox::LiveMessage;

impl LiveMessage {
    pub(super) fn as_timer(&self) -> Option<NewTimer<'_>> {
        Some(NewTimer {
            publication: &self.publication,
            timer: self.timer.as_ref()?,
        })
    }

    /// Returns true if the message is retained, now or when its timer is due.
    fn gets_retained(&self) -> bool {
        self.retain || self.timer.as_ref().is_some_and(|timer| timer.retain)
    }
}

impl Node {
    /// Returns the usage figures that `count` has to fetch from other nodes before `may_store` can
    /// decide on these messages.
    pub(super) fn uncounted(&self, messages: &[&LiveMessage], owner: &Owner) -> Vec<Measure> {
        let limits = &self.cluster_limits();
        let lacks_room = self.refuses_state().is_some();
        let retained = messages.iter().filter(|message| message.gets_retained());
        let retained: smallvec::SmallVec<_, 1> = retained.map(|message| &message.publication).collect();
        let timers: Vec<_> = messages.iter().filter_map(|message| message.as_timer()).collect();
        let quotas = self.storage_quotas(limits);
        let may_retain = timers.iter().any(|new| new.timer.retain);
        let is_tight = lacks_room || may_retain && !quotas.has_spare_retained(&retained, owner);
        let mut uncounted = quotas.uncounted_retained(&retained, owner, lacks_room);
        uncounted.extend(quotas.uncounted_timers(&timers, owner, is_tight));
        uncounted
    }

    pub(super) async fn count(&self, uncounted: Vec<Measure>) {
        self.entrance.stored.count(&self.cluster, &uncounted).await;
    }

    /// Lets other nodes count all that the quotas of these messages depend on.
    pub(super) async fn count_for(&self, messages: &[(&LiveMessage, &Owner)]) {
        let mut by_owner = BTreeMap::new();
        for (message, owner) in messages {
            let (_, owned) = by_owner.entry(&owner.name).or_insert((*owner, Vec::new()));
            owned.push(*message);
        }
        let uncounted = by_owner
            .values()
            .map(|(owner, owned)| self.uncounted(owned, owner));
        join_all(Vec::from_iter(uncounted.map(|measures| self.count(measures)))).await;
    }

    /// Checks the quotas of a message that has room.
    #[inline]
    pub(super) fn may_store(
        &self,
        message: &LiveMessage,
        owner: Option<&Owner>,
        room: RoomCheck,
    ) -> Result<(), NotStored> {
        if message.qos == QoS::AtMostOnce && owner.is_none() || message.frees_room() {
            return Ok(());
        }
        if let RoomCheck::SmallWill | RoomCheck::LargeWill { .. } = room {
            // It takes no room as a retained message, a timer or a receipt yet.
            let kept = owner.map_or(Ok(()), |owner| self.may_keep(message, owner, None));
            return kept.map_err(NotStored::Refused);
        }
        let has_receipts = message.timer.is_none() && self.dispatcher.tracked.covers(message);
        let topic = message.publication.topic().as_str();
        if has_receipts && !self.entrance.receipts.has_room(&self.cluster, topic) {
            return Err(NotStored::Refused(Limited::Receipts));
        }
        owner.map_or(Ok(()), |owner| self.may_keep_now(message, owner))
    }

    /// Applies `may_keep` with the present room. A burst above the pace only delays the message.
    fn may_keep_now(&self, message: &LiveMessage, owner: &Owner) -> Result<(), NotStored> {
        let lacking = self.refuses_state();
        self.may_keep(message, owner, lacking).map_err(|limited| {
            if lacking == Some(limited) && self.lacks_for_state().is_none() {
                NotStored::Behind(limited)
            } else {
                NotStored::Refused(limited)
            }
        })
    }

    /// Checks a message against the quotas for timers and retained messages. While a resource is
    /// `lacking`, it may only replace another one.
    fn may_keep(
        &self,
        message: &LiveMessage,
        owner: &Owner,
        lacking: Option<Limited>,
    ) -> Result<(), Limited> {
        let limits = self.cluster_limits();
        let quotas = self.storage_quotas(&limits);
        if let Some(timer) = message.as_timer()
            && !message.frees_room()
        {
            // Refusing to replace a timer would make it fire.
            if let Some(limited) = lacking
                && quotas.replaced_timer(timer).is_none()
            {
                return Err(limited);
            }
            quotas.admit_timer(timer, owner)?;
        }
        let publication = &message.publication;
        if message.gets_retained() && publication.payload_len() > 0 {
            if let Some(limited) = lacking
                && message.retain
                && !quotas.replaces_retained(publication)
            {
                return Err(limited);
            }
            let room = quotas.admit_retained(publication, owner);
            let renews = |timer| quotas.renews_retaining(timer);
            if room.is_err() && !message.as_timer().is_some_and(renews) {
                return room;
            }
        }
        let item = if message.timer.is_some() {
            Item::Timer
        } else {
            Item::Retained
        };
        let mut size = item.cost(publication.size());
        // A replacement adds no memory.
        if lacking.is_some() {
            size.memory_bytes = item.cost(0).memory_bytes;
        }
        if message.is_charged {
            size.disk_bytes = item.cost(0).disk_bytes;
        }
        self.cluster.room().charge(size);
        Ok(())
    }
}
