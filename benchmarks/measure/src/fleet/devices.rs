//! The devices, as a table of state machines. Frames and the time go in, and frames come out.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use mqtt_codec::{Packet, Publish, ReasonCode};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::checks::{Incident, Incidents, REPORTS_MAX};
use super::packets::{self, BROADCAST_TOPIC, DUP, RETAIN};
use super::wire::{self, Frame, FrameKind, StreamId};

/// Devices in progress at a time, in the first arrival and in a round of reports.
const WINDOW: usize = 2000;
const PATIENCE_MS: u32 = 10_000;
/// Times after a dropped SYN at which TCP repeats it.
const SYN_REPEATS_MS: [u32; 3] = [1000, 3000, 7000];
const BACKOFF_MIN_MS: u32 = 1000;
const BACKOFF_DOUBLINGS_MAX: u8 = 6;
/// Pause before a refused PUBLISH or SUBSCRIBE is repeated.
const RETRY_MS: u32 = 5000;
const KEEP_ALIVE_MS: u32 = packets::KEEP_ALIVE_S as u32 * 1000;
const REPORT_INTERVAL_MS: u64 = 600_000;
const REPORT_BYTES: usize = 80;
/// A prime above any number of devices. Its multiples visit all of them in a scattered order.
const STRIDE: u64 = 2_654_435_761;
const TIMER_GRAIN_MS: u32 = 10;
const SUBSCRIBE_ID: u16 = 1;
const STATUS_ID: u16 = 2;
const REPORT_ID: u16 = 3;

#[derive(Clone, Copy, Default, PartialEq)]
enum Phase {
    #[default]
    Away,
    Connecting,
    Connected,
    /// The subscriptions and "online" are acknowledged.
    Online,
}

/// The state of a packet that needs an acknowledgement.
#[derive(Clone, Copy, Default, PartialEq)]
enum Exchange {
    #[default]
    Due,
    Sent,
    /// It was sent on an earlier connection.
    Interrupted,
    Done,
}

impl Exchange {
    /// Marks it as sent, and returns the flags for a PUBLISH. `None`: there is nothing to send.
    fn begin(&mut self) -> Option<u8> {
        let flags = match self {
            Self::Due => 0,
            Self::Interrupted => DUP,
            Self::Sent | Self::Done => return None,
        };
        *self = Self::Sent;
        Some(flags)
    }
}

#[derive(Clone, Default)]
struct Device {
    phase: Phase,
    node: u8,
    attempt: u16,
    backoff_doublings: u8,
    timer_ms: u32,
    last_sent_ms: u32,
    has_session: bool,
    awaits_pingresp: bool,
    subscribe: Exchange,
    status: Exchange,
    /// The oldest unacknowledged report. Later ones wait for it.
    report: Exchange,
    reports_made: u8,
    reports_acknowledged: u8,
    /// The value of `reports_made` after its turn in the round of reports.
    round_report: u8,
    /// One bit for each broadcast that has arrived.
    broadcasts: u8,
}

/// A node, as the load balancer sees it.
#[derive(Clone, Default)]
pub(super) struct Backend {
    pub(super) is_ready: bool,
    pub(super) is_linked: bool,
    /// The run has stopped or killed it, so it may close connections.
    pub(super) is_stopped: bool,
    /// Streams, with or without a CONNACK.
    pub(super) open: usize,
    pub(super) connected: usize,
    /// Unsent frames. A device adds only a few until it gets an answer.
    pub(super) output: Vec<u8>,
}

pub(super) struct Devices {
    table: Vec<Device>,
    pub(super) backends: Vec<Backend>,
    pub(super) incidents: Incidents,
    pub(super) online: usize,
    /// Devices that have each broadcast.
    reached: [usize; 8],
    now_ms: u32,
    /// Devices by the time of their timer. An entry is stale if the device has another time.
    timers: BTreeMap<u32, Vec<u32>>,
    incomplete_packets: HashMap<u32, Bytes>,
    random: SmallRng,
    is_switched_on: bool,
    arrived: usize,
    periodic_reports: u64,
    round_unsent: usize,
    round_unanswered: usize,
}

/// The fleet as a whole.
impl Devices {
    pub(super) fn new(devices: usize, nodes: usize) -> Self {
        Self {
            table: vec![Device::default(); devices],
            backends: vec![Backend::default(); nodes],
            incidents: Incidents::default(),
            online: 0,
            reached: [0; 8],
            now_ms: 0,
            timers: BTreeMap::new(),
            incomplete_packets: HashMap::new(),
            random: SmallRng::seed_from_u64(1),
            is_switched_on: false,
            arrived: 0,
            periodic_reports: 0,
            round_unsent: 0,
            round_unanswered: 0,
        }
    }

    pub(super) fn switch_on(&mut self) {
        self.is_switched_on = true;
    }

    /// Makes every device report once.
    pub(super) fn begin_round(&mut self) {
        self.round_unsent = self.table.len();
    }

    pub(super) fn left_in_round(&self) -> usize {
        self.round_unsent + self.round_unanswered
    }

    pub(super) fn without_broadcast(&self, broadcast: u8) -> usize {
        self.table.len() - self.reached[usize::from(broadcast)]
    }

    pub(super) fn acknowledged_reports(&self) -> Vec<u8> {
        self.table
            .iter()
            .map(|device| device.reports_acknowledged)
            .collect()
    }

    /// Advances the time, and starts all that is due.
    pub(super) fn tick(&mut self, now_ms: u32) {
        self.now_ms = now_ms;
        while let Some(entry) = self.timers.first_entry()
            && *entry.key() <= now_ms
        {
            let (at_ms, numbers) = entry.remove_entry();
            for number in numbers {
                if self.table[number as usize].timer_ms == at_ms {
                    self.on_timer(number);
                }
            }
        }
        while self.is_switched_on && self.arrived < self.table.len().min(self.online + WINDOW) {
            self.connect(self.arrived as u32);
            self.arrived += 1;
        }
        while self.round_unsent > 0 && self.round_unanswered < WINDOW {
            self.round_unsent -= 1;
            self.round_unanswered += 1;
            self.report(self.round_unsent as u32);
            let device = &mut self.table[self.round_unsent];
            device.round_report = device.reports_made;
        }
        let size = self.table.len() as u64;
        while self.periodic_reports < u64::from(now_ms) * size / REPORT_INTERVAL_MS {
            let number = self.periodic_reports * STRIDE % size;
            self.periodic_reports += 1;
            if number < self.arrived as u64 {
                self.report(number as u32);
            }
        }
    }

    /// Ends all streams to a node.
    pub(super) fn on_link_lost(&mut self, node: usize) {
        for number in 0..self.table.len() {
            let device = &self.table[number];
            if device.phase != Phase::Away && usize::from(device.node) == node {
                self.on_closed(number as u32, None);
            }
        }
        self.backends[node].is_linked = false;
        self.backends[node].output = Vec::new();
    }
}

/// Events of one device.
impl Devices {
    pub(super) fn on_frame(&mut self, frame: &Frame<'_>) {
        let number = frame.id.device;
        let device = &self.table[number as usize];
        if device.phase == Phase::Away || device.attempt != frame.id.attempt {
            return;
        }
        match frame.kind {
            FrameKind::Open | FrameKind::Data => self.on_bytes(number, frame.data),
            FrameKind::Close => self.on_closed(number, None),
            FrameKind::Dropped => {
                self.incidents.count(Incident::BacklogFull);
                let repeats = SYN_REPEATS_MS.map(|after_ms| device.last_sent_ms + after_ms);
                if let Some(at_ms) = repeats.into_iter().find(|at_ms| *at_ms > self.now_ms) {
                    self.set_timer(number, at_ms);
                }
            }
        }
    }

    fn on_bytes(&mut self, number: u32, bytes: &[u8]) {
        let earlier = self.incomplete_packets.remove(&number).unwrap_or_default();
        let mut input = Bytes::from([&earlier, bytes].concat());
        while !input.is_empty() && self.table[number as usize].phase != Phase::Away {
            match packets::decoder().decode(&mut input) {
                Ok(Some(packet)) => self.on_packet(number, packet),
                Ok(None) => {
                    self.incomplete_packets.insert(number, input);
                    return;
                }
                Err(_) => self.close(number, Incident::WrongPacket),
            }
        }
    }

    fn on_packet(&mut self, number: u32, packet: Packet) {
        let device = &mut self.table[number as usize];
        if matches!(packet, Packet::ConnAck(_)) != (device.phase == Phase::Connecting) {
            return self.close(number, Incident::WrongPacket);
        }
        match packet {
            Packet::ConnAck(ack) if ack.reason_code.is_error() => {
                self.on_closed(number, Some(ack.reason_code))
            }
            Packet::ConnAck(ack) => self.on_connected(number, ack.session_present),
            Packet::SubAck(ack) => {
                let worst = ack.reason_codes.into_iter().max_by_key(|code| code.code());
                self.on_answer(number, ack.packet_id.get(), worst.unwrap_or_default());
            }
            Packet::PubAck(ack) => self.on_answer(number, ack.packet_id.get(), ack.reason_code),
            Packet::Publish(publish) => self.on_broadcast(number, &publish),
            Packet::PingResp => device.awaits_pingresp = false,
            Packet::Disconnect(disconnect) => self.on_closed(number, Some(disconnect.reason_code)),
            _ => self.close(number, Incident::WrongPacket),
        }
    }

    fn on_connected(&mut self, number: u32, is_session_present: bool) {
        let device = &mut self.table[number as usize];
        if device.has_session && !is_session_present {
            self.incidents.count(Incident::SessionLost);
            device.subscribe = Exchange::Due;
        }
        if device.status == Exchange::Done {
            device.status = Exchange::Due;
        }
        device.has_session = true;
        device.phase = Phase::Connected;
        self.backends[usize::from(device.node)].connected += 1;
        self.send_due(number);
        self.set_timer(number, self.now_ms + KEEP_ALIVE_MS);
    }

    fn on_answer(&mut self, number: u32, packet_id: u16, code: ReasonCode) {
        let device = &mut self.table[number as usize];
        let exchange = match packet_id {
            SUBSCRIBE_ID => &mut device.subscribe,
            STATUS_ID => &mut device.status,
            REPORT_ID => &mut device.report,
            _ => return self.close(number, Incident::WrongPacket),
        };
        if *exchange != Exchange::Sent {
            return self.close(number, Incident::WrongPacket);
        }
        if code.is_error() {
            *exchange = Exchange::Due;
            self.incidents.count(Incident::RequestRefused(code));
            return self.set_timer(number, self.now_ms + RETRY_MS);
        }
        *exchange = Exchange::Done;
        if packet_id == REPORT_ID {
            device.report = Exchange::Due;
            device.reports_acknowledged += 1;
            if device.reports_acknowledged == device.round_report {
                self.round_unanswered -= 1;
            }
            self.send_due(number);
        } else if device.subscribe == Exchange::Done && device.status == Exchange::Done {
            device.phase = Phase::Online;
            device.backoff_doublings = 0;
            self.online += 1;
        }
    }

    fn on_broadcast(&mut self, number: u32, publish: &Publish) {
        let (Some(packet_id), &[broadcast @ 0..8, ..]) =
            (publish.packet_id, publish.publication.payload_slice())
        else {
            return self.close(number, Incident::WrongPacket);
        };
        let device = &mut self.table[number as usize];
        if device.broadcasts & (1 << broadcast) == 0 {
            device.broadcasts |= 1 << broadcast;
            self.reached[usize::from(broadcast)] += 1;
        }
        self.send(number, &packets::puback(packet_id.get()));
    }

    fn on_closed(&mut self, number: u32, code: Option<ReasonCode>) {
        let device = &self.table[number as usize];
        let incident = if device.phase == Phase::Connecting {
            Incident::ConnectRefused(code)
        } else if self.backends[usize::from(device.node)].is_stopped {
            Incident::ClosedByStoppedNode(code)
        } else {
            Incident::ClosedByHealthyNode(device.node, code)
        };
        self.close(number, incident);
    }

    fn on_timer(&mut self, number: u32) {
        let device = &mut self.table[number as usize];
        let silent_ms = self.now_ms - device.last_sent_ms;
        match device.phase {
            Phase::Away => self.connect(number),
            Phase::Connecting if silent_ms < PATIENCE_MS => self.open(number),
            Phase::Connecting => self.close(number, Incident::GaveUp),
            Phase::Connected | Phase::Online => {
                if silent_ms >= KEEP_ALIVE_MS {
                    if std::mem::replace(&mut device.awaits_pingresp, true) {
                        return self.close(number, Incident::PingUnanswered);
                    }
                    self.send(number, &packets::PINGREQ);
                }
                self.send_due(number);
                self.set_timer(number, self.table[number as usize].last_sent_ms + KEEP_ALIVE_MS);
            }
        }
    }
}

/// Actions of one device.
impl Devices {
    /// Connects to the ready node with the fewest streams, like HAProxy's `leastconn`.
    fn connect(&mut self, number: u32) {
        let backends = self.backends.iter_mut().zip(0_u8..);
        let usable = backends.filter(|(backend, _)| backend.is_ready && backend.is_linked);
        let Some((backend, node)) = usable.min_by_key(|(backend, _)| backend.open) else {
            return self.back_off(number, Incident::NoReadyNode);
        };
        backend.open += 1;
        let device = &mut self.table[number as usize];
        device.phase = Phase::Connecting;
        device.node = node;
        device.attempt = device.attempt.wrapping_add(1);
        device.last_sent_ms = self.now_ms;
        self.open(number);
    }

    fn open(&mut self, number: u32) {
        self.put(number, FrameKind::Open, &packets::connect_device(number));
        self.set_timer(number, self.table[number as usize].last_sent_ms + PATIENCE_MS);
    }

    fn report(&mut self, number: u32) {
        let device = &mut self.table[number as usize];
        device.reports_made = REPORTS_MAX.min(device.reports_made + 1);
        if matches!(device.phase, Phase::Connected | Phase::Online) {
            self.send_due(number);
        }
    }

    fn send_due(&mut self, number: u32) {
        let device = &mut self.table[number as usize];
        let mut bytes = Vec::new();
        if device.subscribe.begin().is_some() {
            let own = format!("commands/device-{number}/#");
            bytes.append(&mut packets::subscribe(SUBSCRIBE_ID, &[&own, BROADCAST_TOPIC]));
        }
        if let Some(flags) = device.status.begin() {
            let topic = format!("status/device-{number}");
            bytes.append(&mut packets::publish(
                STATUS_ID,
                flags | RETAIN,
                &topic,
                b"online",
            ));
        }
        if device.reports_acknowledged < device.reports_made
            && let Some(flags) = device.report.begin()
        {
            let topic = format!("reports/device-{number}");
            // Random, because the log is compressed.
            let mut payload = [device.reports_acknowledged; REPORT_BYTES];
            self.random.fill(&mut payload[1..]);
            bytes.append(&mut packets::publish(REPORT_ID, flags, &topic, &payload));
        }
        if !bytes.is_empty() {
            self.send(number, &bytes);
        }
    }

    fn close(&mut self, number: u32, incident: Incident) {
        let device = &mut self.table[number as usize];
        let backend = &mut self.backends[usize::from(device.node)];
        backend.open -= 1;
        backend.connected -= usize::from(device.phase != Phase::Connecting);
        self.online -= usize::from(device.phase == Phase::Online);
        device.phase = Phase::Away;
        device.awaits_pingresp = false;
        for exchange in [&mut device.subscribe, &mut device.status, &mut device.report] {
            if *exchange == Exchange::Sent {
                *exchange = Exchange::Interrupted;
            }
        }
        self.incomplete_packets.remove(&number);
        self.put(number, FrameKind::Close, &[]);
        self.back_off(number, incident);
    }

    fn back_off(&mut self, number: u32, incident: Incident) {
        self.incidents.count(incident);
        let device = &mut self.table[number as usize];
        let wait_ms = self
            .random
            .random_range(1..=BACKOFF_MIN_MS << device.backoff_doublings);
        device.backoff_doublings = BACKOFF_DOUBLINGS_MAX.min(device.backoff_doublings + 1);
        self.set_timer(number, self.now_ms + wait_ms);
    }

    fn send(&mut self, number: u32, bytes: &[u8]) {
        self.table[number as usize].last_sent_ms = self.now_ms;
        self.put(number, FrameKind::Data, bytes);
    }

    fn put(&mut self, number: u32, kind: FrameKind, bytes: &[u8]) {
        let device = &self.table[number as usize];
        let id = StreamId {
            device: number,
            attempt: device.attempt,
        };
        wire::put(
            &mut self.backends[usize::from(device.node)].output,
            kind,
            id,
            bytes,
        );
    }

    fn set_timer(&mut self, number: u32, at_ms: u32) {
        let at_ms = at_ms.next_multiple_of(TIMER_GRAIN_MS);
        self.table[number as usize].timer_ms = at_ms;
        self.timers.entry(at_ms).or_default().push(number);
    }
}
