//! Checks that the packets of a stream do not depend on how it is cut into reads.

use bytes::Bytes;
use mqtt_codec::{DecodeLimits, Decoder, Packet, ProtocolError};

/// Decodes a stream in one piece and in two, cut at the position that the first byte gives. The
/// results must be equal.
pub(crate) fn split_stream(bytes: &[u8]) {
    let Some((cut, stream)) = bytes.split_first() else {
        return;
    };
    let cut = usize::from(*cut).min(stream.len());
    let whole = collect(&[stream]);
    assert_eq!(
        whole,
        collect(&[&stream[..cut], &stream[cut..]]),
        "a cut at {cut} changes the packets"
    );
}

fn collect(parts: &[&[u8]]) -> (Vec<Packet>, Option<ProtocolError>) {
    let mut decoder = Decoder::server(DecodeLimits::default());
    let mut packets = Vec::new();
    let mut pending = Vec::new();
    for part in parts {
        pending.extend_from_slice(part);
        let mut buffer = Bytes::from(std::mem::take(&mut pending));
        loop {
            match decoder.decode(&mut buffer) {
                Ok(Some(packet)) => packets.push(packet),
                Ok(None) => break,
                Err(error) => return (packets, Some(error)),
            }
        }
        pending = buffer.to_vec();
    }
    (packets, None)
}
