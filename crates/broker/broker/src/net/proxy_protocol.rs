//! Parser for the PROXY protocol header, version 1 (text) and 2 (binary), in which a proxy reports
//! the client's address. It works on bytes only: `read` takes them from the socket, and `arrival`
//! decides which proxies are trusted.
//!
//! The crate `ppp` does not tell how many bytes of a header are missing, so a reader could take
//! bytes of the TLS handshake behind it. It also leaves the client's certificate name undecoded.

mod arrival;
mod read;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

pub(crate) use arrival::{ProxyCheck, Rejection};
pub use read::skip_header;

/// First bytes of every header of version 2.
const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
const LINE_START: &[u8] = b"PROXY ";
/// Maximum length of a header of version 1, including the line end.
pub(crate) const LINE_MAX: usize = 107;
/// Length of the fixed part of version 2: signature, command, address family, and length of the
/// variable part.
const FIXED_LEN: usize = 16;
/// Maximum length accepted for the variable part of version 2. Addresses and names need about a
/// hundred bytes, a complete certificate a few thousand.
const REST_MAX: usize = 8 * 1024;

const TLV_TLS: u8 = 0x20;
const TLV_TLS_VERSION: u8 = 0x21;
const TLV_TLS_COMMON_NAME: u8 = 0x22;
/// Flag that is set if the client connected to the proxy with TLS.
const CLIENT_USES_TLS: u8 = 0x01;
/// Flags that are set if the client presented a certificate on this connection or earlier in its
/// TLS session.
const CERTIFICATE_SHOWN: u8 = 0x02 | 0x04;

/// Information from a proxy about a connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Header {
    /// Address of the client. `None` if the proxy does not know it, or opened the connection
    /// itself, as for a health check.
    pub source: Option<SocketAddr>,
    /// TLS connection between client and proxy, if the proxy terminates TLS.
    pub tls: Option<Tls>,
}

/// Information from a proxy about its TLS connection with the client.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// TLS version, such as `TLSv1.3`.
    pub version: Option<String>,
    /// The common name of the client's certificate, whether or not the certificate was verified.
    pub common_name: Option<String>,
    /// Whether the client presented a certificate and the proxy verified it.
    pub verified: bool,
}

/// Progress of parsing a header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The header has at least this number of further bytes.
    Need(usize),
    /// The bytes up to the next line feed belong to the header.
    NeedLine,
    /// The header and its length in bytes.
    Complete(Header, usize),
}

/// Reasons why bytes are not a valid header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The bytes start like something else.
    #[error("no PROXY header found")]
    NoHeader,
    /// The header exceeds the maximum length.
    #[error("header too long")]
    TooLong,
    /// The line of version 1 has an invalid format.
    #[error("invalid header line")]
    Line,
    /// The version or command is unknown.
    #[error("unknown version or command")]
    Command,
    /// The address family is unknown, or its addresses are incomplete.
    #[error("invalid or unsupported addresses")]
    Addresses,
    /// A field after the addresses has an invalid length or value.
    #[error("invalid additional fields")]
    Additional,
}

impl Header {
    /// The common name of the client's certificate, if the proxy has verified one.
    pub fn certificate_name(&self) -> Option<&str> {
        let tls = self.tls.as_ref().filter(|tls| tls.verified)?;
        tls.common_name.as_deref()
    }
}

/// Parses the bytes received so far. Never requests bytes beyond the header.
///
/// # Errors
/// The bytes are not the start of a valid header.
pub fn parse(bytes: &[u8]) -> Result<Progress, Malformed> {
    if bytes.is_empty() {
        // The first bytes tell the version. Request no more than the start of a line, since a
        // complete line can be shorter than the fixed part of version 2.
        return Ok(Progress::Need(LINE_START.len()));
    }
    if could_start_with(bytes, &SIGNATURE) {
        return parse_binary(bytes);
    }
    if could_start_with(bytes, LINE_START) {
        return parse_line(bytes);
    }
    Err(Malformed::NoHeader)
}

/// Whether a header can start with this byte. MQTT, TLS and WebSocket requests never do.
pub(crate) fn may_begin_with(byte: u8) -> bool {
    byte == SIGNATURE[0] || byte == LINE_START[0]
}

fn could_start_with(bytes: &[u8], start: &[u8]) -> bool {
    let common = bytes.len().min(start.len());
    bytes[..common] == start[..common]
}

fn parse_line(bytes: &[u8]) -> Result<Progress, Malformed> {
    let within = &bytes[..bytes.len().min(LINE_MAX)];
    let Some(end) = within.iter().position(|byte| *byte == b'\n') else {
        return match within.len() {
            LINE_MAX => Err(Malformed::TooLong),
            _ => Ok(Progress::NeedLine),
        };
    };
    let line = std::str::from_utf8(&bytes[..=end]).map_err(|_| Malformed::Line)?;
    let words = line
        .strip_prefix("PROXY ")
        .and_then(|rest| rest.strip_suffix("\r\n"));
    let words: Vec<&str> = words.ok_or(Malformed::Line)?.split(' ').collect();
    let source = match words[..] {
        // The destination is not used. nginx writes it in another family if it has passed on the
        // client's address from an earlier proxy.
        ["TCP4", source, _, source_port, _] => Some(address::<Ipv4Addr>(source, source_port)?),
        ["TCP6", source, _, source_port, _] => Some(address::<Ipv6Addr>(source, source_port)?),
        // The specification requires ignoring the rest of the line.
        ["UNKNOWN", ..] => None,
        _ => return Err(Malformed::Line),
    };
    Ok(Progress::Complete(Header { source, tls: None }, end + 1))
}

fn address<A: std::str::FromStr + Into<IpAddr>>(host: &str, port: &str) -> Result<SocketAddr, Malformed> {
    let host: A = host.parse().map_err(|_| Malformed::Line)?;
    let canonical = port == "0" || port.starts_with(|c: char| ('1'..='9').contains(&c));
    if !canonical {
        return Err(Malformed::Line);
    }
    let port = port.parse().map_err(|_| Malformed::Line)?;
    Ok(SocketAddr::new(host.into(), port))
}

fn parse_binary(bytes: &[u8]) -> Result<Progress, Malformed> {
    let Some((fixed, rest)) = bytes.split_at_checked(FIXED_LEN) else {
        return Ok(Progress::Need(FIXED_LEN - bytes.len()));
    };
    let rest_len = usize::from(u16::from_be_bytes([fixed[14], fixed[15]]));
    if rest_len > REST_MAX {
        return Err(Malformed::TooLong);
    }
    let is_local = match fixed[12] {
        0x20 => true,
        0x21 => false,
        _ => return Err(Malformed::Command),
    };
    let Some(rest) = rest.get(..rest_len) else {
        return Ok(Progress::Need(rest_len - rest.len()));
    };
    // For connections that the proxy opened itself, the rest can have any content.
    let header = if is_local {
        Header::default()
    } else {
        parse_rest(fixed[13], rest)?
    };
    Ok(Progress::Complete(header, FIXED_LEN + rest_len))
}

fn parse_rest(family: u8, rest: &[u8]) -> Result<Header, Malformed> {
    let (addresses_len, source) = match family {
        // Unspecified family: the addresses have an unknown length, so the fields after them cannot
        // be found.
        0x00 => return Ok(Header::default()),
        0x11 => (12, rest.get(..12).map(source_v4)),
        0x21 => (36, rest.get(..36).map(source_v6)),
        0x31 => (216, None),
        _ => return Err(Malformed::Addresses),
    };
    let additional = rest.get(addresses_len..).ok_or(Malformed::Addresses)?;
    let mut tls = None;
    for_each_tlv(additional, |kind, value| {
        if kind == TLV_TLS {
            tls = parse_tls(value)?;
        }
        Ok(())
    })?;
    Ok(Header { source, tls })
}

fn source_v4(addresses: &[u8]) -> SocketAddr {
    let mut host = [0; 4];
    host.copy_from_slice(&addresses[..4]);
    SocketAddr::from((host, u16::from_be_bytes([addresses[8], addresses[9]])))
}

fn source_v6(addresses: &[u8]) -> SocketAddr {
    let mut host = [0; 16];
    host.copy_from_slice(&addresses[..16]);
    SocketAddr::from((host, u16::from_be_bytes([addresses[32], addresses[33]])))
}

/// Parses the TLS field. Returns `None` if the client has not used TLS: HAProxy sends the field in
/// any case.
fn parse_tls(value: &[u8]) -> Result<Option<Tls>, Malformed> {
    let Some((&[client, a, b, c, d], additional)) = value.split_first_chunk::<5>() else {
        return Err(Malformed::Additional);
    };
    let mut tls = Tls {
        // The verification result alone is not enough: it is also 0 if no certificate was
        // requested.
        verified: client & CERTIFICATE_SHOWN != 0 && [a, b, c, d] == [0; 4],
        ..Tls::default()
    };
    let text = |value: &[u8]| String::from_utf8(value.to_vec()).map_err(|_| Malformed::Additional);
    for_each_tlv(additional, |kind, value| {
        match kind {
            TLV_TLS_VERSION => tls.version = Some(text(value)?),
            TLV_TLS_COMMON_NAME => tls.common_name = Some(text(value)?),
            _ => {}
        }
        Ok(())
    })?;
    Ok((client & (CLIENT_USES_TLS | CERTIFICATE_SHOWN) != 0).then_some(tls))
}

/// Calls `visit` for each field: one byte of type, two bytes of length, and the value.
fn for_each_tlv(
    mut bytes: &[u8],
    mut visit: impl FnMut(u8, &[u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    while !bytes.is_empty() {
        let Some((&[kind, high, low], rest)) = bytes.split_first_chunk::<3>() else {
            return Err(Malformed::Additional);
        };
        let len = usize::from(u16::from_be_bytes([high, low]));
        let (value, rest) = rest.split_at_checked(len).ok_or(Malformed::Additional)?;
        visit(kind, value)?;
        bytes = rest;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
