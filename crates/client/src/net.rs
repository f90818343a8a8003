//! The connection to a broker over TCP, TLS or WebSocket. The load generator uses it, too.

mod connection;
mod stream;
mod tls;
mod websocket;

pub use connection::Connection;
pub use stream::Target;
pub use tls::TlsOptions;
