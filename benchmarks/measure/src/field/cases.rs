//! The combinations of line, library and connection.

use std::fmt;

use super::device::Library;
use super::line::Shape;

/// A kind of line, and the queue that waits for a device on it.
#[derive(Clone, Copy)]
pub(super) struct Network {
    name: &'static str,
    pub(super) shape: Shape,
    pub(super) messages: usize,
    pub(super) message_bytes: usize,
    /// One run for each of these times between two breaks.
    pub(super) break_intervals_s: &'static [u64],
}

/// The cost of a break depends on its moment in a slow line's cycle of acknowledgements, which takes
/// up to 15 s. With one interval, all connections would break at the same moment.
const SPREAD_INTERVALS_S: &[u64] = &[54, 57, 60, 63, 66];

#[rustfmt::skip]
const NETWORKS: [Network; 4] = [
    Network { name: "NB-IoT", messages: 1000, message_bytes: 1000, break_intervals_s: SPREAD_INTERVALS_S,
              shape: Shape { kbit: 20, round_trip_ms: 1500, buffer_bytes: 16_000 } },
    Network { name: "2G", messages: 1000, message_bytes: 4000, break_intervals_s: SPREAD_INTERVALS_S,
              shape: Shape { kbit: 80, round_trip_ms: 600, buffer_bytes: 32_000 } },
    Network { name: "satellite", messages: 10_000, message_bytes: 200, break_intervals_s: &[60],
              shape: Shape { kbit: 256, round_trip_ms: 700, buffer_bytes: 64_000 } },
    Network { name: "LTE", messages: 10_000, message_bytes: 1000, break_intervals_s: &[60],
              shape: Shape { kbit: 2000, round_trip_ms: 100, buffer_bytes: 128_000 } },
];

#[derive(Clone, Copy)]
pub(super) struct Case {
    pub(super) network: Network,
    pub(super) library: Library,
    /// `mqtt` or `mqtts`.
    pub(super) scheme: &'static str,
    pub(super) qos: u8,
    pub(super) has_breaks: bool,
}

pub(super) fn all() -> Vec<Case> {
    let mut cases = Vec::new();
    for network in NETWORKS {
        for (library, scheme, qos, has_breaks) in [
            (Library::Paho, "mqtt", 1, false),
            (Library::Paho, "mqtts", 1, true),
            (Library::Paho, "mqtt", 2, true),
            (Library::MqttJs, "mqtts", 1, true),
            (Library::Umqtt, "mqtt", 1, true),
        ] {
            cases.push(Case {
                network,
                library,
                scheme,
                qos,
                has_breaks,
            });
        }
    }
    cases
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let breaks = if self.has_breaks { ", breaks" } else { "" };
        write!(
            out,
            "{}: {}, {}, QoS {}{breaks}",
            self.network.name,
            self.library.name(),
            self.scheme,
            self.qos
        )
    }
}
