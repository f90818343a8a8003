//! The position of a message among those of its publisher. A subscriber's persistent session gets
//! QoS 0 from its in-memory mailbox and the rest from its replicated queue, and merges the two by
//! these positions.
//!
//! For example, a client publishes A (QoS 1), B (QoS 0) and C (QoS 1). A and B share a position,
//! and C has the next one. QoS 0 goes last in a tie, so B belongs after A and before C.

use cluster::proto::Publication;

/// The positions of a client's messages never decrease. The default is an unknown position.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Position {
    /// The epoch of the connection, which rises each time that the client connects.
    epoch: u64,
    /// Number of times that the connection has switched from QoS 0 to a higher QoS.
    switches: u32,
}

impl Position {
    /// A will follows all messages of its connection. The shard adds the epoch at the CONNECT.
    pub(crate) const WILL: Self = Self {
        epoch: 0,
        switches: u32::MAX,
    };

    /// The position at which a connection starts.
    pub(crate) fn first(epoch: cluster::Epoch) -> Self {
        Self {
            epoch: epoch.0,
            switches: 0,
        }
    }

    pub(crate) fn of(publication: &Publication) -> Self {
        Self {
            epoch: publication.publisher_epoch,
            switches: publication.qos_switches,
        }
    }

    /// Writes the position into a message.
    pub(crate) fn stamp(self, publication: Publication) -> Publication {
        Publication {
            publisher_epoch: self.epoch,
            qos_switches: self.switches,
            ..publication
        }
    }

    /// The position after a switch from QoS 0 to a higher QoS.
    pub(crate) fn next(self) -> Self {
        let switches = (self.switches + 1).min(Self::WILL.switches - 1);
        Self { switches, ..self }
    }

    pub(crate) fn is_known(self) -> bool {
        self.epoch > 0
    }

    pub(crate) fn is_will(self) -> bool {
        self.switches == Self::WILL.switches
    }

    /// Whether a QoS 0 message at this position was published before a message at `other`.
    pub(crate) fn precedes(self, other: Self) -> bool {
        self.is_known() && self < other
    }
}
