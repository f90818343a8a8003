//! Arbitrary bytes as a stream of packets, in every version and both roles, cause no panic. Every
//! decoded packet can be encoded.
#![no_main]

#[path = "../../crates/mqtt/mqtt-codec/tests/fuzz/decode.rs"]
mod decode;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| decode::decode_stream(bytes));
