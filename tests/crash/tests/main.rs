//! Real processes are killed under load, and must keep every promise to their clients.

mod architectures;
mod connections;
mod one_node;
mod three_nodes;
