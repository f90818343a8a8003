//! Tests of the encoding and decoding of all packets.

mod common;
mod differential;
mod fuzz;
mod golden;
mod round_trip;
mod wire;
