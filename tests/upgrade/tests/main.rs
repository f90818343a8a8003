//! Compatibility with older versions: their data directories, and clusters in which both run.

mod configured;
mod data;
mod joining;
mod missing_member;
mod queries;
mod rolling;
mod shared;
mod support;
