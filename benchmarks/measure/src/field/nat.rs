//! The address translation of a mobile network, which can forget its connections.

/// Offsets in a TCP packet of IPv4 without options.
const PROTOCOL: usize = 9;
const ADDRESSES: usize = 12;
const SOURCE_PORT: usize = 20;
const TARGET_PORT: usize = 22;
const CHECKSUM: usize = 36;

const PLAIN_IPV4: u8 = 0x45;
const TCP: u8 = 6;

pub(super) enum Direction {
    Up,
    Down,
}

pub(super) struct Nat {
    server_port: u16,
    /// The ports of the clients. The server sees them as consecutive ports, from `first_port` on.
    clients: Vec<u16>,
    first_port: u16,
}

impl Nat {
    pub(super) fn new(server_port: u16) -> Self {
        Self {
            server_port,
            clients: Vec::new(),
            first_port: 1024,
        }
    }

    /// Gives each client a new port. The server's kernel resets a connection that continues from there.
    pub(super) fn forget(&mut self) {
        self.first_port += self.clients.len() as u16;
        self.clients.clear();
    }

    /// Addresses a packet to the other end of its connection. `None`: it is dropped.
    pub(super) fn translate(&mut self, packet: &mut [u8]) -> Option<Direction> {
        if packet[0] != PLAIN_IPV4 || packet[PROTOCOL] != TCP {
            return None;
        }
        // Swapping the two addresses changes no checksum.
        packet[ADDRESSES..SOURCE_PORT].rotate_left(4);
        let source = word(packet, SOURCE_PORT);
        let target = word(packet, TARGET_PORT);
        if target != self.server_port {
            let place = target.checked_sub(self.first_port)?;
            replace_port(packet, TARGET_PORT, *self.clients.get(usize::from(place))?);
            return Some(Direction::Down);
        }
        if !self.clients.contains(&source) {
            self.clients.push(source);
        }
        let place = self.clients.iter().position(|port| *port == source)?;
        replace_port(packet, SOURCE_PORT, self.first_port + place as u16);
        Some(Direction::Up)
    }
}

fn word(packet: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([packet[at], packet[at + 1]])
}

/// Changes a port, and adjusts the checksum in ones' complement.
fn replace_port(packet: &mut [u8], at: usize, port: u16) {
    let add = |one: u16, other: u16| {
        let (sum, carry) = one.overflowing_add(other);
        sum + u16::from(carry)
    };
    let checksum = !add(add(!word(packet, CHECKSUM), !word(packet, at)), port);
    packet[at..at + 2].copy_from_slice(&port.to_be_bytes());
    packet[CHECKSUM..CHECKSUM + 2].copy_from_slice(&checksum.to_be_bytes());
}
