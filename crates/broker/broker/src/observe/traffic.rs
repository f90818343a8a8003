//! Counts the packets, messages and bytes between a node and its clients.
//!
//! Connections add to the counts all the time, so shared counters would bounce between the cores.
//! Each thread therefore has its own copy, called a stripe. Readers add up all stripes.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use config::Protocol;
use metrics::{Counter, counter};
use mqtt_codec::{PacketCounts, PacketType};
use parking_lot::Mutex;

use super::metrics::counters;

/// Number of separate counts. Further threads share them.
const STRIPES: usize = 32;
/// Number of values that the type of a packet can have.
const PACKET_TYPES: usize = 16;

/// Packet types that clients send.
const RECEIVED_TYPES: [PacketType; 11] = [
    PacketType::Connect,
    PacketType::Publish,
    PacketType::PubAck,
    PacketType::PubRec,
    PacketType::PubRel,
    PacketType::PubComp,
    PacketType::Subscribe,
    PacketType::Unsubscribe,
    PacketType::PingReq,
    PacketType::Disconnect,
    PacketType::Auth,
];
/// Packet types that the broker sends.
const SENT_TYPES: [PacketType; 11] = [
    PacketType::ConnAck,
    PacketType::Publish,
    PacketType::PubAck,
    PacketType::PubRec,
    PacketType::PubRel,
    PacketType::PubComp,
    PacketType::SubAck,
    PacketType::UnsubAck,
    PacketType::PingResp,
    PacketType::Disconnect,
    PacketType::Auth,
];

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Relaxed) % STRIPES;
}

/// The traffic of one connection in one direction, since it was last added.
#[derive(Default)]
pub(crate) struct Flow {
    pub(crate) bytes: u64,
    pub(crate) payload_bytes: u64,
    /// Messages by QoS.
    pub(crate) messages: [u32; 3],
}

impl Flow {
    /// The messages, and the size of their payloads.
    pub(crate) fn payloads(&self) -> cluster::proto::Amount {
        cluster::proto::Amount {
            count: self.messages.iter().copied().map(u64::from).sum(),
            bytes: self.payload_bytes,
        }
    }
}

/// The traffic of all connections in one direction.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    packets: [u64; PACKET_TYPES],
    messages: [u64; 3],
    bytes: [u64; Protocol::ALL.len()],
    pub(crate) payload_bytes: u64,
}

/// The traffic since the start of the node.
#[derive(Clone, Copy, Default)]
pub(crate) struct Sums {
    pub(crate) received: Counts,
    pub(crate) sent: Counts,
}

/// Aligned so that no two stripes share a cache line.
#[derive(Default)]
#[repr(align(128))]
struct Stripe(Mutex<Sums>);

pub(crate) struct Traffic {
    stripes: Box<[Stripe]>,
    received: Exported,
    sent: Exported,
}

/// The metrics of one direction.
struct Exported {
    packets: Vec<(PacketType, Counter)>,
    messages: [Counter; 3],
    bytes: [Counter; Protocol::ALL.len()],
}

impl Traffic {
    pub(super) fn new() -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| Stripe::default()).collect(),
            received: Exported::new(
                "flotilla_packets_received_total",
                &RECEIVED_TYPES,
                "flotilla_messages_received_total",
                "flotilla_bytes_received_total",
            ),
            sent: Exported::new(
                "flotilla_packets_sent_total",
                &SENT_TYPES,
                "flotilla_messages_sent_total",
                "flotilla_bytes_sent_total",
            ),
        }
    }

    /// Changes the counts of this thread.
    pub(crate) fn count(&self, add: impl FnOnce(&mut Sums)) {
        add(&mut self.stripes[STRIPE.with(|stripe| *stripe)].0.lock());
    }

    pub(crate) fn sums(&self) -> Sums {
        let mut sums = Sums::default();
        for stripe in &self.stripes {
            let stripe = stripe.0.lock();
            sums.received.add_all(&stripe.received);
            sums.sent.add_all(&stripe.sent);
        }
        sums
    }

    /// Brings the metrics up to date. Call it before they are read.
    pub(crate) fn export(&self) {
        let sums = self.sums();
        self.received.set(&sums.received);
        self.sent.set(&sums.sent);
    }
}

impl Counts {
    pub(crate) fn add_packets(&mut self, packets: &PacketCounts) {
        packets.for_each(|number, count| self.packets[number] += count);
    }

    pub(crate) fn add_flow(&mut self, flow: &Flow, transport: Protocol) {
        add(&mut self.messages, &flow.messages.map(u64::from));
        self.bytes[transport as usize] += flow.bytes;
        self.payload_bytes += flow.payload_bytes;
    }

    fn add_all(&mut self, other: &Self) {
        add(&mut self.packets, &other.packets);
        add(&mut self.messages, &other.messages);
        add(&mut self.bytes, &other.bytes);
        self.payload_bytes += other.payload_bytes;
    }

    pub(crate) fn packets(&self) -> u64 {
        self.packets.iter().sum()
    }

    pub(crate) fn messages(&self) -> u64 {
        self.messages.iter().sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.iter().sum()
    }
}

fn add(sums: &mut [u64], more: &[u64]) {
    sums.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
}

impl Exported {
    fn new(packets: &'static str, types: &[PacketType], messages: &'static str, bytes: &'static str) -> Self {
        let of_type = |of: &PacketType| (*of, counter!(packets, "type" => of.name().to_ascii_lowercase()));
        Self {
            packets: types.iter().map(of_type).collect(),
            messages: counters(messages, "qos", ["0", "1", "2"]),
            bytes: counters(bytes, "transport", Protocol::ALL.map(Protocol::as_str)),
        }
    }

    fn set(&self, counts: &Counts) {
        for (packet_type, counter) in &self.packets {
            counter.absolute(counts.packets[*packet_type as usize]);
        }
        let messages = self.messages.iter().zip(counts.messages);
        for (counter, count) in messages.chain(self.bytes.iter().zip(counts.bytes)) {
            counter.absolute(count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sums_include_more_threads_than_stripes() {
        let (traffic, threads) = (Traffic::new(), STRIPES as u64 + 3);
        let flow = Flow {
            bytes: 20,
            payload_bytes: 5,
            messages: [1, 2, 0],
        };
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| traffic.count(|sums| sums.sent.add_flow(&flow, Protocol::Tls)));
            }
        });
        let Sums { received, sent } = traffic.sums();
        assert_eq!(
            [
                sent.bytes(),
                sent.payload_bytes,
                sent.messages(),
                received.bytes()
            ],
            [20, 5, 3, 0].map(|each| each * threads)
        );
    }
}
