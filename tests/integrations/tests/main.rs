//! Integrations against real targets. `story` is the test that every kind of target has to pass.

mod bridge;
mod bridge_limits;
mod common;
mod http;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "kafka")]
mod measure;
mod operations;
mod postgres;
mod presence;
mod story;
mod tls;
