//! Tests of the replicated state: the effects of its commands, and invariants that hold for any
//! history.

mod access;
mod announcements;
mod backup;
mod common;
mod connections;
mod cost;
mod golden;
mod hand_over;
mod histories;
mod meta;
mod origins;
mod partitions;
mod patterns;
mod pieces;
mod presence;
mod queues;
mod retained;
mod retained_copies;
mod settings;
mod shares;
mod sources;
mod spread;
mod streams;
mod surplus;
