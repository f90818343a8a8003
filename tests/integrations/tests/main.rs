//! Integrations against real targets. `story` is the test that every kind of target has to pass.

mod bridge;
mod bridge_limits;
mod bridge_retained;
mod broken_device;
mod cancel;
mod common;
mod drill;
mod failing_messages;
mod hints;
mod http;
mod ids;
#[cfg(feature = "kafka")]
mod kafka;
mod neighbours;
mod oauth;
mod operations;
mod postgres;
mod postgres_rows;
mod presence;
mod push;
mod receipts;
mod republish;
mod sites;
mod story;
mod timers;
mod tls;
mod years;
