//! TCP on real networks, where name servers are slow, addresses are dead, and lines are thin.

mod dial;
mod names;
mod options;
mod sent;

pub use dial::{connect, connect_from, http_address};
pub use names::resolve;
pub use options::{acknowledge_now, limit_unsent, set_user_timeout};
pub use sent::poll_sent;
