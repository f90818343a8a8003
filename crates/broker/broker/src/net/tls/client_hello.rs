//! Reads the ClientHello for what rustls does not expose: the largest record that the client can
//! receive, and a server name that rustls refuses.

use std::io;

use rustls::server::Acceptor;
use rustls::{Error, PeerMisbehaved};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::StartHandshake;

use super::failure::InvalidServerName;
use crate::net::Stream;

/// Bytes read at a time.
const PIECE_BYTES: usize = 2048;
/// Bytes of the ClientHello that are kept to search for extensions. Clients with small buffers send
/// short ones; in a longer one, the extension is not found.
const KEPT_MAX: usize = 16 * 1024;

/// RFC 6066 section 3.
const SERVER_NAME: u16 = 0;
/// RFC 6066 section 4.
const MAX_FRAGMENT_LENGTH: u16 = 1;
/// RFC 8449.
const RECORD_SIZE_LIMIT: u16 = 28;
/// Minimum that RFC 8449 allows.
const RECORD_SIZE_LIMIT_MIN: u16 = 64;

/// A handshake after its ClientHello, with the largest record that the client accepts, if it names
/// one.
pub(super) struct ClientHello<S> {
    pub(super) handshake: StartHandshake<S>,
    pub(super) record_max: Option<usize>,
}

/// Reads the ClientHello. If it is invalid, sends a TLS alert before returning the error.
pub(super) async fn read<S: Stream>(mut stream: S) -> io::Result<ClientHello<S>> {
    let mut acceptor = Acceptor::default();
    let mut kept = Vec::new();
    loop {
        let mut piece = [0; PIECE_BYTES];
        let length = stream.read(&mut piece).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut unread = &piece[..length];
        kept.extend_from_slice(&unread[..length.min(KEPT_MAX - kept.len())]);
        while !unread.is_empty() {
            acceptor.read_tls(&mut unread)?;
        }
        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                return Ok(ClientHello {
                    handshake: StartHandshake::from_parts(accepted, stream),
                    record_max: record_max(&kept),
                });
            }
            Err((error, mut alert)) => {
                let mut message = Vec::new();
                alert.write_all(&mut message)?;
                // The handshake has failed whether or not the client receives the alert.
                let _ = stream.write_all(&message).await;
                // rustls has no setting to ignore the name before version 0.24. Changing the bytes
                // is no way out, since both sides sign the whole handshake.
                let is_about_name =
                    error == Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName);
                return Err(match server_name(&kept) {
                    Some(name) if is_about_name => {
                        io::Error::new(io::ErrorKind::InvalidData, InvalidServerName::new(&name))
                    }
                    _ => io::Error::new(io::ErrorKind::InvalidData, error),
                });
            }
        }
    }
}

/// Type and content of the extensions of a ClientHello. Malformed messages give `None`; rustls
/// rejects them.
fn extensions(message: &[u8]) -> Option<Vec<(u16, &[u8])>> {
    // Skip message type, length, version and random bytes.
    let (_, mut rest) = message.split_at_checked(1 + 3 + 2 + 32)?;
    let _session = vector::<1>(&mut rest)?;
    let _cipher_suites = vector::<2>(&mut rest)?;
    let _compression = vector::<1>(&mut rest)?;
    let mut unread = vector::<2>(&mut rest)?;
    let mut found = Vec::new();
    while let Some((kind, rest)) = unread.split_first_chunk::<2>() {
        unread = rest;
        found.push((u16::from_be_bytes(*kind), vector::<2>(&mut unread)?));
    }
    Some(found)
}

/// The first server name in a ClientHello.
fn server_name(records: &[u8]) -> Option<String> {
    let message = joined(records);
    let (_, mut content) = extensions(&message)?
        .into_iter()
        .find(|(kind, _)| *kind == SERVER_NAME)?;
    let (_type, mut name) = vector::<2>(&mut content)?.split_first()?;
    Some(String::from_utf8_lossy(vector::<2>(&mut name)?).into_owned())
}

/// The record size limit in a ClientHello.
fn record_max(records: &[u8]) -> Option<usize> {
    let message = joined(records);
    let mut smallest = None;
    for extension in extensions(&message)? {
        let limit = match extension {
            (MAX_FRAGMENT_LENGTH, &[code @ 1..=4]) => 256 << code,
            (RECORD_SIZE_LIMIT, &[high, low]) => {
                // In TLS 1.3, the limit includes one byte for the content type.
                let limit = u16::from_be_bytes([high, low]);
                usize::from(limit.max(RECORD_SIZE_LIMIT_MIN) - 1)
            }
            _ => continue,
        };
        smallest = Some(smallest.map_or(limit, |other: usize| other.min(limit)));
    }
    smallest
}

/// Joins the contents of TLS records.
fn joined(mut records: &[u8]) -> Vec<u8> {
    let mut contents = Vec::new();
    while let Some((&[_, _, _, high, low], rest)) = records.split_first_chunk::<5>() {
        let length = usize::from(u16::from_be_bytes([high, low])).min(rest.len());
        contents.extend_from_slice(&rest[..length]);
        records = &rest[length..];
    }
    contents
}

/// Takes a length-prefixed field, whose length is encoded in `SIZE` bytes.
fn vector<'a, const SIZE: usize>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, behind) = rest.split_first_chunk::<SIZE>()?;
    let length = length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
    let (content, behind) = behind.split_at_checked(length)?;
    *rest = behind;
    Some(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A ClientHello with these extensions, split into records of this size.
    fn client_hello(extensions: &[(u16, &[u8])], record: usize) -> Vec<u8> {
        let sized = |content: &[u8]| [&(content.len() as u16).to_be_bytes()[..], content].concat();
        let extensions: Vec<u8> = extensions
            .iter()
            .flat_map(|(kind, content)| [&kind.to_be_bytes()[..], &sized(content)].concat())
            .collect();
        let body = [
            &[3; 34][..],
            &[2, 9, 9],
            &sized(&[0xC0, 0x2F]),
            &[1, 0],
            &sized(&extensions),
        ]
        .concat();
        let message = [&[1, 0][..], &sized(&body)].concat();
        let records = message.chunks(record);
        records
            .flat_map(|content| [&[22, 3, 1][..], &sized(content)].concat())
            .collect()
    }

    #[test]
    fn record_size_limit_is_read_from_either_extension() {
        let name: (u16, &[u8]) = (0, b"a name");
        for (extensions, expected) in [
            (vec![name], None),
            (vec![name, (1, &[1])], Some(512)),
            (vec![(1, &[4]), name], Some(4096)),
            (vec![(1, &[5])], None),
            (vec![(1, &[])], None),
            (vec![(28, &[0x40, 0x01])], Some(16_384)),
            (vec![(28, &[0, 1])], Some(63)),
            (vec![(1, &[3]), (28, &[4, 1])], Some(1024)),
        ] {
            for record in [1, 50, 10_000] {
                assert_eq!(
                    record_max(&client_hello(&extensions, record)),
                    expected,
                    "{extensions:?}"
                );
            }
        }
    }

    #[test]
    fn truncated_or_corrupt_client_hello_does_not_panic() {
        let whole = client_hello(&[(0, b"a name"), (1, &[2])], 10_000);
        assert_eq!(record_max(&whole), Some(1024));
        for end in 0..whole.len() {
            assert_eq!(record_max(&whole[..end]), None, "cut at {end}");
        }
        for position in 0..whole.len() {
            for bit in 0..8 {
                let mut changed = whole.clone();
                changed[position] ^= 1 << bit;
                let _ = (record_max(&changed), server_name(&changed));
            }
        }
    }
}
