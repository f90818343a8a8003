//! Control packets and their types.

use crate::{
    Acknowledgement, Auth, ConnAck, Connect, Disconnect, Publish, SubAck, Subscribe, UnsubAck, Unsubscribe,
};

/// The type of a packet: the high four bits of its first byte. (2.1.2)
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, strum::FromRepr, strum::IntoStaticStr)]
#[strum(serialize_all = "UPPERCASE")]
#[repr(u8)]
#[allow(
    missing_docs,
    reason = "the variants are the packet names of the specification"
)]
pub enum PacketType {
    Connect = 1,
    ConnAck = 2,
    Publish = 3,
    PubAck = 4,
    PubRec = 5,
    PubRel = 6,
    PubComp = 7,
    Subscribe = 8,
    SubAck = 9,
    Unsubscribe = 10,
    UnsubAck = 11,
    PingReq = 12,
    PingResp = 13,
    Disconnect = 14,
    Auth = 15,
}

impl PacketType {
    /// The name in the specification, for logs and metric labels.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// The first byte of a packet of this type. For all types but PUBLISH its low four bits are
    /// fixed. [MQTT-2.1.3-1]
    pub(crate) fn first_byte(self) -> u8 {
        (self as u8) << 4 | self.flags()
    }

    pub(crate) fn flags(self) -> u8 {
        match self {
            Self::PubRel | Self::Subscribe | Self::Unsubscribe => 0b0010,
            _ => 0,
        }
    }

    pub(crate) fn from_first_byte(byte: u8) -> Option<Self> {
        Self::from_repr(byte >> 4)
    }
}

/// Number of packets by type.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct PacketCounts {
    counts: [u32; 16],
    /// One bit for each type with a count above 0.
    present: u16,
}

impl PacketCounts {
    /// Counts one more packet.
    #[inline]
    pub fn add(&mut self, packet_type: PacketType) {
        self.counts[packet_type as usize] += 1;
        self.present |= 1 << packet_type as u16;
    }

    /// Whether all counts are 0.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.present == 0
    }

    /// Calls `visit` with the type number and the count of each type that occurred.
    #[inline]
    pub fn for_each(&self, mut visit: impl FnMut(usize, u64)) {
        let mut present = self.present;
        while present != 0 {
            let number = present.trailing_zeros() as usize;
            visit(number, u64::from(self.counts[number]));
            present &= present - 1;
        }
    }
}

/// A control packet. (3)
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(
    missing_docs,
    reason = "the variants are the packet names of the specification"
)]
// A whole word for the variant keeps the fields aligned, which makes copies faster.
#[repr(u64)]
pub enum Packet {
    Connect(Box<Connect>),
    ConnAck(Box<ConnAck>),
    Publish(Publish),
    PubAck(Acknowledgement),
    PubRec(Acknowledgement),
    PubRel(Acknowledgement),
    PubComp(Acknowledgement),
    Subscribe(Subscribe),
    SubAck(SubAck),
    Unsubscribe(Unsubscribe),
    UnsubAck(UnsubAck),
    PingReq,
    PingResp,
    Disconnect(Disconnect),
    Auth(Auth),
}

impl Packet {
    /// The type of the packet.
    pub fn packet_type(&self) -> PacketType {
        match self {
            Self::Connect(_) => PacketType::Connect,
            Self::ConnAck(_) => PacketType::ConnAck,
            Self::Publish(_) => PacketType::Publish,
            Self::PubAck(_) => PacketType::PubAck,
            Self::PubRec(_) => PacketType::PubRec,
            Self::PubRel(_) => PacketType::PubRel,
            Self::PubComp(_) => PacketType::PubComp,
            Self::Subscribe(_) => PacketType::Subscribe,
            Self::SubAck(_) => PacketType::SubAck,
            Self::Unsubscribe(_) => PacketType::Unsubscribe,
            Self::UnsubAck(_) => PacketType::UnsubAck,
            Self::PingReq => PacketType::PingReq,
            Self::PingResp => PacketType::PingResp,
            Self::Disconnect(_) => PacketType::Disconnect,
            Self::Auth(_) => PacketType::Auth,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_counted_by_their_type() {
        let mut counts = PacketCounts::default();
        assert!(counts.is_empty());
        for packet_type in [PacketType::Auth, PacketType::Connect, PacketType::Auth] {
            counts.add(packet_type);
        }
        let mut told = Vec::new();
        counts.for_each(|number, count| told.push((number, count)));
        assert_eq!(told, [(1, 1), (15, 2)]);
        assert!(!counts.is_empty());
    }
}
