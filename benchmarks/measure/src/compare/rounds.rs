//! The figures of one load on one broker or cluster, round by round.

use anyhow::Result;

use super::cases::Cost;
use crate::bench::{Report, median};
use crate::page::{one_line, shown};

/// The figures of one run. A load may lack some, and a failed run has none.
#[derive(Clone, Copy, Default)]
pub(super) struct Figures {
    pub(super) cpu_us: Option<f64>,
    pub(super) per_second: Option<f64>,
    pub(super) p99_ms: Option<f64>,
    pub(super) connection_bytes: Option<f64>,
}

pub(super) type Figure = fn(&Figures) -> Option<f64>;

impl Figures {
    pub(super) fn of(report: &Report, cost: Cost) -> Self {
        let number = |pointer| report.number(pointer).ok();
        let throughput = match cost {
            Cost::Whole => report.throughput(None).ok(),
            Cost::FirstPhase => report.throughput(Some(0)).ok(),
        };
        Self {
            cpu_us: throughput.map(|throughput| throughput.cpu_us),
            per_second: throughput.map(|throughput| throughput.per_second),
            p99_ms: number("/latency_us/p99").map(|micros| micros / 1e3),
            connection_bytes: number("/resident_bytes_per_connection"),
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Rounds {
    pub(super) runs: Vec<Figures>,
    /// The first failure of a run.
    pub(super) failure: Option<String>,
}

impl Rounds {
    /// Adds a run. Returns a line that describes it.
    pub(super) fn add(&mut self, run: Result<Figures>) -> String {
        match run {
            Ok(figures) => {
                self.runs.push(figures);
                format!(
                    "{} µs CPU, {} per second, p99 {} ms",
                    shown(figures.cpu_us, 3),
                    shown(figures.per_second, 0),
                    shown(figures.p99_ms, 3)
                )
            }
            Err(error) => {
                self.runs.push(Figures::default());
                self.failure.get_or_insert_with(|| one_line(&error));
                format!("{error:#}")
            }
        }
    }

    pub(super) fn median(&self, figure: Figure) -> Option<f64> {
        median(self.runs.iter().filter_map(figure))
    }

    /// Divides by the other's figure within each round. Rounds that lack a figure are left out.
    pub(super) fn ratio(&self, other: &Self, figure: Figure) -> Ratios {
        let divide = |(own, other)| Some(figure(own)? / figure(other).filter(|other| *other > 0.0)?);
        Ratios(self.runs.iter().zip(&other.runs).filter_map(divide).collect())
    }

    /// The paragraph about a failure, if there was one.
    pub(super) fn failure_note(&self, broker: &str, load: &str) -> String {
        let note = |failure| format!("\n{broker} failed in `{load}`: {failure}\n");
        self.failure.as_ref().map(note).unwrap_or_default()
    }
}

/// One ratio for each round.
pub(super) struct Ratios(pub(super) Vec<f64>);

impl Ratios {
    /// The median and the range.
    pub(super) fn shown(&self) -> String {
        let Some(median) = median(self.0.iter().copied()) else {
            return "-".to_owned();
        };
        let least = self.0.iter().copied().fold(median, f64::min);
        let most = self.0.iter().copied().fold(median, f64::max);
        format!("{median:.2} ({least:.2}–{most:.2})")
    }
}
