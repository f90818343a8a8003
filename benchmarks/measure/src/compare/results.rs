//! The tables that set the figures of one Flotilla node beside its peers'.

use super::cases::Case;
use super::peer::Peer;
use super::rounds::{Figure, Rounds};
use crate::page::{shown, table};

/// One load on each broker. Broker 0 is Flotilla.
pub(super) struct Row {
    pub(super) case: &'static Case,
    pub(super) brokers: Vec<Rounds>,
}

impl Row {
    pub(super) fn new(case: &'static Case, brokers: usize) -> Self {
        Self {
            case,
            brokers: vec![Rounds::default(); brokers],
        }
    }

    /// Flotilla's figure, and its ratio to that of each peer.
    fn cells(&self, figure: Figure, digits: usize) -> String {
        let own = &self.brokers[0];
        let mut cells = vec![shown(own.median(figure), digits)];
        cells.extend(
            self.brokers[1..]
                .iter()
                .map(|peer| own.ratio(peer, figure).shown()),
        );
        cells.join(" | ")
    }
}

/// The headings of the columns with ratios.
fn ratio_headings(brokers: &[Peer]) -> String {
    let peers = brokers[1..].iter();
    peers.map(|peer| format!(" | ÷ {}", peer.name)).collect()
}

pub(super) fn latency_table(brokers: &[Peer], rows: &[Row]) -> String {
    let lines = rows.iter().map(|row| {
        let cells = row.cells(|run| run.p99_ms, 2);
        format!("{} | {cells}", row.case.name)
    });
    table(&format!("`--only` | p99 ms{}", ratio_headings(brokers)), lines)
}

/// The tables of CPU time and of memory, and the runs that failed.
pub(super) fn tables(brokers: &[Peer], rows: &[Row]) -> String {
    let peers = ratio_headings(brokers);
    let cpu = rows.iter().map(|row| {
        let cells = row.cells(|run| run.cpu_us, 2);
        let rate = shown(row.brokers[0].median(|run| run.per_second), 0);
        format!("{} | {cells} | {rate}", row.case.title)
    });
    let bytes: Figure = |run| run.connection_bytes;
    let idle = rows.iter().filter(|row| row.brokers[0].median(bytes).is_some());
    let memory = idle.map(|row| format!("{} | {}", row.case.title, row.cells(bytes, 0)));

    let mut text = table(&format!("load | CPU µs{peers} | per second"), cpu);
    text += &table(&format!("idle after | bytes for each connection{peers}"), memory);
    for row in rows {
        for (broker, rounds) in brokers.iter().zip(&row.brokers) {
            text += &rounds.failure_note(&broker.name, row.case.name);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::cases::Cost;
    use super::super::rounds::Figures;
    use super::*;
    use crate::bench::Report;

    const CASE: Case = Case {
        name: "case",
        title: "Title",
        load: "pairs",
        cost: Cost::Whole,
        is_secured: false,
    };

    /// The tables for rounds with the CPU time of Flotilla and of the rival, and the rival's
    /// losses.
    fn tables_of(rounds: &[(f64, f64, u64)]) -> String {
        let brokers = ["Flotilla=a b", "FlashMQ 1=a b"].map(|text| Peer::parse(text).unwrap());
        let mut row = Row::new(&CASE, 2);
        let run = |cpu: f64, lost: u64| {
            let report =
                json!({"broker": {"cpu_us_per_message": cpu}, "delivered_per_second": 1, "lost": lost});
            Ok(Figures::of(&Report::new(report)?, Cost::Whole))
        };
        for (own, other, lost) in rounds {
            row.brokers[0].add(run(*own, 0));
            row.brokers[1].add(run(*other, *lost));
        }
        tables(&brokers, &[row])
    }

    #[test]
    fn ratios_are_taken_within_each_round() {
        let text = tables_of(&[(1.0, 10.0, 0), (9.0, 10.0, 0), (2.0, 4.0, 0)]);
        assert!(text.contains("| Title | 2.00 | 0.50 (0.10–0.90) |"), "{text}");
    }

    #[test]
    fn a_run_that_loses_messages_has_no_ratio() {
        let text = tables_of(&[(1.0, 1.0, 7), (3.0, 10.0, 0)]);
        assert!(text.contains("| 0.30 (0.30–0.30) |"), "{text}");
        assert!(
            text.contains("FlashMQ 1 failed in `case`: 7 messages were lost"),
            "{text}"
        );
    }
}
