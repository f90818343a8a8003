//! Shared parts of the tests with real clients: a broker with all its listeners, programs and
//! scripts.

mod bridge;
mod cluster;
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

pub(crate) use bridge::MosquittoBridge;
pub(crate) use cluster::{paho_over_nodes, paho_while_nodes_die};
pub(crate) use fleet::{Fleet, Library, Version, lint_device_programs};
pub(crate) use listener_kind::ListenerKind;
pub(crate) use node_red::NodeRed;
pub(crate) use old_broker::OldBroker;
pub(crate) use programs::{mosquitto, output_within, script};
pub(crate) use retained::retained_becomes;
pub(crate) use scripts::{mqttjs, mqttjs_everyday, paho, paho_everyday};
pub(crate) use terminal_client::TerminalClient;

/// A broker with plain, TLS, WebSocket and secure WebSocket listeners.
pub(crate) fn broker() -> Result<Broker> {
    Broker::start(BrokerOptions {
        tls: true,
        ..BrokerOptions::default()
    })
}
