//! Formats values as tables and lists for the terminal.

use std::fmt::Write as _;

/// Formats rows below a header. Columns are as wide as their widest cell, and two spaces apart.
/// Cells are escaped with [`plain`].
pub fn table<const COLUMNS: usize>(head: [&str; COLUMNS], rows: Vec<[String; COLUMNS]>) -> String {
    let mut all = vec![head.map(str::to_owned)];
    all.extend(rows.iter().map(|row| row.each_ref().map(|cell| plain(cell))));
    let widths: [usize; COLUMNS] = std::array::from_fn(|column| {
        let cells = all.iter().map(|row| row[column].chars().count());
        cells.max().unwrap_or(0)
    });
    let mut text = String::new();
    for row in &all {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{}", cells.collect::<Vec<_>>().join("  ").trim_end());
    }
    text
}

/// Formats pairs of names and values, one per line. Values are escaped with [`plain`].
pub fn facts(facts: &[(&str, String)]) -> String {
    let width = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = facts
        .iter()
        .map(|(name, value)| format!("{name:width$}  {}\n", plain(value)));
    lines.collect()
}

/// A value that a table can show.
pub trait Cell {
    /// The value as text. Empty if it is missing.
    fn text(&self) -> String;
}

impl Cell for bool {
    fn text(&self) -> String {
        if *self { "yes" } else { "no" }.to_owned()
    }
}

impl<T: Cell> Cell for Option<T> {
    fn text(&self) -> String {
        self.as_ref().map(T::text).unwrap_or_default()
    }
}

macro_rules! displayed {
    ($($kind:ty),+) => {
        $(impl Cell for $kind {
            fn text(&self) -> String {
                self.to_string()
            }
        })+
    };
}

displayed!(String, u8, u16, u32, u64, usize);

/// Formats a value. Missing and empty values become `-`. Others are escaped with [`plain`].
pub fn cell(value: &impl Cell) -> String {
    match value.text() {
        text if text.is_empty() => "-".to_owned(),
        text => plain(&text),
    }
}

/// Escapes control characters, line breaks and direction marks. Clients choose their own names, and
/// could otherwise control the terminal or forge a line.
pub fn plain(text: &str) -> String {
    text_file::escape(text, &[]).into_owned()
}

/// Formats a number of seconds with two units at the most: 5400 becomes `1h30m`.
pub fn span(seconds: Option<impl Into<i128>>) -> String {
    let Some(seconds) = seconds.map(Into::into) else {
        return "-".to_owned();
    };
    let sign = if seconds < 0 { "-" } else { "" };
    let seconds = seconds.unsigned_abs();
    let parts = [
        (seconds / 86_400, "d"),
        (seconds / 3600 % 24, "h"),
        (seconds / 60 % 60, "m"),
        (seconds % 60, "s"),
    ];
    let known: Vec<String> = parts
        .iter()
        .filter(|(count, _)| *count > 0)
        .take(2)
        .map(|(count, unit)| format!("{count}{unit}"))
        .collect();
    if known.is_empty() {
        "0s".to_owned()
    } else {
        format!("{sign}{}", known.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_cells() {
        let rows = vec![
            ["häfen".to_owned(), "1".to_owned()],
            ["a".to_owned(), String::new()],
        ];
        assert_eq!(table(["NAME", "N"], rows), "NAME   N\nhäfen  1\na\n");
    }

    #[test]
    fn control_characters_are_escaped() {
        let (text, escaped) = ("a\u{1b}\n\u{202e}".to_owned(), r"a\u001b\u000a\u202e");
        assert_eq!(cell(&text), escaped);
        assert_eq!(facts(&[("a", text.clone())]), format!("a  {escaped}\n"));
        assert_eq!(table(["A"], vec![[text]]), format!("A\n{escaped}\n"));
        assert_eq!([cell(&None::<u8>), cell(&true), cell(&7_u8)], ["-", "yes", "7"]);
    }

    #[test]
    fn spans_have_two_units_at_the_most() {
        let shown: Vec<String> = [0, 59, 5400, 90_061, -30]
            .iter()
            .map(|seconds| span(Some(*seconds)))
            .collect();
        assert_eq!(shown, ["0s", "59s", "1h30m", "1d1h", "-30s"]);
        assert_eq!(span(None::<u64>), "-");
    }
}
