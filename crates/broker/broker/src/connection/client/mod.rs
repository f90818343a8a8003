//! The client as publishing, delivering and subscribing see it: its identity and rights, its MQTT
//! session, its output, and the records that operators get of it.
//!
//! A *turn* is one poll of the connection's task, and the *line* is the network path to the client.
//! Topics and client ids in the *cluster's view* have the tenant's prefix, which clients never see.

mod disconnect;
mod refused;
mod refused_messages;
mod traced;

use std::cell::Cell;
use std::sync::Arc;

use bytestring::ByteString;
use cluster::fault;
use cluster::proto::{DisconnectReason, LastDisconnect};
use config::{ControlCharacters, Limits};
use mqtt_codec::{PacketCounts, ProtocolVersion, ReasonCode, WriteQueue};
use mqtt_session::{Delivery, DisallowedText, Session};
use tokio::time::Instant;

use crate::auth::client_access::{ClientAccess, Denied};
use crate::net::Origin;
use crate::node::Node;
use crate::observe::stories::Ended;
use crate::observe::traffic::{Flow, Sums};
use crate::routing::registry::ConnectionInfo;

use super::OUT_MAX;
use super::handle::SessionHandle;
use super::socket::PORTION_MIN;
use super::timer::LONGEST_SLEEP_MS;
pub(super) use refused_messages::Failure;
use refused_messages::Repeats;
use traced::Traced;

/// Bytes of messages that may wait for the socket while memory is short.
const OUT_SHORT_MAX: usize = 16 * 1024;

pub(super) struct Client {
    pub(super) node: Arc<Node>,
    pub(super) handle: SessionHandle,
    pub(super) access: ClientAccess,
    pub(super) origin: Origin,
    pub(super) facts: Arc<ConnectionInfo>,
    pub(super) session: Session,
    /// Packets that wait for the socket.
    pub(super) out: WriteQueue,
    /// The bytes that the line can soon carry; 0 while it is still busy with earlier ones.
    pub(super) line_room: u32,
    pub(super) tally: TurnCounts,
    /// Milliseconds since the node started, as of this turn. Rate limits and keep alive do not
    /// depend on the wall clock.
    pub(super) steady: u64,
    /// The cached wall clock in milliseconds; 0 until this turn reads it.
    now: Cell<u64>,
    /// Version of the list of traces when it was last checked.
    traces_version: u32,
    traced: Option<Box<Traced>>,
    /// Counts of recently refused or dropped messages, if there are any.
    repeats: Option<Box<Repeats>>,
}

/// Counts of one turn, which are then added to the metrics.
#[derive(Default)]
pub(super) struct TurnCounts {
    pub(super) received: Flow,
    pub(super) received_packets: PacketCounts,
    pub(super) sent: Flow,
}

impl Client {
    pub(super) fn new(
        handle: SessionHandle,
        access: ClientAccess,
        origin: Origin,
        facts: Arc<ConnectionInfo>,
        session: Session,
        out: WriteQueue,
    ) -> Self {
        let mut client = Self {
            node: Arc::clone(&handle.node),
            handle,
            access,
            origin,
            facts,
            session,
            out,
            line_room: PORTION_MIN,
            tally: TurnCounts::default(),
            steady: 0,
            now: Cell::new(0),
            traces_version: 0,
            traced: None,
            repeats: None,
        };
        client.follow_traces(0);
        client.reload_settings();
        client
    }

    /// Gives the session the settings that apply to open connections, too.
    pub(super) fn reload_settings(&mut self) {
        let treatment = match self.node.live().mqtt.control_characters {
            ControlCharacters::Encode => DisallowedText::Encode,
            ControlCharacters::Allow => DisallowedText::Send,
            ControlCharacters::Refuse => DisallowedText::Withhold,
        };
        self.session.treat_disallowed_text(treatment);
    }

    pub(super) fn limits(&self) -> Limits {
        self.node.limits_of(&self.access.login.principal)
    }

    /// The client id, in the cluster's view.
    pub(super) fn id(&self) -> &ByteString {
        self.handle.client()
    }

    pub(super) fn is_v5(&self) -> bool {
        self.session.version() == ProtocolVersion::V5
    }

    /// Whether passing faults are answered with error codes, instead of ending the connection.
    pub(super) fn wants_fault_codes(&self) -> bool {
        self.node.live().mqtt.has_fault_codes_for(self.id())
    }

    /// Reads the steady clock for a new turn, and returns its time.
    pub(super) fn begin_turn(&mut self) -> Instant {
        let began = Instant::now();
        self.steady = self.node.steady_ms_at(began);
        self.now.set(0);
        began
    }

    /// Milliseconds since the Unix epoch. A turn reads the clock once, and only if it asks.
    pub(super) fn now(&self) -> u64 {
        if self.now.get() == 0 {
            self.now.set(self.node.clock.now_ms());
        }
        self.now.get()
    }

    /// The time to compare an expiry with. Most messages have none, and need no clock.
    #[inline]
    pub(super) fn now_for(&self, expires_at: Option<u64>) -> u64 {
        expires_at.map_or(0, |_| self.now())
    }

    pub(super) fn has_expired(&self) -> bool {
        self.access.is_over(self.now_for(self.access.login.expires_at_ms))
    }

    /// The time on the steady clock at which credentials expire, or refusals are to be reported.
    pub(super) fn deadline(&self) -> Option<u64> {
        let expiry = self.access.login.expires_at_ms;
        let expiry = expiry.map(|at| self.steady + at.saturating_sub(self.now()).min(LONGEST_SLEEP_MS));
        let report = self.repeats.as_ref().map(|repeats| repeats.report_at);
        expiry.into_iter().chain(report).min()
    }

    /// Whether output has to be withheld: a node that may be cut off must not acknowledge anything.
    pub(super) fn is_fenced(&self) -> bool {
        !self.out.is_empty() && !self.node.cluster.may_acknowledge()
    }

    /// The length up to which deliveries are added to the output. Further ones wait in their
    /// queues.
    pub(super) fn out_max(&self) -> usize {
        let memory_max = if self.node.quotas.memory.is_short() {
            OUT_SHORT_MAX
        } else {
            OUT_MAX
        };
        fault!(self.node.cluster.faults(), ignores_lines => return memory_max);
        memory_max.min(self.line_room as usize)
    }

    /// Whether the next write tests the line's speed: it either fills the line or raises its room.
    pub(super) fn probes_line(&self) -> bool {
        let room = self.line_room as usize;
        (1..OUT_MAX).contains(&room) && self.out.len() >= room
    }

    /// Whether the client has to take its replies before more of its packets are read.
    pub(super) fn has_many_replies(&self) -> bool {
        self.out.replies_len() >= OUT_MAX
    }

    /// Adds the traffic since the last call to the node's counts.
    pub(super) fn count_traffic(&mut self) {
        let sent_packets = self.out.take_packets();
        let has_bytes = self.tally.received.bytes > 0 || self.tally.sent.bytes > 0;
        if !has_bytes && self.tally.received_packets.is_empty() && sent_packets.is_empty() {
            return;
        }
        let tally = std::mem::take(&mut self.tally);
        self.facts.activity.add(&tally.received, &tally.sent, self.steady);
        let sent = u64::from(tally.sent.messages.iter().sum::<u32>());
        if sent > 0 {
            let top = &self.node.metrics.top;
            top.sent(self.id(), sent, tally.sent.payload_bytes, self.steady);
        }
        if let Some(tenant) = &self.access.tenant {
            let count = tenant.count(&self.node.audit.tenants);
            count.add(tally.received.payloads(), tally.sent.payloads());
        }
        self.node.metrics.traffic.count(|Sums { received, sent }| {
            received.add_packets(&tally.received_packets);
            received.add_flow(&tally.received, self.origin.transport);
            sent.add_packets(&sent_packets);
            sent.add_flow(&tally.sent, self.origin.transport);
        });
    }

    /// Adds this connection to the client's story.
    pub(super) fn note_end(&self, reason: DisconnectReason, reason_code: Option<ReasonCode>) {
        let facts = &self.facts;
        let ended = Ended {
            node: self.node.cluster.node_id(),
            epoch: self.handle.epoch,
            user: Ended::user(self.access.user().unwrap_or_default()),
            ending: LastDisconnect {
                at_ms: self.now(),
                reason: reason.into(),
                reason_code: reason_code.map(|code| u32::from(code as u8)),
            },
            origin: Some((facts.since_ms, facts.peer, Arc::clone(&facts.listener))),
        };
        self.node.note_end(self.id(), ended);
    }

    /// Removes the tenant's prefix from a message. Returns `None` if it is not for this tenant.
    #[inline]
    pub(super) fn seen(&self, delivery: Delivery) -> Option<Delivery> {
        let Some(tenant) = &self.access.tenant else {
            return Some(delivery);
        };
        let publication = tenant.leave(delivery.publication);
        if publication.is_none() {
            self.node.metrics.denied(Denied::Deliver);
        }
        publication.map(|publication| Delivery {
            publication,
            ..delivery
        })
    }

    /// Adds the tenant's prefix again to messages that were taken out of the session.
    pub(super) fn in_cluster_view(&self, messages: Vec<Delivery>) -> Vec<Delivery> {
        let Some(tenant) = &self.access.tenant else {
            return messages;
        };
        let mut last_topic = None;
        let enter = |delivery: Delivery| {
            let entered = tenant.enter(delivery.publication, self.node.topic_bounds(), &mut last_topic);
            Some(Delivery {
                publication: entered.ok()?,
                ..delivery
            })
        };
        messages.into_iter().filter_map(enter).collect()
    }

    /// Checks a stored message against the current rules, and records a denial. The time is 0 if it
    /// is not known.
    pub(super) fn may_receive(&self, delivery: &Delivery, stored_at_ms: u64) -> bool {
        let topic = delivery.publication.topic();
        let is_too_old = stored_at_ms > 0 && self.access.is_before_value(topic, stored_at_ms);
        if !is_too_old && self.access.may_receive(topic) {
            return true;
        }
        if is_too_old || self.handle.mailbox.receive_filter.is_set() {
            // Expected with a wide subscription or a new value: count it, but do not log each one.
            self.node.metrics.denied(Denied::Deliver);
        } else {
            self.node
                .audit
                .denied(&self.access, Denied::Deliver, topic.as_str());
        }
        false
    }
}
