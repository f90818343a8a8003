//! Tests of two peers, over an in-memory network and over loopback.

mod calls;
mod fake;
mod heartbeats;
mod hostile;
mod lanes;
mod moved;
mod snapshots;
mod tls;
