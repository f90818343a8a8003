//! The zones and machines whose members fail together.

use crate::Member;

/// A set of members that fail together. Each machine lies within one zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureDomain<'a> {
    /// The members that name this zone.
    Zone(&'a str),
    /// The members that name this zone and this machine.
    Machine(&'a str, &'a str),
    /// A single member.
    Node(u64),
}

impl Member {
    /// The machine that the member has declared; may be empty.
    pub fn machine(&self) -> &str {
        self.settings
            .as_ref()
            .map_or("", |settings| settings.machine.as_str())
    }

    /// The member's machine. A node that names none counts as a machine of its own.
    pub fn machine_domain(&self) -> FailureDomain<'_> {
        match self.machine() {
            "" => FailureDomain::Node(self.node),
            machine => FailureDomain::Machine(&self.zone, machine),
        }
    }

    /// The member's zone. A machine without one counts as a zone of its own.
    pub fn zone_domain(&self) -> FailureDomain<'_> {
        match self.zone.as_str() {
            "" => self.machine_domain(),
            zone => FailureDomain::Zone(zone),
        }
    }
}
