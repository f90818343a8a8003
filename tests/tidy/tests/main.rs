//! The rules for the source tree. One module for each kind.

mod builds;
mod crates;
mod files;
mod generated;
mod layers;
mod links;
mod support;
mod switches;
