//! Archives of data directories that older versions have written, their contents, and a client that
//! changes nodes during an upgrade.

mod additions;
mod archive;
mod contents;
mod declined;
mod examples;
mod receipts;
mod requeued;
mod roamer;
mod timers;
mod version;
mod webhook;

pub(crate) use additions::raises_qos_0;
pub(crate) use archive::{pack, unpack};
pub(crate) use contents::{Away, check};
pub(crate) use examples::Examples;
pub(crate) use roamer::{roam, roamer_options};
pub(crate) use version::{old_program, protocol_of};
pub(crate) use webhook::Webhook;
