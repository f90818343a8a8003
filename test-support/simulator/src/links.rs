//! Latencies of the links. Every link draws one for each millisecond, always in the same order, so
//! that other events in that millisecond have no influence.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use crate::machine::name;
use crate::simulation::CLIENTS;

const LATENCY_MIN: Duration = Duration::from_micros(100);
/// Highest latency of a normal link.
const LATENCY_MAX: Duration = Duration::from_millis(3);

/// All links between nodes, and between clients and nodes.
pub(crate) struct Links {
    random: SmallRng,
    links: Vec<Link>,
    addresses: BTreeMap<usize, IpAddr>,
}

struct Link {
    ends: (IpAddr, IpAddr),
    /// The part of the latency that is always there.
    base: Duration,
    max: Duration,
    now: Duration,
}

impl Links {
    /// Creates the links of nodes that the simulation already has.
    pub(crate) fn new(seed: u64, nodes: usize, sim: &Sim<'_>) -> Self {
        let mut addresses: BTreeMap<usize, IpAddr> =
            (1..=nodes).map(|node| (node, sim.lookup(name(node)))).collect();
        addresses.insert(0, sim.lookup(CLIENTS));
        let mut links = Vec::new();
        for (one, address) in &addresses {
            for other in addresses.range(one + 1..).map(|(_, other)| *other) {
                links.push(Link {
                    ends: (*address, other),
                    base: Duration::ZERO,
                    max: LATENCY_MAX,
                    now: Duration::MAX,
                });
            }
        }
        Self {
            random: SmallRng::seed_from_u64(seed ^ 0x11_4b5),
            links,
            addresses,
        }
    }

    /// Slows the link between two nodes.
    pub(crate) fn slow(&mut self, one: usize, other: usize, max: Duration) {
        self.between(one, other).for_each(|link| link.max = max);
    }

    /// Adds a constant latency to the link between two nodes.
    pub(crate) fn lengthen(&mut self, one: usize, other: usize, base: Duration) {
        self.between(one, other).for_each(|link| link.base = base);
    }

    fn between(&mut self, one: usize, other: usize) -> impl Iterator<Item = &mut Link> {
        let (one, other) = (self.addresses[&one], self.addresses[&other]);
        let ends = [(one, other), (other, one)];
        self.links
            .iter_mut()
            .filter(move |link| ends.contains(&link.ends))
    }

    /// Restores the normal latency of all links.
    pub(crate) fn heal(&mut self) {
        for link in &mut self.links {
            (link.base, link.max) = (Duration::ZERO, LATENCY_MAX);
        }
    }

    /// Draws the latencies of the next millisecond. Most are short, and a few reach the maximum.
    pub(crate) fn draw(&mut self, sim: &Sim<'_>) {
        for link in &mut self.links {
            let part = -(1.0 - self.random.random::<f64>()).ln() / 5.0;
            let latency = link.base + LATENCY_MIN + (link.max - LATENCY_MIN).mul_f64(part.min(1.0));
            // Latencies have an effect in whole milliseconds only.
            if latency.as_millis() != link.now.as_millis() {
                link.now = latency;
                sim.set_link_latency(link.ends.0, link.ends.1, latency);
            }
        }
    }
}
