//! A run as an SVG image. Its colours can be read on light and on dark pages.

use super::results::{RunResults, Sample};

const LEFT: f64 = 50.0;
const WIDTH: f64 = 700.0;
const TOP: f64 = 70.0;
/// Height of a panel, and of the curve below its title.
const PANEL: f64 = 115.0;
const CURVE: f64 = 85.0;
const BOTTOM: f64 = TOP + 3.0 * PANEL;
const POINTS_MAX: usize = 350;
/// Least distance between the labels of two steps.
const LABEL_GAP: f64 = 16.0;
const GREY: &str = "#7b838d";

struct Curve {
    title: &'static str,
    colour: &'static str,
    value: fn(&Sample) -> f64,
}

const CURVES: [Curve; 3] = [
    Curve {
        title: "connected devices, thousands",
        colour: "#2f81f7",
        value: |sample| sample.connected as f64 / 1000.0,
    },
    Curve {
        title: "memory of all nodes, GiB",
        colour: "#2b9a4b",
        value: |sample| (sample.resident_bytes >> 20) as f64 / 1024.0,
    },
    Curve {
        title: "slowest PINGRESP, ms",
        colour: "#d2691e",
        value: |sample| sample.slowest_ping_ms as f64,
    },
];

pub(super) fn svg(results: &RunResults) -> String {
    let end = results.samples.last().map_or(1.0, |sample| sample.seconds);
    let x_of = |seconds: f64| LEFT + WIDTH * seconds / end;
    let mut lines = vec![
        r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 820 440">"#.to_owned(),
        format!("<title>{}</title>", results.title()),
        format!(r#"<g font-family="sans-serif" font-size="12" fill="{GREY}">"#),
    ];
    let mut label_x = 0.0;
    for step in results.steps.iter().skip(1) {
        let x = x_of(step.begun_seconds);
        label_x = x.max(label_x + LABEL_GAP);
        lines.push(rule(&format!(
            "M{x:.0} {BOTTOM}V{TOP}L{label_x:.0} {}",
            TOP - 8.0
        )));
        let place = format!("translate({:.0} {}) rotate(-55)", label_x + 4.0, TOP - 9.0);
        lines.push(format!(r#"<text transform="{place}">{}</text>"#, step.name));
    }
    for seconds in (0..=end as usize).step_by(round_up(end / 10.0) as usize) {
        lines.push(label(
            x_of(seconds as f64),
            BOTTOM + 18.0,
            "middle",
            &format!("{seconds} s"),
        ));
    }
    for (number, curve) in (1..).zip(&CURVES) {
        lines.extend(panel(
            curve,
            &results.samples,
            TOP + f64::from(number) * PANEL,
            x_of,
        ));
    }
    lines.join("\n") + "\n</g></svg>\n"
}

fn panel(curve: &Curve, samples: &[Sample], base: f64, x_of: impl Fn(f64) -> f64) -> [String; 5] {
    let highest = |samples: &[Sample]| samples.iter().map(curve.value).fold(0.0, f64::max);
    let scale = round_up(highest(samples));
    let mut points = String::new();
    for group in samples.chunks(samples.len() / POINTS_MAX + 1) {
        let y = base - CURVE * highest(group) / scale;
        points += &format!("{:.0},{y:.0} ", x_of(group[0].seconds));
    }
    let top = base - CURVE;
    let Curve { title, colour, .. } = curve;
    [
        rule(&format!("M{LEFT} {top}h{WIDTH}M{LEFT} {base}h{WIDTH}")),
        label(LEFT - 6.0, top + 4.0, "end", &scale.to_string()),
        label(LEFT - 6.0, base + 4.0, "end", "0"),
        format!(r#"<text x="{LEFT}" y="{top}" dx="8" dy="-7" fill="{colour}">{title}</text>"#),
        format!(r#"<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="1.5"/>"#),
    ]
}

fn rule(path: &str) -> String {
    format!(r#"<path d="{path}" fill="none" stroke="{GREY}" stroke-opacity=".35"/>"#)
}

fn label(x: f64, y: f64, anchor: &str, text: &str) -> String {
    format!(r#"<text x="{x:.0}" y="{y:.0}" text-anchor="{anchor}">{text}</text>"#)
}

/// The next positive integer with one significant digit.
fn round_up(value: f64) -> f64 {
    let value = (value.ceil() as u64).max(1);
    value.next_multiple_of(10_u64.pow(value.ilog10())) as f64
}
