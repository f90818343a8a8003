//! Blocks of IP addresses in CIDR notation: `10.0.0.0/8`, `fd00::/8`, or a single address.

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Number of bits in front of the IPv4 address in an IPv4-mapped IPv6 address (RFC 4291 section
/// 2.5.5.2).
const MAPPED_PREFIX_BITS: u8 = 96;

/// A block of IP addresses.
///
/// Wraps `IpNet`, which neither parses single addresses nor treats the IPv4-mapped address
/// `::ffff:10.0.0.1` as `10.0.0.1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, derive_more::Display)]
pub struct Cidr(IpNet);

/// The text is neither a CIDR block nor an IP address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{0}` is neither a CIDR block nor an IP address: write for example \"10.0.0.0/8\", \"fd00::/8\" or \"192.0.2.1\", and IPv4-mapped blocks as IPv4"
)]
pub struct CidrError(String);

impl Cidr {
    /// The loopback addresses, `127.0.0.0/8` and `::1`.
    pub fn loopback() -> Vec<Self> {
        let v4 = IpNet::new_assert(Ipv4Addr::new(127, 0, 0, 0).into(), 8);
        let v6 = IpNet::new_assert(Ipv6Addr::LOCALHOST.into(), 128);
        vec![Self(v4), Self(v6)]
    }

    /// The block with this prefix length that contains an address. `None`: the prefix is longer
    /// than the address.
    pub fn around(address: IpAddr, prefix_len: u8) -> Option<Self> {
        IpNet::new(address.to_canonical(), prefix_len).ok().map(Self)
    }

    /// The block that an operator has searched for. An address may have its port, as lists show it.
    pub fn of_search(text: &str) -> Result<Self, CidrError> {
        match text.trim().parse::<SocketAddr>() {
            Ok(address) => Ok(Self(address.ip().to_canonical().into())),
            Err(_) => text.trim().parse(),
        }
    }

    /// Whether all addresses of another block belong to this one.
    pub fn covers(&self, other: Self) -> bool {
        self.0.contains(&other.0)
    }

    /// A text that is the same for equal blocks: without host bits, and without a prefix length if
    /// the block is a single address.
    pub fn canonical(&self) -> String {
        if self.0.prefix_len() == self.0.max_prefix_len() {
            self.0.addr().to_string()
        } else {
            self.0.trunc().to_string()
        }
    }

    /// Whether an address belongs to the block. An IPv4-mapped IPv6 address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Cidr {
    type Err = CidrError;

    fn from_str(text: &str) -> Result<Self, CidrError> {
        parse(text).map(Self).ok_or_else(|| CidrError(text.to_owned()))
    }
}

fn parse(text: &str) -> Option<IpNet> {
    let Some((address, prefix_len)) = text.split_once('/') else {
        let address: IpAddr = text.parse().ok()?;
        return Some(address.to_canonical().into());
    };
    let (address, prefix_len) = (address.parse::<IpAddr>().ok()?, prefix_len.parse().ok()?);
    let block = IpNet::new(address, prefix_len).ok()?;
    if address.to_canonical() == address {
        return Some(block);
    }
    // Convert an IPv4-mapped block to IPv4, as `contains` does with the addresses. With a prefix
    // below 96 bits, it also covers other IPv6 addresses: refuse it.
    IpNet::new(
        address.to_canonical(),
        prefix_len.checked_sub(MAPPED_PREFIX_BITS)?,
    )
    .ok()
}

impl Serialize for Cidr {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cidr {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_contains_the_addresses_with_its_prefix() {
        for (block, address, inside) in [
            ("10.0.0.0/8", "10.255.1.2", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("192.168.1.7", "192.168.1.7", true),
            ("192.168.1.7", "192.168.1.6", false),
            ("0.0.0.0/0", "8.8.8.8", true),
            ("0.0.0.0/0", "fd00::1", false),
            ("10.0.0.0/8", "::ffff:10.1.2.3", true),
            ("::ffff:10.0.0.0/104", "10.1.2.3", true),
            ("::ffff:10.0.0.0/104", "::ffff:10.1.2.3", true),
            ("::ffff:10.0.0.0/104", "11.0.0.1", false),
            ("::ffff:192.168.1.7", "192.168.1.7", true),
            ("::ffff:0:0/96", "8.8.8.8", true),
            ("172.16.0.0/12", "172.31.255.255", true),
            ("172.16.0.0/12", "172.32.0.0", false),
            ("fd00::/8", "fdff::1", true),
            ("fd00::/8", "fe00::1", false),
            ("::/0", "::1", true),
        ] {
            let parsed: Cidr = block.parse().unwrap();
            let address: IpAddr = address.parse().unwrap();
            assert_eq!(parsed.contains(address), inside, "{block} {address}");
        }
    }

    #[test]
    fn invalid_blocks_are_refused_and_valid_ones_survive_a_round_trip() {
        for text in [
            "",
            "10.0.0.0/33",
            "::/129",
            "10.0.0/8",
            "host",
            "10.0.0.0/",
            "10.0.0.0/-1",
            "::ffff:10.0.0.0/8",
        ] {
            assert!(text.parse::<Cidr>().is_err(), "{text}");
        }
        for text in ["10.0.0.0/8", "::1/128", "127.0.0.1", "::ffff:10.0.0.0/104"] {
            let block: Cidr = text.parse().unwrap();
            assert_eq!(block.to_string().parse(), Ok(block));
        }
    }
}
