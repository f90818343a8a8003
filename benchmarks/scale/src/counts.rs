//! The rows of the result.

use serde::Serialize;
use simulator::{Counts, METRICS};

/// The cost of one operation.
#[derive(Serialize)]
pub(crate) struct Row {
    name: &'static str,
    /// One figure for each of [`METRICS`], in order. The row of the fleet also has the memory.
    figures: Vec<Figure>,
}

#[derive(Serialize)]
struct Figure {
    /// Sum of all nodes.
    cluster: f64,
    /// Highest value of a node.
    busiest: f64,
}

impl Row {
    /// Divides the work of each node by the number of operations.
    pub(crate) fn new(name: &'static str, work: &[Counts], operations: usize) -> Self {
        let mut row = Self {
            name,
            figures: Vec::new(),
        };
        for metric in 0..METRICS.len() {
            row.push(work.iter().map(|node| node[metric]), operations);
        }
        row
    }

    /// Adds the growth of each node's memory.
    pub(crate) fn with_memory(mut self, before: &[f64], after: &[f64], devices: usize) -> Self {
        let growth = after.iter().zip(before).map(|(after, before)| after - before);
        self.push(growth, devices);
        self
    }

    fn push(&mut self, nodes: impl Iterator<Item = f64> + Clone, operations: usize) {
        self.figures.push(Figure {
            cluster: nodes.clone().sum::<f64>() / operations as f64,
            busiest: nodes.fold(0.0, f64::max) / operations as f64,
        });
    }
}

/// Subtracts `factor` times `part` from the counts of each node.
pub(crate) fn subtract(counts: &mut [Counts], part: &[Counts], factor: f64) {
    for (count, part) in counts.iter_mut().flatten().zip(part.iter().flatten()) {
        *count -= part * factor;
    }
}
