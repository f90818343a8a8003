//! Archives of data directories that older versions have written, their contents, and a client that
//! changes nodes during an upgrade.

mod additions;
mod archive;
mod contents;
mod roamer;
mod webhook;

pub use additions::{check_additions, options_for_additions, write_additions, write_late_additions};
pub use archive::{Written, pack, unpack};
pub use contents::{Away, check, write};
pub use roamer::{roam, roamer_options};
pub use webhook::Webhook;

/// Environment variable with the path of another build of `flotilla`.
pub const OLD_PROGRAM: &str = "FLOTILLA_OLD_PROGRAM";
