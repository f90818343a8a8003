//! Reads a table from CSV as spreadsheets save it, from a JSON array of objects, or from JSON
//! lines. Rows are visited one by one, so that a large file needs little memory.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use serde_json::value::RawValue;

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Number of lines in which the column names are searched. Titles may stand above them.
const HEAD_LINES_MAX: usize = 20;
/// First characters that start a formula in a spreadsheet, and the one that prevents it.
const FORMULA_STARTS: [char; 6] = ['=', '+', '-', '@', '\t', '\''];

/// One row of a table.
pub(crate) struct Row {
    /// The line on which the row begins, counted from 1.
    pub(crate) line: usize,
    /// Values by column name. Names are in lower case with `_` between words. Values keep their
    /// blanks, unless the column names are padded, too. The items of a JSON list are separated by
    /// commas, and `null` is left out.
    pub(crate) values: BTreeMap<String, String>,
    pub(crate) is_csv: bool,
    /// Whether the row ends before the last named column.
    is_short: bool,
}

impl Row {
    /// The value of a column without surrounding blanks, and without the mark of [`csv_text`].
    pub(crate) fn get(&self, column: &str) -> Option<&str> {
        let value = self.values.get(column)?;
        if !self.is_csv {
            return Some(value);
        }
        let unmarked = value.strip_prefix('\'').filter(|rest| needs_mark(rest));
        Some(unmarked.unwrap_or(value.trim()))
    }

    /// Like `get`, for a value that is not empty.
    pub(crate) fn filled(&self, column: &str) -> Option<&str> {
        self.get(column).filter(|value| !value.is_empty())
    }

    /// Refuses values in other columns than these. A mistyped name must not lose data silently.
    /// Also refuses a short row, which may be a footer or the end of a file that was cut off.
    pub(crate) fn check_columns(&self, known: &[&str]) -> anyhow::Result<()> {
        ensure!(
            !self.is_short,
            "fewer values than column names: complete the line, or remove it"
        );
        let is_unknown =
            |column: &&String| !known.contains(&column.as_str()) && self.filled(column).is_some();
        let known_count = known
            .iter()
            .filter(|column| self.values.contains_key(**column))
            .count();
        match self.values.keys().find(is_unknown) {
            // The supposed column names may be a user with the name `user`, and its password.
            Some(_) if self.is_csv && known_count == 1 => bail!(
                "unknown column: begin the file with names out of {}",
                known.join(", ")
            ),
            Some(column) => bail!(
                "unknown column {column:?}: remove it, or name it one of {}",
                known.join(", ")
            ),
            None => Ok(()),
        }
    }
}

/// Marks a CSV value as text if a spreadsheet would run it as a formula, or if blanks at its ends
/// belong to it.
pub(crate) fn csv_text(value: String) -> String {
    match needs_mark(&value) {
        true => format!("'{value}"),
        false => value,
    }
}

fn needs_mark(value: &str) -> bool {
    value.starts_with(FORMULA_STARTS) || value.trim() != value
}

/// Whether a text is JSON, or CSV with one of these columns.
pub(crate) fn is_table(text: &str, key_columns: &[&str]) -> bool {
    is_json(text) || find_head(text, key_columns).is_some()
}

/// Visits each row. The line of column names is recognized by one of `key_columns`.
///
/// # Errors
/// The text is no table, or `visit` has failed. The error names the line.
pub(crate) fn for_each(
    text: &str,
    key_columns: &[&str],
    mut visit: impl FnMut(Row) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut visit = |row: Row| {
        let line = row.line;
        visit(row).with_context(|| format!("line {line}"))
    };
    match is_json(text) {
        true => from_json(text, &mut visit),
        false => from_csv(text, key_columns, &mut visit),
    }
}

type Visit<'a> = &'a mut dyn FnMut(Row) -> anyhow::Result<()>;

fn is_json(text: &str) -> bool {
    text.trim_start().starts_with(['[', '{'])
}

fn column_name(text: &str) -> String {
    text.trim()
        .trim_matches('"')
        .trim()
        .to_lowercase()
        .replace([' ', '-'], "_")
}

fn from_json(text: &str, visit: Visit<'_>) -> anyhow::Result<()> {
    let objects: Result<Vec<&RawValue>, _> = match text.trim_start().starts_with('[') {
        true => serde_json::from_str(text),
        false => serde_json::Deserializer::from_str(text).into_iter().collect(),
    };
    let (mut line, mut counted) = (1, 0);
    for object in objects.context("invalid JSON")? {
        // A raw value is a slice of the text.
        let start = object.get().as_ptr().addr() - text.as_ptr().addr();
        line += text[counted..start].matches('\n').count();
        counted = start;
        let Ok(Value::Object(fields)) = object.get().parse() else {
            bail!("line {line}: expected a JSON object for each entry");
        };
        let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
        let values = fields
            .map(|(name, value)| (column_name(&name), json_text(value)))
            .collect();
        visit(Row {
            line,
            values,
            is_csv: false,
            is_short: false,
        })?;
    }
    Ok(())
}

/// A JSON value as the text of a cell.
pub(crate) fn json_text(value: Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text,
        Value::Array(items) => items.into_iter().map(json_text).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// The number of the line with the column names, and its separator.
fn find_head(text: &str, key_columns: &[&str]) -> Option<(usize, char)> {
    text_file::lines(text)
        .take(HEAD_LINES_MAX)
        .find_map(|(number, line)| {
            let is_key = |name| key_columns.contains(&column_name(name).as_str());
            let separator = SEPARATORS
                .into_iter()
                .find(|separator| line.split(*separator).any(is_key))?;
            Some((number, separator))
        })
}

fn from_csv(text: &str, key_columns: &[&str], visit: Visit<'_>) -> anyhow::Result<()> {
    let (top, _) = text_file::lines(text).next().context("the file is empty")?;
    let (first, separator) = find_head(text, key_columns)
        .with_context(|| format!("line {top}: missing column names, such as `{}`", key_columns[0]))?;
    let table = text.splitn(first, '\n').last().unwrap_or_default();
    let table = without_blanks_before_quotes(table, separator);
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(separator as u8)
        .flexible(true)
        .from_reader(table.as_bytes());
    let head = reader.headers()?.clone();
    let names = column_names(&head).with_context(|| format!("line {first}"))?;
    let is_padded = head.iter().skip(1).any(|name| name.starts_with(' '));
    let has_odd_quotes = table.matches('"').count() % 2 == 1;
    for record in reader.records() {
        let record = record?;
        // Joined files repeat the column names.
        if record == head || record.iter().all(|value| value.trim().is_empty()) {
            continue;
        }
        let (byte, line) = record.position().map_or((0, 1), |position| {
            (position.byte() as usize, position.line() as usize)
        });
        // The position is the end of the previous record, which may be followed by empty lines.
        let empty = table[byte..].lines().take_while(|line| line.is_empty()).count();
        let line = first - 1 + line + empty;
        if has_odd_quotes && record.iter().any(|value| value.contains('\n')) {
            bail!("line {line}: missing closing double quote");
        }
        ensure!(
            record
                .iter()
                .skip(names.len())
                .all(|value| value.trim().is_empty()),
            "line {line}: more values than column names: put values that contain {separator:?} in double quotes"
        );
        let values = record
            .iter()
            .map(|value| if is_padded { value.trim() } else { value }.to_owned());
        visit(Row {
            line,
            values: names.iter().cloned().zip(values).collect(),
            is_csv: true,
            is_short: names.iter().skip(record.len()).any(|name| !name.is_empty()),
        })?;
    }
    Ok(())
}

fn column_names(head: &csv::StringRecord) -> anyhow::Result<Vec<String>> {
    let names: Vec<String> = head.iter().map(column_name).collect();
    let mut seen = std::collections::BTreeSet::new();
    match names.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
        Some(name) => bail!("two columns are named {name:?}: remove one"),
        None => Ok(names),
    }
}

/// Removes blanks between a separator and a quote. Otherwise, the crate `csv` would treat the quote
/// as part of the value.
fn without_blanks_before_quotes(text: &str, separator: char) -> String {
    // Every second piece is quoted text, and is not changed.
    let pieces = text.split('"').enumerate().map(|(index, piece)| {
        let trimmed = piece.trim_end_matches(' ');
        let is_before_value = trimmed.is_empty() || trimmed.ends_with([separator, '\n']);
        if index % 2 == 0 && is_before_value {
            trimmed
        } else {
            piece
        }
    });
    pieces.collect::<Vec<_>>().join("\"")
}
