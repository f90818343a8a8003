//! The chart of the curve: CPU and latency side by side, against the rate on a logarithmic axis.

use super::curve::{Curve, Point};

/// Colours that colour-blind readers can tell apart (Okabe and Ito).
const COLOURS: [&str; 4] = ["#0072b2", "#009e73", "#e69f00", "#cc79a7"];
const RATE_TICKS: [f64; 4] = [100.0, 500.0, 2000.0, 5000.0];
const PANEL_WIDTH: f64 = 320.0;
const TOP: f64 = 76.0;
const BOTTOM: f64 = 276.0;

struct Panel {
    title: &'static str,
    left: f64,
    figure: fn(&Point) -> f64,
    /// The marks of the vertical axis, from its bottom to its top.
    ticks: &'static [f64],
    scale: fn(f64) -> f64,
}

const PANELS: [Panel; 2] = [
    Panel {
        title: "CPU cores, three nodes together",
        left: 56.0,
        figure: |point| point.cores,
        ticks: &[0.0, 0.5, 1.0, 1.5, 2.0],
        scale: |value| value,
    },
    Panel {
        title: "p99 of acknowledgements, ms",
        left: 466.0,
        figure: |point| point.p99_ms,
        ticks: &[0.2, 2.0, 20.0, 200.0, 2000.0],
        scale: f64::ln,
    },
];

/// The chart has its own background, so that it is readable on a page of any colour.
pub(super) fn svg(curves: &[Curve]) -> String {
    let mut svg = "<svg xmlns='http://www.w3.org/2000/svg' width='820' viewBox='0 0 820 328' \
                   font-family='sans-serif' font-size='13' fill='#1f2328'>\n\
                   <title>CPU and latency against the rate of durable reports. Lower is better.</title>\n\
                   <rect width='820' height='328' rx='8' fill='#fff'/>\n"
        .to_owned();
    svg.extend(PANELS.iter().map(Panel::axes));
    for (place, (curve, colour)) in curves.iter().zip(COLOURS.iter().cycle()).enumerate() {
        let left = PANELS[0].left + 205.0 * place as f64;
        svg += &format!("<rect x='{left}' y='16' width='14' height='14' fill='{colour}'/>");
        svg += &text(left + 20.0, 28.0, "start", &curve.name);
        svg.extend(PANELS.iter().map(|panel| panel.line(curve, colour)));
    }
    svg + "</svg>\n"
}

impl Panel {
    fn x(&self, rate: f64) -> f64 {
        self.left + PANEL_WIDTH * fraction(rate, &RATE_TICKS, f64::ln)
    }

    fn y(&self, value: f64) -> f64 {
        BOTTOM - (BOTTOM - TOP) * fraction(value, self.ticks, self.scale)
    }

    fn axes(&self) -> String {
        let left = self.left;
        let mut svg = format!(
            "<g font-weight='bold'>{}</g>\n",
            text(left, TOP - 16.0, "start", self.title)
        );
        for &tick in self.ticks {
            svg += &format!(
                "<path d='M{left} {:.0}h{PANEL_WIDTH}' stroke='#d0d7de'/>",
                self.y(tick)
            );
            svg += &text(left - 8.0, self.y(tick) + 4.0, "end", &tick.to_string());
        }
        svg.extend(RATE_TICKS.map(|rate| text(self.x(rate), BOTTOM + 20.0, "middle", &rate.to_string())));
        svg + &text(
            left + PANEL_WIDTH / 2.0,
            BOTTOM + 40.0,
            "middle",
            "reports a second",
        )
    }

    fn line(&self, curve: &Curve, colour: &str) -> String {
        let mut path = String::new();
        let mut dots = String::new();
        for point in curve.points.iter().flatten() {
            let Some(rate) = point.step.rate_on_curve() else {
                continue;
            };
            let x = self.x(rate.into());
            let y = self.y((self.figure)(point));
            path += &format!("{x:.0},{y:.0} ");
            dots += &format!("<circle cx='{x:.0}' cy='{y:.0}' r='3' fill='{colour}'/>");
        }
        format!("<polyline points='{path}' fill='none' stroke='{colour}' stroke-width='2'/>{dots}\n")
    }
}

/// The position of a value on an axis, from 0 at its first tick to 1 at its last.
fn fraction(value: f64, ticks: &[f64], scale: fn(f64) -> f64) -> f64 {
    let first = scale(ticks[0]);
    ((scale(value) - first) / (scale(ticks[ticks.len() - 1]) - first)).clamp(0.0, 1.0)
}

fn text(x: f64, y: f64, anchor: &str, text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x='{x:.0}' y='{y:.0}' text-anchor='{anchor}'>{text}</text>\n")
}
