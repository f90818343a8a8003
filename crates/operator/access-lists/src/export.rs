//! Writes users, rules or bans as CSV or JSON, page by page.

use api::{Format, List};
use serde_json::Value;

use super::rules;
use crate::rows::json_text;
use crate::spreadsheet;

/// An export in progress.
pub struct Export {
    list: List,
    format: Format,
    /// Whether JSON is one object per line instead of an array.
    pub is_json_lines: bool,
    /// Position of the next page. `None`: the file is complete.
    after: Option<String>,
    /// Number of entries written.
    pub count: usize,
}

impl Export {
    /// Begins an export.
    pub fn new(list: List, format: Format) -> Self {
        Self {
            list,
            format,
            is_json_lines: false,
            after: Some(String::new()),
            count: 0,
        }
    }

    /// The value of `after` for the next page of the API. `None`: the file is complete.
    pub fn wanted(&self) -> Option<&str> {
        self.after.as_deref()
    }

    /// Converts that page to the next piece of the file.
    pub fn piece(&mut self, page: &Value) -> std::io::Result<Vec<u8>> {
        let is_first = self.wanted() == Some("");
        self.after = page["next"].as_str().map(str::to_owned);
        let items = page["items"].as_array().into_iter().flatten();
        let mut rows: Vec<Vec<Value>> = items.map(|item| self.cells(item)).collect();
        // An import ignores a file without entries. An empty list that is enabled has to survive.
        let mut texts = rows.iter().flatten().filter_map(Value::as_str);
        if self.list == List::Rules && page["enabled"] == true && !texts.any(rules::is_entry) {
            rows.push(vec![rules::EMPTY_LIST.into()]);
        }
        match self.format {
            Format::Csv => self.csv(rows, is_first),
            Format::Json => Ok(text_file::escape(&self.json(rows, is_first), &['\n'])
                .as_bytes()
                .into()),
        }
    }

    fn columns(&self) -> &'static [&'static str] {
        match self.list {
            List::Users => &["name", "password_hash", "groups", "claims"],
            List::Rules => &["rule"],
            List::Bans => &["kind", "value", "reason", "since", "until"],
        }
    }

    fn cells(&self, item: &Value) -> Vec<Value> {
        // Times are seconds, because spreadsheets round numbers as long as milliseconds.
        let cell = |column: &&str| match *column {
            "rule" => item.clone(),
            // Nodes of the last release import an unknown column only if it is empty.
            "claims" if item[column].as_object().is_none_or(|claims| claims.is_empty()) => "".into(),
            "since" | "until" => item[format!("{column}_ms")].as_u64().map(|ms| ms / 1000).into(),
            _ => item[column].clone(),
        };
        self.columns().iter().map(cell).collect()
    }

    fn csv(&mut self, rows: Vec<Vec<Value>>, is_first: bool) -> std::io::Result<Vec<u8>> {
        // Quotes keep a value whole in spreadsheets that also split at semicolons.
        let mut out = csv::WriterBuilder::new()
            .quote_style(csv::QuoteStyle::NonNumeric)
            .from_writer(Vec::new());
        if is_first {
            out.write_record(self.columns())?;
        }
        for row in rows {
            out.write_record(row.into_iter().map(json_text).map(spreadsheet::mark))?;
            self.count += 1;
        }
        out.into_inner().map_err(csv::IntoInnerError::into_error)
    }

    fn json(&mut self, rows: Vec<Vec<Value>>, is_first: bool) -> String {
        let is_array = !self.is_json_lines;
        let mut out = String::from(if is_array && is_first { "[" } else { "" });
        for row in rows {
            let fields = self.columns().iter().zip(row);
            let fields: Vec<String> = fields
                .map(|(name, value)| format!("\"{name}\": {value}"))
                .collect();
            let (start, end) = match (is_array, self.count) {
                (true, 0) => ("\n{", "}"),
                (true, _) => (",\n{", "}"),
                (false, _) => ("{", "}\n"),
            };
            out.extend([start, &fields.join(", "), end]);
            self.count += 1;
        }
        out + if is_array && self.after.is_none() {
            "\n]\n"
        } else {
            ""
        }
    }
}
