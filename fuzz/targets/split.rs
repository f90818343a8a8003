//! A stream that arrives in two reads has the same packets as in one.
#![no_main]

#[path = "../../crates/mqtt/mqtt-codec/tests/fuzz/split.rs"]
mod split;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| split::split_stream(bytes));
