//! Tests of whole nodes in one process, alone and in clusters.

mod common;
mod far;
mod many;
mod recovered;
mod single;
