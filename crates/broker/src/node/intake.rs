//! The steps that every new message takes, whether from a client, a will, the API or a bridge.
//!
//! - `take_timer` turns a message to `$delayed/60/a` into one to `a` with a timer of 60 s. A timer
//!   with a key replaces the earlier one with the same topic and key.
//! - `complete` adds the broker's properties and the expiry.
//! - `check_text` finds control characters.
//! - `may_store` checks the quotas, and the room for retained messages and timers. These count
//!   against the quotas of their owner: the publisher's tenant or user. A deletion is never
//!   refused.

use std::sync::atomic::Ordering::Relaxed;

use cluster::proto::{Measure, Timer};
use config::{ControlCharacters, Limits};
use mqtt_codec::{Publication, QoS};

use super::{Node, size_of_state};
use crate::limits::decision::NotStored;
use crate::limits::refusal::Limited;
use crate::limits::retained_quota::Owner;
use crate::limits::timer_quota::NewTimer;
use crate::limits::usage::StorageQuotas;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::expires_at;
use crate::routing::receipts::ID_PROPERTY;
use crate::routing::sender_properties::{Sender, replace};
use crate::routing::timer;

/// The reason for refusing a message with control characters.
pub(crate) const CONTROL_CHARACTERS: &str = "the topic or a property has a control character";

impl LiveMessage {
    /// The bytes that each stored copy adds to the pace.
    pub(crate) fn uncharged_bytes(&self) -> usize {
        if self.is_charged {
            0
        } else {
            self.publication.size()
        }
    }

    /// Returns true if the message counts against the quotas of an owner.
    pub(crate) fn has_owner(&self) -> bool {
        self.retain || self.timer.is_some()
    }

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

    /// Returns true if the message deletes a retained one, or cancels a timer. [MQTT-3.3.1-6]
    pub(crate) fn frees_room(&self) -> bool {
        self.publication.payload_len() == 0
            && self
                .timer
                .as_ref()
                .map_or(self.retain, |timer| !timer.key.is_empty())
    }
}

impl Node {
    /// Takes `$delayed/SECONDS/` from a message's topic, before rules and tenants see it.
    ///
    /// # Errors
    /// The reason why no timer can be set.
    #[inline]
    pub(crate) fn take_timer(
        &self,
        publisher: &str,
        publication: &mut Publication,
    ) -> Result<Option<Box<Timer>>, &'static str> {
        if !publication.topic().as_str().starts_with(timer::PREFIX) {
            return Ok(None);
        }
        if !self.config.mqtt.delayed_messages {
            self.audit.doubt(
                publisher,
                "`$delayed/` is an ordinary topic: for timers, set `mqtt.delayed_messages = true`",
            );
            return Ok(None);
        }
        timer::take(publication, &self.cluster, &self.wall_offset).map(Some)
    }

    /// Completes an allowed message whose topic already has its tenant's prefix: adds the broker's
    /// properties, and starts its expiry, or leaves that to its timer.
    #[inline]
    pub(crate) fn complete(&self, message: &mut LiveMessage, sender: Sender<'_>, owner: Option<&Owner>) {
        self.sender_properties.stamp(&mut message.publication, sender);
        if self.dispatcher.tracked.covers(message) {
            replace(
                &mut message.publication,
                &[(ID_PROPERTY, Some(&self.unique_id()))],
            );
        }
        if !self.config.mqtt.message_expiry_default.get().is_zero() {
            self.apply_default_expiry(message);
        }
        let expiry_s = message.publication.message_expiry_interval();
        if let Some(timer) = &mut message.timer {
            timer.id = if timer.key.is_empty() {
                let number = self.next_message.fetch_add(1, Relaxed);
                timer::unique_id(self.clock.now_ms(), number, self.cluster.node_id().0)
            } else {
                timer::id_of(message.publication.topic().as_str(), &timer.key)
            };
            timer.retain = std::mem::take(&mut message.retain);
            timer.expiry_s = expiry_s;
            timer.owner = owner.map(|owner| owner.name.clone()).unwrap_or_default();
            if self.cluster.shards().takes_turns() {
                timer.tenant_key = self.cluster.tenant_key(message.publication.topic().as_str()).0;
            }
            if let Sender::Client(principal) = sender {
                timer.user = principal.user.clone().unwrap_or_default();
            }
        } else if expiry_s.is_some() {
            message.expires_at = expires_at(&message.publication, self.clock.now_ms());
        }
    }

    pub(crate) fn refuses_control_characters(&self) -> bool {
        self.live().mqtt.control_characters == ControlCharacters::Refuse
    }

    /// Reports a completed message that has control characters, and refuses it if that is
    /// configured. A deletion passes, so that such a retained message can be removed.
    #[inline]
    pub(crate) fn check_text(&self, publisher: &str, message: &LiveMessage) -> Result<(), &'static str> {
        let is_found = self
            .metrics
            .control_characters
            .detect(publisher, &message.publication);
        if is_found && self.refuses_control_characters() && !message.frees_room() {
            return Err(CONTROL_CHARACTERS);
        }
        Ok(())
    }

    /// Sets the default expiry, except on a retained message: its topic would lose its state.
    fn apply_default_expiry(&self, message: &mut LiveMessage) {
        if !message.retain && message.publication.message_expiry_interval().is_none() {
            let seconds = self.config.mqtt.message_expiry_default.as_secs_u32().max(1);
            message.publication = message
                .publication
                .clone()
                .with_message_expiry_interval(Some(seconds));
        }
    }

    /// An id that no other message of the cluster has.
    fn unique_id(&self) -> String {
        let number = self.next_message.fetch_add(1, Relaxed);
        format!(
            "{:x}-{:x}-{number:x}",
            self.clock.now_ms(),
            self.cluster.node_id().0
        )
    }

    pub(crate) fn storage_quotas<'a>(&'a self, limits: &'a Limits) -> StorageQuotas<'a> {
        StorageQuotas {
            usage: &self.quotas.stored,
            cluster: &self.cluster,
            limits,
        }
    }

    /// Returns the usage figures that `count` has to fetch from other nodes before `may_store` can
    /// decide on these messages.
    pub(crate) fn uncounted(&self, messages: &[&LiveMessage], owner: &Owner) -> Vec<Measure> {
        let limits = &self.live().limits;
        let lacks_room = self.refuses_state().is_some();
        let retained = messages.iter().filter(|message| message.gets_retained());
        let retained: smallvec::SmallVec<[_; 1]> = retained.map(|message| &message.publication).collect();
        let timers: Vec<_> = messages.iter().filter_map(|message| message.as_timer()).collect();
        let quotas = self.storage_quotas(limits);
        let may_retain = timers.iter().any(|new| new.timer.retain);
        let is_tight = lacks_room || may_retain && !quotas.has_spare_retained(&retained, owner);
        let mut uncounted = quotas.uncounted_retained(&retained, owner, lacks_room);
        uncounted.extend(quotas.uncounted_timers(&timers, owner, is_tight));
        uncounted
    }

    pub(crate) async fn count(&self, uncounted: Vec<Measure>) {
        self.quotas.stored.count(&self.cluster, &uncounted).await;
    }

    /// Checks whether there is room for a published message, and counts a refusal.
    #[inline]
    pub(crate) fn may_store(&self, message: &LiveMessage, owner: Option<&Owner>) -> Result<(), NotStored> {
        if message.qos == QoS::AtMostOnce && owner.is_none() || message.frees_room() {
            return Ok(());
        }
        let has_receipts = message.timer.is_none() && self.dispatcher.tracked.covers(message);
        let topic = message.publication.topic().as_str();
        let room = if has_receipts && !self.quotas.receipts.has_room(&self.cluster, topic) {
            Err(NotStored::Refused(Limited::Receipts))
        } else {
            owner.map_or(Ok(()), |owner| self.may_keep_now(message, owner))
        };
        room.inspect_err(|cause| self.metrics.limited(cause.limit()))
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

    fn replaces_timer(&self, message: &LiveMessage) -> bool {
        let replaced = |timer| self.storage_quotas(&self.live().limits).replaced_timer(timer);
        message.as_timer().and_then(replaced).is_some()
    }

    /// Checks a message against the quotas for timers and retained messages. While a resource is
    /// `lacking`, it may only replace another one.
    pub(crate) fn may_keep(
        &self,
        message: &LiveMessage,
        owner: &Owner,
        lacking: Option<Limited>,
    ) -> Result<(), Limited> {
        let live = self.live();
        let quotas = self.storage_quotas(&live.limits);
        if let Some(timer) = message.as_timer()
            && !message.frees_room()
        {
            // Refusing to replace a timer would make it fire.
            if let Some(limited) = lacking
                && !self.replaces_timer(message)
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
        if message.has_owner() {
            let mut size = size_of_state(publication.size());
            // A replacement adds no memory, and neither does a timer's content.
            if lacking.is_some() || message.timer.is_some() {
                size.memory_bytes = size_of_state(0).memory_bytes;
            }
            if message.is_charged {
                size.disk_bytes = size_of_state(0).disk_bytes;
            }
            self.cluster.room().charge(size);
        }
        Ok(())
    }
}
