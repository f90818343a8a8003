//! The sender's side of the QoS flows. Keeps each message until the broker has answered, and counts
//! the results.

use std::collections::VecDeque;

use mqtt_codec::{Acknowledgement, Packet, PacketId, Publish, QoS, ReasonCode, encoded_len};

use crate::console::Console;
use crate::failure::Failure;
use crate::job::Start;
use crate::link::{Link, unexpected};
use crate::net::pubrel;
use crate::refusal;

/// The lowest packet id of a message. SUBSCRIBE, UNSUBSCRIBE and a marker use the ones below.
const PACKET_ID_MIN: u16 = 4;

struct Flight {
    /// Position among all messages, counted from 1.
    number: u64,
    /// The packet. Its `dup` is set once it has been sent.
    publish: Publish,
    /// Whether PUBREC has arrived.
    is_released: bool,
    /// Whether an earlier connection may have completed the flow.
    may_be_complete: bool,
}

#[derive(Default)]
pub(crate) struct Outbox {
    window: u16,
    /// Messages to send on this connection. Callers bound it with `unsent`.
    queued: VecDeque<Flight>,
    in_flight: VecDeque<Flight>,
    last_id: u16,
    /// QoS 0 messages sent since the last ping.
    unconfirmed: u64,
    /// A ping, and the number of QoS 0 messages that its answer confirms.
    confirming: Option<(u64, u64)>,
    total: u64,
    accepted: u64,
    first_failure: Option<Failure>,
}

impl Outbox {
    pub(crate) fn new(window: u16) -> Self {
        Self {
            window: window.min(u16::MAX - PACKET_ID_MIN),
            ..Self::default()
        }
    }

    pub(crate) fn push(&mut self, publish: Publish) {
        self.total += 1;
        self.queued.push_back(Flight {
            number: self.total,
            publish,
            is_released: false,
            may_be_complete: false,
        });
    }

    pub(crate) fn unsent(&self) -> usize {
        self.queued.len()
    }

    pub(crate) fn awaits_answer(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(crate) fn is_done(&self) -> bool {
        self.queued.is_empty()
            && self.in_flight.is_empty()
            && self.confirming.is_none()
            && self.unconfirmed == 0
    }

    /// Queues unfinished messages again, unless their QoS forbids a possible duplicate.
    pub(crate) fn connected(&mut self, link: &Link, start: Start) {
        if start == Start::First && link.accepted.session_present {
            // A killed process may have left QoS 2 ids, which would mark new messages as repeated.
            self.last_id = rand::random();
        }
        while let Some(flight) = self.in_flight.pop_back() {
            self.queued.push_front(Flight {
                may_be_complete: flight.is_released,
                ..flight
            });
        }
        let unconfirmed =
            std::mem::take(&mut self.unconfirmed) + self.confirming.take().map_or(0, |(_, count)| count);
        if unconfirmed > 0 {
            let text =
                format!("QoS 0 messages that may be lost: {unconfirmed}. Use -q 1 to have them resent");
            self.fail(Failure::Fatal(text), link.console);
        }
        if start != Start::SessionLost {
            return;
        }
        for flight in std::mem::take(&mut self.queued) {
            if flight.publish.qos == QoS::ExactlyOnce && flight.publish.dup {
                let text = format!(
                    "message {} may be lost: QoS 2 cannot resend it without its session. \
                     Keep one with -x or -c",
                    flight.number
                );
                self.fail(Failure::Fatal(text), link.console);
            } else {
                self.queued.push_back(flight);
            }
        }
    }

    /// Sends queued messages as far as the window allows.
    pub(crate) fn send(&mut self, link: &mut Link) -> Result<(), Failure> {
        let allowed = link.accepted.receive_maximum;
        while link.has_room()
            && self.in_flight.len() < self.window.min(allowed).into()
            && let Some(mut flight) = self.queued.pop_front()
        {
            if flight.publish.qos != QoS::AtMostOnce && flight.publish.packet_id.is_none() {
                flight.publish.packet_id = self.free_id();
            }
            let packet = match flight.publish.packet_id {
                Some(id) if flight.is_released => pubrel(id),
                _ => Packet::Publish(flight.publish.clone()),
            };
            let size_max = link.accepted.packet_size_max;
            if !encoded_len(&packet, link.version).is_ok_and(|size| size <= size_max as usize) {
                let detail = format!("the limit is {size_max} bytes");
                self.refused(&flight, ReasonCode::PacketTooLarge, Some(&detail), link.console);
                continue;
            }
            link.send(&packet)?;
            flight.publish.dup = true;
            match flight.publish.qos {
                QoS::AtMostOnce => self.unconfirmed += 1,
                _ => self.in_flight.push_back(flight),
            }
        }
        self.confirm(link)
    }

    /// Follows QoS 0 messages with a ping, whose answer shows that the broker has read them.
    fn confirm(&mut self, link: &mut Link) -> Result<(), Failure> {
        self.count_confirmed(link);
        if self.confirming.is_none() && self.unconfirmed > 0 {
            self.confirming = Some((link.ping()?, std::mem::take(&mut self.unconfirmed)));
        }
        Ok(())
    }

    /// Counts QoS 0 messages as accepted once their ping is answered.
    pub(crate) fn count_confirmed(&mut self, link: &Link) {
        if let Some((_, count)) = self.confirming.take_if(|(ping, _)| link.pings.is_answered(*ping)) {
            self.accepted += count;
        }
    }

    fn free_id(&mut self) -> Option<PacketId> {
        loop {
            self.last_id = self.last_id.wrapping_add(1).max(PACKET_ID_MIN);
            let id = PacketId::new(self.last_id);
            if self.in_flight.iter().all(|flight| flight.publish.packet_id != id) {
                return id;
            }
        }
    }

    /// Handles PUBACK, PUBREC and PUBCOMP. Any other packet is an error.
    pub(crate) fn receive(&mut self, link: &mut Link, packet: &Packet) -> Result<(), Failure> {
        let (Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack)) = packet else {
            return Err(unexpected(packet));
        };
        let id = ack.packet_id;
        // Some brokers repeat the answers of an earlier connection.
        let Some(index) = self
            .in_flight
            .iter()
            .position(|flight| flight.publish.packet_id == Some(id))
        else {
            return Ok(());
        };
        let flight = &mut self.in_flight[index];
        match (packet, flight.publish.qos, flight.is_released) {
            (Packet::PubRec(_), QoS::ExactlyOnce, true) => {}
            (Packet::PubRec(_), QoS::ExactlyOnce, false) if !ack.reason_code.is_error() => {
                flight.is_released = true;
                link.send(&pubrel(id))?;
            }
            (Packet::PubAck(_), QoS::AtLeastOnce, _)
            | (Packet::PubRec(_), QoS::ExactlyOnce, _)
            | (Packet::PubComp(_), _, true) => self.complete(index, ack, link.console),
            _ => return Err(unexpected(packet)),
        }
        Ok(())
    }

    fn complete(&mut self, index: usize, ack: &Acknowledgement, console: Console) {
        match self.in_flight.remove(index) {
            Some(flight) if ack.reason_code.is_error() && !flight.may_be_complete => {
                self.refused(&flight, ack.reason_code, ack.reason_string.as_deref(), console);
            }
            _ => self.accepted += 1,
        }
    }

    fn refused(&mut self, flight: &Flight, code: ReasonCode, detail: Option<&str>, console: Console) {
        let request = format!(
            "message {} to \"{}\"",
            flight.number,
            flight.publish.publication.topic()
        );
        self.fail(refusal::of_request(&request, code, detail), console);
    }

    fn fail(&mut self, failure: Failure, console: Console) {
        console.warn(&failure);
        self.first_failure.get_or_insert(failure);
    }

    /// Turns `result` into a failure unless the broker has accepted every message.
    pub(crate) fn finish(self, result: Result<(), Failure>, console: Console) -> Result<(), Failure> {
        if self.accepted == self.total {
            return result;
        }
        let summary = format!(
            "messages acknowledged as accepted: {} of {}",
            self.accepted, self.total
        );
        match (result, self.first_failure) {
            (Ok(()) | Err(Failure::TimedOut), Some(Failure::Denied(_))) => Err(Failure::Denied(summary)),
            (Ok(()) | Err(Failure::TimedOut), _) => Err(Failure::Fatal(summary)),
            (failure, _) => {
                console.warn(summary);
                failure
            }
        }
    }
}
