//! The bar chart of the habits: CPU and latency side by side.

use clap::ValueEnum;

use super::COMPARED_NODES;
use super::load::Habit;
use super::results::{Results, Series};

/// Colours that colour-blind readers can tell apart (Okabe and Ito).
const COLOURS: [&str; 4] = ["#0072b2", "#e69f00", "#009e73", "#cc79a7"];
const WIDTH: usize = 820;
const TOP: usize = 76;
const BAR_PITCH: usize = 17;
const BAR_LENGTH_MAX: f64 = 270.0;

struct Panel {
    title: &'static str,
    left: usize,
    digits: usize,
    figure: fn(&Series) -> Option<f64>,
    /// Bars end here, so that an overloaded broker does not flatten the others.
    cut_at: f64,
}

const PANELS: [Panel; 2] = [
    Panel {
        title: "CPU cores, three nodes together",
        left: 140,
        digits: 2,
        figure: |series| series.cores(),
        cut_at: f64::INFINITY,
    },
    Panel {
        title: "p99 of acknowledgements, ms",
        left: 480,
        digits: 0,
        figure: |series| series.p99_ms(),
        cut_at: 200.0,
    },
];

/// The chart has its own background, so that it is readable on a page of any colour.
pub(super) fn svg(results: &Results) -> String {
    let habits = Habit::value_variants();
    let height = group_top(results, habits.len());
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' viewBox='0 0 {WIDTH} {height}' \
         font-family='sans-serif' font-size='13' fill='#1f2328'>\n\
         <title>CPU and latency of a fleet's habits. Shorter bars are better.</title>\n\
         <rect width='{WIDTH}' height='{height}' rx='8' fill='#fff'/>\n"
    );
    for (broker, (name, _)) in results.brokers.iter().enumerate() {
        svg += &bar(PANELS[0].left + 170 * broker, 16, 14, broker, name);
    }
    for (row, habit) in habits.iter().enumerate() {
        svg += &text(16, group_top(results, row), habit.title());
    }
    for panel in &PANELS {
        svg += &panel.draw(results);
    }
    svg + "</svg>\n"
}

impl Panel {
    fn draw(&self, results: &Results) -> String {
        let mut bars = Vec::new();
        for (row, habit) in Habit::value_variants().iter().enumerate() {
            for broker in 0..results.brokers.len() {
                let top = group_top(results, row) + broker * BAR_PITCH;
                bars.push((top, broker, results.series(broker, COMPARED_NODES, *habit)));
            }
        }
        let values = bars.iter().filter_map(|(_, _, series)| (self.figure)(series));
        let most = values.fold(0.0, f64::max).min(self.cut_at);
        let mut svg = format!(
            "<g font-weight='bold'>{}</g>\n",
            text(self.left, TOP - 26, self.title)
        );
        for (top, broker, series) in bars {
            let Some(value) = (self.figure)(&series) else {
                svg += &text(self.left, top, series.absence);
                continue;
            };
            let length = (value.min(most) / most * BAR_LENGTH_MAX).ceil() as usize;
            let mark = if value > most { "… " } else { "" };
            svg += &bar(
                self.left,
                top,
                length,
                broker,
                &format!("{mark}{value:.*}", self.digits),
            );
        }
        svg
    }
}

fn group_top(results: &Results, row: usize) -> usize {
    TOP + row * (results.brokers.len() + 1) * BAR_PITCH
}

fn bar(left: usize, top: usize, length: usize, broker: usize, label: &str) -> String {
    let colour = COLOURS[broker % COLOURS.len()];
    format!("<rect x='{left}' y='{top}' width='{length}' height='14' fill='{colour}'/>")
        + &text(left + length + 5, top, label)
}

fn text(left: usize, top: usize, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{left}' y='{}'>{text}</text>\n", top + 12)
}
