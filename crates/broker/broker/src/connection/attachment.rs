//! A connection's hold on its client id and session. Dropping it gives everything back, however the
//! task ends.
//!
//! The drop withdraws the subscriptions, and proposes a `Disconnect` to the session's shard (its
//! Raft group). That command decides about the will and the session's expiry.

use std::time::Duration;

use cluster::Ending;
use cluster::proto::{Disconnect, DisconnectReason, shard_command::Command};
use metrics::Gauge;
use mqtt_codec::ReasonCode;
use mqtt_session::ProtocolError;
use tokio::sync::oneshot;

use super::handle::SessionHandle;
use super::subscribing::Subscriptions;
use super::{Client, End};
use crate::limits::connection_slots::ConnectionSlot;

/// The end of a session without persistence may wait this long for other commands of its shard.
const END_TIMEOUT: Duration = Duration::from_millis(10);

pub(super) struct Attachment {
    pub(super) handle: SessionHandle,
    pub(super) subscriptions: Subscriptions,
    session_expiry_interval: u32,
    /// Whether the will is published: always, unless the client disconnects normally.
    /// [MQTT-3.1.2-10]
    publish_will: bool,
    pub(super) has_will: bool,
    /// Whether the will is on one of `mqtt.will_grace_topics`.
    pub(super) has_will_grace: bool,
    /// The cluster's time at which the connection of such a will was lost, or 0.
    pub(super) lost_at_ms: u64,
    /// The Session Expiry Interval from the client's DISCONNECT, which replaces that of CONNECT.
    new_expiry: Option<u32>,
    /// The reason for the end of the connection, which its session remembers.
    pub(super) ending: (DisconnectReason, Option<ReasonCode>),
    /// The connection's share of the connection limits of the node, address, user and tenant.
    _slots: Box<[ConnectionSlot]>,
    /// Sequence number of a persistent session's first delivery that was not sent; `None` if the
    /// task was cancelled.
    pub(super) sent_before: Option<u64>,
    /// A signal that is dropped when the end of the connection is committed, or cannot be.
    committed: Option<oneshot::Sender<()>>,
    open_gauge: Gauge,
    /// A guard whose drop wakes the tasks that wait for the end of this connection.
    _ended: Ending,
}

impl Attachment {
    pub(super) fn new(
        handle: SessionHandle,
        session_expiry_interval: u32,
        slots: Box<[ConnectionSlot]>,
        open_gauge: Gauge,
        ended: Ending,
    ) -> Self {
        open_gauge.increment(1.0);
        Self {
            handle,
            subscriptions: Subscriptions::default(),
            session_expiry_interval,
            publish_will: true,
            has_will: false,
            has_will_grace: false,
            lost_at_ms: 0,
            new_expiry: None,
            ending: (DisconnectReason::Unknown, None),
            _slots: slots,
            sent_before: None,
            committed: None,
            open_gauge,
            _ended: ended,
        }
    }

    /// The end that a DISCONNECT causes. [MQTT-3.14.2-2]
    pub(super) fn end_for(&self, packet: mqtt_codec::Disconnect) -> End {
        let sets_expiry = packet
            .session_expiry_interval
            .is_some_and(|interval| interval > 0);
        if sets_expiry && self.session_expiry_interval == 0 {
            return End::Protocol(ProtocolError::violation(
                "DISCONNECT sets a session expiry interval, but it was 0 in CONNECT",
            ));
        }
        End::Left(packet)
    }

    /// Records the client's DISCONNECT. [MQTT-3.14.4-3]
    pub(super) fn left(&mut self, packet: &mqtt_codec::Disconnect, client: &Client) {
        self.publish_will &= packet.reason_code != ReasonCode::Success;
        self.new_expiry = packet
            .session_expiry_interval
            .map(|interval| interval.min(client.limits().session_expiry_max_s()));
    }

    /// Suppresses the will: the client may not publish it any more.
    pub(super) fn suppress_will(&mut self) {
        self.publish_will = false;
    }

    /// The will's grace for this end of the connection.
    fn final_will_grace_s(&self) -> Option<u32> {
        if !self.has_will_grace {
            return None;
        }
        match self.ending {
            // The client or an operator has asked for the will.
            (DisconnectReason::ClientDisconnect, Some(ReasonCode::DisconnectWithWillMessage))
            | (DisconnectReason::Administrative | DisconnectReason::Banned, _) => Some(0),
            _ => Some(will_grace_s(&self.handle.node.config.mqtt)),
        }
    }

    /// Resolves when the end of this connection is committed. It is proposed when the attachment is
    /// dropped.
    pub(super) fn end_committed(&mut self) -> oneshot::Receiver<()> {
        let (committed, receiver) = oneshot::channel();
        self.committed = Some(committed);
        receiver
    }
}

/// `mqtt.will_grace`, rounded up to whole seconds.
pub(super) fn will_grace_s(mqtt: &config::Mqtt) -> u32 {
    mqtt.will_grace.get().as_millis().div_ceil(1000) as u32
}

impl Drop for Attachment {
    fn drop(&mut self) {
        let handle = &self.handle;
        let stays = handle.persistent && self.new_expiry.unwrap_or(self.session_expiry_interval) > 0;
        let hand_over = self.subscriptions.withdraw_all(handle, stays);
        if handle.persistent {
            handle.shards().detach(handle.client(), handle.epoch);
        }
        let has_presence = handle.node.presence_name.is_some();
        // The replicas remember these ends for the client's story, since this node may stop.
        let is_planned = matches!(
            self.ending.0,
            DisconnectReason::ServerShutdown | DisconnectReason::Moved
        );
        let will_grace_s = self.final_will_grace_s();
        let (reason, reason_code) = if stays || has_presence || is_planned || will_grace_s.is_some() {
            self.ending
        } else {
            Default::default()
        };
        let command = cluster::command(Command::Disconnect(Disconnect {
            client: handle.client().to_string(),
            epoch: handle.epoch.0,
            publish_will: self.publish_will,
            will_grace_s,
            lost_at_ms: self.lost_at_ms,
            session_expiry_s: self.new_expiry,
            sent_before: self.sent_before,
            hand_over,
            reason: reason.into(),
            reason_code: reason_code.map(|code| u32::from(code as u8)),
            is_discarded: has_presence && handle.mailbox.is_discarded(),
        }));
        if let Some(committed) = self.committed.take() {
            let done = Box::new(move |_| drop(committed));
            handle.shards().propose(handle.shard, command, done);
        } else {
            // The end of a session without persistence can wait: it shares its log entry with other
            // commands.
            let within = if handle.persistent {
                Duration::ZERO
            } else {
                END_TIMEOUT
            };
            handle.shards().propose_soon(handle.shard, command, within);
        }
        handle.node.registry.leave(handle.client(), handle.epoch);
        self.open_gauge.decrement(1.0);
    }
}
