//! The Raft log and the segment files on a simulated disk, with crashes in every operation and with
//! disk faults.

mod faults;
mod identity;
mod node;
mod random;
mod segments;
