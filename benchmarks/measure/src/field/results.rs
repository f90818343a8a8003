//! The verdict on each case, and the table of all.

use super::cases::Case;
use crate::page;

/// The part of Mosquitto's messages that Flotilla has to move in each direction.
const PART_MIN: f64 = 0.9;

/// The distinct messages of one run.
#[derive(Clone, Copy)]
pub(super) struct Moved {
    /// The rate to the device, until its queue was empty.
    pub(super) per_minute: f64,
    /// Messages that the device lacks, although it has later ones.
    pub(super) skipped: usize,
    /// Messages from the device that have reached the back end.
    pub(super) readings: f64,
}

impl Moved {
    /// The mean of several runs, with the losses of all.
    pub(super) fn mean(runs: &[Self]) -> Self {
        let mean = |of: fn(&Self) -> f64| runs.iter().map(of).sum::<f64>() / runs.len() as f64;
        Self {
            per_minute: mean(|run| run.per_minute),
            skipped: runs.iter().map(|run| run.skipped).sum(),
            readings: mean(|run| run.readings),
        }
    }
}

pub(super) struct Comparison {
    pub(super) case: Case,
    pub(super) ours: Moved,
    pub(super) theirs: Moved,
}

impl Comparison {
    /// Whether Flotilla has lost nothing, and has moved enough. A run without any message fails.
    pub(super) fn keeps_up(&self) -> bool {
        let is_enough = |ours: f64, theirs: f64| ours > 0.0 && ours >= PART_MIN * theirs;
        self.ours.skipped == 0
            && is_enough(self.ours.per_minute, self.theirs.per_minute)
            && is_enough(self.ours.readings, self.theirs.readings)
    }
}

pub(super) fn table(comparisons: &[Comparison], peer: &str) -> String {
    let rate = |moved: &Moved| match moved.skipped {
        0 => format!("{:.0}", moved.per_minute),
        skipped => format!("{:.0}, {skipped} lost", moved.per_minute),
    };
    let row = |comparison: &Comparison| {
        let Comparison { case, ours, theirs } = comparison;
        let verdict = if comparison.keeps_up() { "yes" } else { "no" };
        format!(
            "{case} | {} | {} | {:.0} | {:.0} | {verdict}",
            rate(ours),
            rate(theirs),
            ours.readings,
            theirs.readings
        )
    };
    let heading =
        format!("case | messages a minute: Flotilla | {peer} | readings: Flotilla | {peer} | keeps up");
    page::table(&heading, comparisons.iter().map(row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_or_too_little_in_either_direction_fails_a_case() {
        let case = crate::field::cases::all()[0];
        let moved = |per_minute, skipped, readings| Moved {
            per_minute,
            skipped,
            readings,
        };
        let keeps_up = |ours, theirs| Comparison { case, ours, theirs }.keeps_up();
        let theirs = moved(100.0, 0, 30.0);
        assert!(keeps_up(moved(91.0, 0, 28.0), theirs));
        for ours in [moved(89.0, 0, 30.0), moved(100.0, 1, 30.0), moved(100.0, 0, 26.0)] {
            assert!(!keeps_up(ours, theirs));
        }
        assert!(!keeps_up(moved(0.0, 0, 0.0), moved(0.0, 0, 0.0)));
    }
}
