//! gRPC between the nodes of a cluster. It carries calls (requests with one answer each)
//! and published messages. The latter use several ordered streams to each node, called
//! lanes. The messages are defined in `proto/peer.proto`; the crate `cluster` handles them.
//!
//! [`Peers`] sends requests to other nodes, and [`serve`] passes their requests to this node's
//! [`PeerService`]. Both use a [`Net`], so that tests can run on a simulated network. Each stream
//! has a connection of its own: bulk data never delays heartbeats, and a lost connection ends only
//! one stream.

mod answers;
mod bodies;
mod body_reads;
mod calls;
mod connection;
mod cuts;
mod dial;
mod endpoint;
mod error;
mod frame;
mod guard;
mod heartbeats;
mod lane;
mod limits;
mod line;
mod metered;
mod net;
mod peers;
mod received;
mod server;
mod tcp;
mod tls;
mod window;

mod generated {
    #![allow(
        missing_docs,
        unreachable_pub,
        clippy::all,
        reason = "generated; the comments are in the .proto files"
    )]
    include!("../../../../proto/generated/service.rs");
}

pub use answers::Reply;
pub use error::PeerError;
pub use guard::closed_by;
pub use lane::ForwardDone;
pub use limits::{
    CALL_BYTES_MAX, CALLS_MAX, FULL_LINE_WAIT_MAX, LANE_BYTES_MAX, LANE_BYTES_REFUSED, LANE_MESSAGES_MAX,
    LANES, MEMBERS_MAX, MESSAGE_BYTES_MAX,
};
pub use line::Line;
pub use net::{Accepted, BoxFuture, Incoming, Io, Net, Proof, host_of};
pub use peers::{Channel, LaneStats, LinkStats, PeerStats, Peers};
pub use received::Received;
pub use server::{PeerService, serve};
pub use tcp::TcpNet;
pub use tls::{TlsFiles, TlsSettings};
