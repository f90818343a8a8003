//! `cargo xtask compare --owners`: the cost of stored claims on three nodes.

mod claims;

use anyhow::Result;

use super::Compared;
use crate::bench::Bench;
use crate::nodes::Nodes;

const NODES: usize = 3;

/// A message that passes after a removal is a failure.
#[tokio::main]
pub(super) async fn run(bench: &Bench, rounds: u64) -> Result<Compared> {
    claims::measure(Nodes::start(&bench.flotilla, NODES, "")?, bench, rounds).await
}
