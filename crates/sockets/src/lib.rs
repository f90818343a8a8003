//! TCP on real networks, where name servers are slow, addresses are dead, and lines are thin.

mod dial;
mod names;
mod sent;

pub use dial::{connect, connect_from};
pub use names::resolve;
pub use sent::poll_sent;
