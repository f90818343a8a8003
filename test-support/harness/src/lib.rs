//! Shared parts of the end-to-end tests: a broker process, a cluster of them with links that can be
//! cut, and a small MQTT client with full control of the wire.

mod broker;
mod bystander;
mod certificate;
mod client;
mod cluster;
mod companions;
mod ctl;
mod daemon;
mod env;
mod examples;
mod front;
mod link;
mod memory;
mod options;
mod postgres;
mod process;
mod program;
mod users;
mod wait;

pub use broker::{Broker, BrokerOptions, is_audited};
pub use bystander::Bystander;
pub use certificate::{
    Certificate, peer_keys, revocation_list, write_client_certificate, write_peer_certificate,
};
pub use client::{Client, LIMIT, Transport, encoded, subscription_options};
pub use cluster::{Cluster, ClusterOptions};
pub use ctl::ctl;
pub use daemon::Daemon;
pub use env::number_from_env;
pub use examples::{CodeBlock, code_blocks, example};
pub use front::{free_address, known_behind};
pub use link::{Cut, Link};
pub use memory::{resident, resident_peak};
pub use mqtt_codec::{
    Acknowledgement, ConnAck, Disconnect, Packet, PacketId, ProtocolVersion, QoS, ReasonCode, SubAck,
};
pub use options::{ConnectOptions, Message};
pub use postgres::{Postgres, unprivileged};
pub use process::Process;
pub use program::{built_program, flotilla, program};
pub use users::{Scram, passwd};
pub use wait::wait_for;

/// Lets this process open as many files as it may, for a test with thousands of connections.
pub fn raise_files_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};

    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // A test that lacks files fails when it opens them.
    let _ = setrlimit(Resource::Nofile, limit);
}
