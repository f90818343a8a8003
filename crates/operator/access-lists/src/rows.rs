//! Reads a table from CSV as spreadsheets save it, from a JSON array of objects, or from JSON
//! lines. Rows are visited one by one, so that a large file needs little memory.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::{NAMED_MAX, some_of, spreadsheet};

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// Number of lines in which the column names are searched. Titles may stand above them.
const HEAD_LINES_MAX: usize = 20;

/// One row of a table.
#[derive(Default)]
pub struct Row {
    /// The line on which the row begins, counted from 1.
    pub line: usize,
    /// Values by column name. Names are in lower case with `_` between words. Values keep their
    /// blanks, unless the column names are padded, too. The items of a JSON list are separated by
    /// commas, and `null` is left out.
    pub values: BTreeMap<String, String>,
    /// Whether the row comes from CSV, and not from JSON.
    pub is_csv: bool,
    /// Whether the row ends before the last named column.
    is_short: bool,
    /// The columns with a value but without a name, counted from 1.
    unnamed_columns: Vec<usize>,
    /// The values that an export has marked as text, without their marks.
    unmarked: BTreeMap<String, String>,
}

impl Row {
    /// The value of a column without surrounding blanks, and without the mark of an export.
    pub fn get(&self, column: &str) -> Option<&str> {
        let value = self.values.get(column)?;
        if !self.is_csv {
            return Some(value);
        }
        Some(self.unmarked.get(column).map_or(value.trim(), String::as_str))
    }

    /// Like `get`, for a value that is not empty.
    pub fn filled(&self, column: &str) -> Option<&str> {
        self.get(column).filter(|value| !value.is_empty())
    }

    /// Refuses a long number that a spreadsheet has rounded, and its error values. The error leaves
    /// out the value, which may be a password.
    pub fn check_intact(&self, column: &str) -> anyhow::Result<()> {
        let Some(value) = self.values.get(column).filter(|_| self.is_csv) else {
            return Ok(());
        };
        ensure!(
            !spreadsheet::looks_rounded(value),
            "`{column}` was rounded by a spreadsheet: format the column as text, and fill it again"
        );
        ensure!(
            !spreadsheet::is_error(value),
            "`{column}` is an error value of a spreadsheet, like #N/A: correct its formula"
        );
        Ok(())
    }

    /// Removes columns by name, and unnamed ones by number.
    fn skip(&mut self, columns: &[String]) {
        self.values.retain(|name, _| !columns.contains(name));
        self.unmarked.retain(|name, _| !columns.contains(name));
        self.unnamed_columns
            .retain(|number| !columns.contains(&number.to_string()));
    }

    /// Refuses a value that has swallowed the next rows because of stray quotes. An export marks
    /// the values whose line breaks are meant.
    fn check_one_line(&self) -> anyhow::Result<()> {
        let has_break = |value: &String| value.trim_end().contains('\n') && !value.starts_with('\'');
        ensure!(
            !self.is_csv || !self.values.values().any(has_break),
            "a value continues in the next line: close its double quote, or use JSON for a line break"
        );
        Ok(())
    }

    /// Refuses values without a column name, and a short row, which may be a footer or the end of a
    /// file that was cut off.
    fn check_shape(&self) -> anyhow::Result<()> {
        self.check_one_line()?;
        ensure!(
            !self.is_short,
            "fewer values than column names: complete the line, or remove it"
        );
        if let Some(column) = self.unnamed_columns.first() {
            bail!(
                "column {column} has a value but no name: name it, skip it (--skip-columns {column}), or put values that contain the separator in double quotes"
            );
        }
        Ok(())
    }

    /// Refuses values in other columns than these. A mistyped name must not lose data silently.
    fn check_columns(&self, known: &[&str]) -> anyhow::Result<()> {
        let is_unknown =
            |column: &&String| !known.contains(&column.as_str()) && self.filled(column).is_some();
        let known_count = known
            .iter()
            .filter(|column| self.values.contains_key(**column))
            .count();
        if !self.values.keys().any(|column| is_unknown(&column)) {
            return Ok(());
        }
        let names = known.join(", ");
        // The supposed column names may be a user with the name `user`, and its password.
        ensure!(
            !self.is_csv || known_count > 1,
            "unknown column: begin the file with names out of {names}, and name others in --skip-columns"
        );
        let unknown: Vec<&String> = self.values.keys().filter(is_unknown).collect();
        bail!(
            "unknown column {}: name it one of {names}, or skip it with --skip-columns",
            some_of(unknown.iter().map(|column| format!("{column:?}")), NAMED_MAX)
        )
    }
}

/// Whether a text is JSON, or CSV with one of these columns.
pub fn is_table(text: &str, key_columns: &[&str]) -> bool {
    is_json(text) || find_head(text, key_columns).is_some()
}

/// Visits each row. The line of column names is recognized by one of `key_columns`.
///
/// # Errors
/// The text is no table, or `visit` has failed. The error names the line.
pub fn for_each(
    text: &str,
    key_columns: &[&str],
    mut visit: impl FnMut(Row) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    from_table(text, key_columns, &mut |row: Row| {
        let line = row.line;
        visit(row).with_context(|| format!("line {line}"))
    })
}

fn from_table(text: &str, key_columns: &[&str], visit: Visit<'_>) -> anyhow::Result<()> {
    if is_json(text) {
        from_json(text, visit)
    } else {
        from_csv(text, key_columns, visit)
    }
}

/// Like [`for_each`], but refuses a file with data outside the `known` columns of its rows. The
/// `skipped` columns are ignored, whether they are known or not.
pub fn for_each_checked(
    text: &str,
    key_columns: &[&str],
    known: &[&str],
    skipped: &[String],
    mut visit: impl FnMut(Row) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let skipped: Vec<String> = skipped.iter().map(|name| column_name(name)).collect();
    let mut has_rows = false;
    let head = find_head(text, key_columns);
    from_table(text, key_columns, &mut |mut row: Row| {
        has_rows = true;
        row.skip(&skipped);
        let line = row.line;
        let names_line = head.filter(|_| row.is_csv).map_or(line, |(first, _)| first);
        row.check_shape().with_context(|| format!("line {line}"))?;
        row.check_columns(known)
            .with_context(|| format!("line {names_line}"))?;
        visit(row).with_context(|| format!("line {line}"))
    })?;
    if has_rows {
        return Ok(());
    }
    // The supposed column names may be the last entry, with a value such as `user`.
    if let Some((line, separator)) = head {
        ensure!(
            cells(text, line, separator)
                .all(|name| name.is_empty() || known.contains(&name.as_str()) || skipped.contains(&name)),
            "line {line}: unknown column: begin the file with names out of {}",
            known.join(", ")
        );
    }
    Ok(())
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
    let objects: Result<Vec<&RawValue>, _> = if text.trim_start().starts_with('[') {
        serde_json::from_str(text)
    } else {
        serde_json::Deserializer::from_str(text).into_iter().collect()
    };
    let (mut line, mut counted) = (1, 0);
    for object in objects.context("invalid JSON")? {
        // A raw value is a slice of the text.
        let start = object.get().as_ptr().addr() - text.as_ptr().addr();
        line += text[counted..start].matches('\n').count();
        counted = start;
        let Ok(values) = json_values(object) else {
            bail!("line {line}: expected a JSON object for each entry");
        };
        visit(Row {
            line,
            values,
            ..Row::default()
        })?;
    }
    Ok(())
}

/// The fields of an object. Numbers keep their text, because parsing would round long ones.
fn json_values(object: &RawValue) -> serde_json::Result<BTreeMap<String, String>> {
    let fields: BTreeMap<String, Option<&RawValue>> = serde_json::from_str(object.get())?;
    let text = |item: &RawValue| match item.get().parse::<Value>() {
        Ok(Value::Number(_)) => Ok(item.get().to_owned()),
        other => other.map(json_text),
    };
    let mut values = BTreeMap::new();
    for (name, value) in fields {
        let Some(value) = value else { continue };
        let items: Vec<&RawValue> = if value.get().starts_with('[') {
            serde_json::from_str(value.get())?
        } else {
            vec![value]
        };
        let texts: serde_json::Result<Vec<String>> = items.into_iter().map(text).collect();
        values.insert(column_name(&name), texts?.join(","));
    }
    Ok(values)
}

/// A JSON value as the text of a cell.
pub fn json_text(value: Value) -> String {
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

/// The cells of a line, spelled as column names. Lines are counted from 1.
fn cells(text: &str, line: usize, separator: char) -> impl Iterator<Item = String> {
    let line = text.lines().nth(line - 1).unwrap_or_default();
    line.split(separator).map(column_name)
}

/// Whether the line directly above the column names looks like an entry rather than a title.
fn has_entry_above(text: &str, head_line: usize, separator: char) -> bool {
    let is_value = |cell: &String| !(cell.is_empty() || cell.starts_with('#') || cell.starts_with("sep="));
    let width = cells(text, head_line, separator).filter(is_value).count();
    head_line > 1 && cells(text, head_line - 1, separator).take_while(is_value).count() >= width.min(2)
}

/// The columns with a value but without a name, counted from 1. Row numbers in the first column are
/// no values: pandas and R write them.
fn unnamed_columns(names: &[String], record: &csv::StringRecord) -> Vec<usize> {
    let columns = names.iter().zip(record.iter().map(str::trim)).zip(1_usize..);
    let unnamed = columns.filter_map(|((name, value), column)| {
        let is_row_number = column == 1 && value.parse::<u32>().is_ok();
        (name.is_empty() && !value.is_empty() && !is_row_number).then_some(column)
    });
    unnamed.collect()
}

fn from_csv(text: &str, key_columns: &[&str], visit: Visit<'_>) -> anyhow::Result<()> {
    let (top, _) = text_file::lines(text).next().context("the file is empty")?;
    let (first, separator) = find_head(text, key_columns)
        .with_context(|| format!("line {top}: missing column names, such as `{}`", key_columns[0]))?;
    ensure!(
        !has_entry_above(text, first, separator),
        "line {}: missing column names above this entry, such as `{}`: add them, or put an empty line below a title",
        first - 1,
        key_columns[0]
    );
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
        visit(csv_row(line, &names, &record, is_padded))?;
    }
    Ok(())
}

fn csv_row(line: usize, names: &[String], record: &csv::StringRecord, is_padded: bool) -> Row {
    let values = record
        .iter()
        .map(|value| if is_padded { value.trim() } else { value });
    let named = names.iter().zip(values).filter(|(name, _)| !name.is_empty());
    let unmarked = |(name, value): (&String, &str)| Some((name.clone(), spreadsheet::unmark(value)?));
    Row {
        line,
        unmarked: named.clone().filter_map(unmarked).collect(),
        values: named
            .map(|(name, value)| (name.clone(), value.to_owned()))
            .collect(),
        is_csv: true,
        is_short: names.iter().skip(record.len()).any(|name| !name.is_empty()),
        unnamed_columns: unnamed_columns(names, record),
    }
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
