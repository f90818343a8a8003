//! Archives of data directories that older versions have written, their contents, and a client that
//! changes nodes during an upgrade.

mod additions;
mod archive;
mod contents;
mod declined;
mod examples;
mod receipts;
mod roamer;
mod timers;
mod version;
mod webhook;

pub use additions::raises_qos_0;
pub use archive::{Written, pack, unpack};
pub use contents::{Away, check};
pub use examples::Examples;
pub use roamer::{roam, roamer_options};
pub use version::{old_program, protocol_of};
pub use webhook::Webhook;
