//! `cargo xtask compare --owners`: the cost of idempotency keys and stored claims on three nodes.

mod api;
mod claims;
mod keys;

use std::time::Duration;

use anyhow::Result;

use super::Compared;
use super::rounds::{Figure, Rounds};
use crate::bench::Bench;
use crate::nodes::Nodes;

const NODES: usize = 3;

/// Measures keys and claims, each on a new cluster. A message that passes after a removal is a
/// failure.
#[tokio::main]
pub(super) async fn run(bench: &Bench, rounds: u64) -> Result<Compared> {
    let start = || Nodes::start(&bench.flotilla, NODES, "");
    let length = Duration::from_secs(bench.seconds);
    let key_tables = keys::measure(start()?, length, rounds).await?;
    let mut compared = claims::measure(start()?, bench, rounds).await?;
    compared.tables.insert_str(0, &key_tables);
    Ok(compared)
}

/// The time in milliseconds that this percentage of the times does not exceed.
fn percentile_ms(times: &[Duration], percent: usize) -> Option<f64> {
    let mut sorted = times.to_vec();
    sorted.sort_unstable();
    let rank = (sorted.len() * percent).div_ceil(100);
    Some(sorted.get(rank.checked_sub(1)?)?.as_secs_f64() * 1e3)
}

/// The cells with the ratios of CPU time, rate and p99.
fn ratios(own: &Rounds, other: &Rounds) -> String {
    let figures: [Figure; 3] = [|run| run.cpu_us, |run| run.per_second, |run| run.p99_ms];
    figures.map(|figure| own.ratio(other, figure).shown()).join(" | ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_the_time_at_its_rank() {
        let times = Vec::from_iter((1..=200).rev().map(Duration::from_secs));
        assert_eq!(percentile_ms(&times, 50), Some(100_000.0));
        assert_eq!(percentile_ms(&times, 99), Some(198_000.0));
        assert_eq!(percentile_ms(&[], 99), None);
    }
}
