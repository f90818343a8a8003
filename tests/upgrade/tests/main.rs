//! Compatibility with older versions: their data directories, and clusters in which both run.

mod configured_streams;
mod data;
mod queries;
mod rolling;
mod shared;
