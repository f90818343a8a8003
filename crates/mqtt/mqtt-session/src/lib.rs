//! The server side of the MQTT protocol for one client, without sockets, clocks and tasks. Packets
//! and the time go in; packets and actions come out. Routing messages and storing sessions is up to
//! the caller.

mod aliases;
mod explain;
mod handshake;
mod inbound;
mod keep_alive;
mod outbound;
mod publish_check;
mod send_window;
mod session;
mod subscribe;

pub use handshake::{Handshake, ServerLimits};
pub use mqtt_codec::ProtocolError;
pub use outbound::{Delivery, DeliveryEnd, DeliveryOutcome, DeliveryRef};
pub use publish_check::as_received;
pub use session::{Action, DisallowedText, MISSED_PROPERTY, ResumedSession, Session};
pub use subscribe::{StreamChoice, SubscribeRequest, Subscription};
