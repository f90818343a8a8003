//! Reads the series of this node's own `/metrics`.

use std::collections::HashMap;

pub(super) struct Series<'a> {
    /// The text behind the opening brace.
    labels: &'a str,
    pub(super) value: f64,
}

/// The series by the name of their metric.
pub(super) type Scrape<'a> = HashMap<&'a str, Vec<Series<'a>>>;

pub(super) fn parse(text: &str) -> Scrape<'_> {
    let mut scrape = Scrape::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        if let Some((series, value)) = line.rsplit_once(' ')
            && let Ok(value) = value.parse()
        {
            let (metric, labels) = series.split_once('{').unwrap_or((series, ""));
            scrape.entry(metric).or_default().push(Series { labels, value });
        }
    }
    scrape
}

impl Series<'_> {
    /// The value of a label, without its escapes.
    pub(super) fn label(&self, wanted: &str) -> Option<String> {
        let mut rest = self.labels;
        loop {
            let (name, quoted) = rest.split_once("=\"")?;
            let mut characters = quoted.chars();
            let mut value = String::new();
            loop {
                value.push(match characters.next()? {
                    '"' => break,
                    '\\' => match characters.next()? {
                        'n' => '\n',
                        escaped => escaped,
                    },
                    plain => plain,
                });
            }
            if name.trim_start_matches(',') == wanted {
                return Some(value);
            }
            rest = characters.as_str();
        }
    }
}
