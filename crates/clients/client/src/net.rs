//! The connection to a broker over TCP, TLS or WebSocket, with its handshake, pings and
//! acknowledgements. The load generator and bridges use it, too.

mod acks;
mod connection;
mod handshake;
mod pings;
mod requests;
mod stream;
mod tls;
mod websocket;

pub use crate::address::{Address, Defaults};
pub use crate::refusal::describe;
pub use acks::{Inbox, puback, pubrel};
pub use connection::{Connection, Undecoded};
pub use handshake::{Accepted, HandshakeError};
pub use pings::Pings;
pub use requests::{new_publish, subscribe, unsubscribe};
pub use stream::Target;
pub use tls::TlsOptions;
