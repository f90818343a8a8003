//! Shared parts of the tests with real clients: a broker with all its listeners, programs and
//! scripts.

mod bridge;
mod cluster;
mod daemon;
mod examples;
mod fleet;
mod listener_kind;
mod node_red;
mod old_broker;
mod programs;
mod retained;
mod scripts;
mod terminal_client;

use anyhow::Result;
use harness::{Broker, BrokerOptions};

pub use bridge::MosquittoBridge;
pub use cluster::{paho_over_nodes, paho_while_nodes_die};
pub use daemon::Daemon;
pub use examples::{CodeBlock, code_blocks, example};
pub use fleet::{Fleet, Library, lint_device_programs};
pub use listener_kind::ListenerKind;
pub use node_red::NodeRed;
pub use old_broker::OldBroker;
pub use programs::{mosquitto, output_within, script};
pub use retained::retained_becomes;
pub use scripts::{mqttjs, mqttjs_everyday, paho, paho_everyday};
pub use terminal_client::TerminalClient;

/// A broker with plain, TLS, WebSocket and secure WebSocket listeners.
pub fn broker() -> Result<Broker> {
    Broker::start(BrokerOptions {
        tls: true,
        ..BrokerOptions::default()
    })
}
