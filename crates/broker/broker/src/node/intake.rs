//! The steps that every new message takes, whether from a client, a will, the API or a bridge.
//!
//! - `take_timer` turns a message to `$delayed/60/a` into one to `a` with a timer of 60 s. A timer
//!   with a key replaces the earlier one with the same topic and key.
//! - `complete` adds the broker's properties and the expiry.
//! - `check_text` finds control characters.
//!
//! Then the module `entrance` decides whether it may be stored.

use std::sync::atomic::Ordering::Relaxed;

use cluster::TenantKey;
use cluster::proto::Timer;
use config::ControlCharacters;
use mqtt_codec::Publication;
use mqtt_session::MISSED_PROPERTY;

use super::Node;
use crate::limits::owner::Owner;
use crate::routing::mailbox::LiveMessage;
use crate::routing::message::{ZERO_EXPIRY_MS, expires_at};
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
        // A service that passes messages on would otherwise announce its own gaps to others.
        if message.publication.has_user_property(MISSED_PROPERTY) {
            replace(&mut message.publication, &[(MISSED_PROPERTY, None)]);
        }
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
            // Also without tenants, since they may be turned on before it is due.
            timer.tenant_key = TenantKey::of_topic(message.publication.topic().as_str()).0;
            if let Sender::Client(principal) = sender {
                timer.user = principal.user.clone().unwrap_or_default();
            }
        } else if let Some(expiry_s) = expiry_s {
            let transit_ms = if expiry_s == 0 { ZERO_EXPIRY_MS } else { 0 };
            message.expires_at = expires_at(&message.publication, self.clock.now_ms() + transit_ms);
        }
    }

    /// Reports a completed message that has control characters, and refuses it if that is
    /// configured. A deletion passes, so that such a retained message can be removed.
    #[inline]
    pub(crate) fn check_text(&self, publisher: &str, message: &LiveMessage) -> Result<(), &'static str> {
        let is_found = self
            .metrics
            .control_characters
            .detect(publisher, &message.publication);
        if is_found
            && self.live().mqtt.control_characters == ControlCharacters::Refuse
            && !message.frees_room()
        {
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
            message.has_default_expiry = true;
        }
    }

    /// An id that no other message of the cluster has. The API reads the time from its first part.
    fn unique_id(&self) -> String {
        let number = self.next_message.fetch_add(1, Relaxed);
        format!(
            "{:x}-{:x}-{number:x}",
            self.clock.now_ms(),
            self.cluster.node_id().0
        )
    }
}
