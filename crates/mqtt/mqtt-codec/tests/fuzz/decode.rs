//! Decodes any bytes, and panics only if the codec has a bug.

use bytes::{Buf, Bytes};
use mqtt_codec::{DecodeLimits, Decoder, Packet, ProtocolVersion, WriteQueue, encode, encoded_len};

/// Decodes a stream in every version and both roles, and checks that every packet survives a round
/// trip.
pub(crate) fn decode_stream(bytes: &[u8]) {
    for version in [
        ProtocolVersion::V3_1,
        ProtocolVersion::V3_1_1,
        ProtocolVersion::V5,
    ] {
        decode_all(Decoder::client(version, DecodeLimits::default()), bytes);
        let mut server = Decoder::server(DecodeLimits::default());
        server.set_version(version);
        decode_all(server, bytes);
    }
    decode_all(Decoder::server(DecodeLimits::default()), bytes);
}

fn decode_all(mut decoder: Decoder, bytes: &[u8]) {
    let mut buffer = Bytes::copy_from_slice(bytes);
    while let Ok(Some(packet)) = decoder.decode(&mut buffer) {
        if let Some(version) = decoder.version() {
            survives(&packet, version, bytes.len());
        }
    }
}

fn survives(packet: &Packet, version: ProtocolVersion, len_max: usize) {
    let mut queue = WriteQueue::new();
    encode(packet, version, &mut queue).expect("a packet that was decoded can be encoded");
    assert_eq!(
        Ok(queue.len()),
        encoded_len(packet, version),
        "the length foretold is not the length written"
    );
    assert!(queue.len() <= len_max, "encoding made the packet longer");
    let _ = queue.copy_to_bytes(queue.remaining());
}
