//! The connection to a broker over TCP, TLS or WebSocket. The load generator and bridges use it,
//! too.

mod connection;
mod stream;
mod tls;
mod websocket;

pub use crate::address::{Address, Defaults};
pub use crate::refusal::describe;
pub use connection::{Connection, Skipped};
pub use stream::Target;
pub use tls::TlsOptions;
