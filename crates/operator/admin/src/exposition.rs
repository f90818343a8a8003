//! Metrics that are computed for each scrape, written with the exporter's formatter.
//!
//! They bypass its recorder. That would round counters of seconds down to whole numbers, and keep
//! the series of a deleted stream.

use std::fmt::{Display, Write};

use metrics_exporter_prometheus::formatting::{sanitize_label_value, write_help_line, write_type_line};

/// The labels of a series. They are escaped once, for all metrics that have them.
#[derive(Default)]
pub(crate) struct Labels(String);

/// Makes labels from their names and values.
pub(crate) fn labels(pairs: &[(&str, &str)]) -> Labels {
    let pairs = pairs.iter().map(|(name, value)| {
        // The formatter takes a backslash for the start of an escape sequence, so that `a\b` and
        // `a\\b` would become the same series. It leaves pairs of backslashes as they are.
        let value = sanitize_label_value(&value.replace('\\', r"\\"));
        format!("{name}=\"{value}\"")
    });
    Labels(format!("{{{}}}", Vec::from_iter(pairs).join(",")))
}

/// Appends the description and the type of a metric. Names of counters end with `_total`.
pub(crate) fn head(text: &mut String, name: &str, help: &str) {
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    write_help_line(text, name, None, None, help);
    write_type_line(text, name, None, None, kind);
}

/// Appends one series of the metric whose [`head`] is the last one.
pub(crate) fn series(text: &mut String, name: &str, labels: &Labels, value: impl Display) {
    // Writing to a String cannot fail.
    _ = writeln!(text, "{name}{} {value}", labels.0);
}

/// Appends a metric without labels, if it has a value.
pub(crate) fn sample(text: &mut String, name: &str, help: &str, value: Option<impl Display>) {
    if let Some(value) = value {
        head(text, name, help);
        series(text, name, &Labels::default(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_exact_and_names_decide_the_type() {
        let mut text = String::new();
        sample(&mut text, "a_seconds_total", "A.", Some(0.25));
        sample(&mut text, "b_bytes", "B.", Some(u64::MAX));
        sample(&mut text, "c_bytes", "C.", None::<u64>);
        assert_eq!(
            text,
            "# HELP a_seconds_total A.\n# TYPE a_seconds_total counter\na_seconds_total 0.25\n\
             # HELP b_bytes B.\n# TYPE b_bytes gauge\nb_bytes 18446744073709551615\n"
        );
    }

    #[test]
    fn label_values_keep_each_backslash() {
        for (value, escaped) in [
            (r"a\b", r"a\\b"),
            (r"a\\b", r"a\\\\b"),
            (r#"a\"b"#, r#"a\\\"b"#),
            ("a\\\nb\\", r"a\\\nb\\"),
        ] {
            let mut text = String::new();
            series(&mut text, "m", &labels(&[("name", value)]), 1);
            assert_eq!(text, format!("m{{name=\"{escaped}\"}} 1\n"));
        }
    }
}
