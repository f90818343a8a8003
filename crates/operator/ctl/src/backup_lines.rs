//! Reads the lines of a backup. Backups may be edited by hand, so any line ending and a byte-order
//! mark are accepted, and errors name the line.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;

use anyhow::{Context, anyhow};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::backup::named;

/// Reader for the lines of a backup, without blank ones.
pub(super) struct BackupLines {
    input: Box<dyn BufRead>,
    /// Prefix for messages: the file name and a comma, or nothing for standard input.
    name: String,
    /// Number of the last line read.
    number: usize,
    /// Lines read but not returned yet. Files whose lines end with a carriage return alone are read
    /// as one line.
    waiting: VecDeque<BackupLine>,
    bytes_read: u64,
    /// Size of the file. `None` if unknown.
    bytes_total: Option<u64>,
    /// Number of lines that `next_line` may still return.
    left: u64,
    /// Number of lines that `next_line` has returned. Blank lines and line endings do not change it.
    pub(super) count: u64,
}

/// A line without its line ending.
pub(super) struct BackupLine {
    /// File and line number for messages, such as `site.jsonl, line 3`.
    pub(super) place: String,
    pub(super) text: String,
}

impl BackupLines {
    /// Opens a file, or standard input if `file` is `None` or `-`.
    pub(super) fn open(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = named(file) else {
            return Ok(Self::of(Box::new(io::stdin().lock()), String::new(), None));
        };
        let name = path.display().to_string();
        let file = File::open(path).with_context(|| name.clone())?;
        let bytes = file.metadata().ok().map(|data| data.len());
        Ok(Self::of(Box::new(BufReader::new(file)), name + ", ", bytes))
    }

    fn of(input: Box<dyn BufRead>, name: String, bytes_total: Option<u64>) -> Self {
        Self {
            input,
            name,
            number: 0,
            waiting: VecDeque::new(),
            bytes_read: 0,
            bytes_total,
            left: u64::MAX,
            count: 0,
        }
    }

    /// Makes the input seem to end after this many further lines, until the next call.
    pub(super) fn end_after(&mut self, lines: u64) {
        self.left = lines;
    }

    /// Returns the next line that is not blank, or `None` at the end.
    pub(super) fn next_line(&mut self) -> anyhow::Result<Option<BackupLine>> {
        let Some(left) = self.left.checked_sub(1) else {
            return Ok(None);
        };
        self.left = left;
        while self.waiting.is_empty() {
            let mut bytes = Vec::new();
            if self.input.read_until(b'\n', &mut bytes)? == 0 {
                return Ok(None);
            }
            self.bytes_read += bytes.len() as u64;
            let text = text_file::decode(&bytes).map_err(|mut error| {
                error.line += self.number;
                anyhow!("{}{error}", self.name)
            })?;
            for line in text.lines() {
                self.number += 1;
                if !line.trim().is_empty() {
                    self.waiting.push_back(BackupLine {
                        place: format!("{}line {}", self.name, self.number),
                        text: line.trim().to_owned(),
                    });
                }
            }
        }
        self.count += 1;
        Ok(self.waiting.pop_front())
    }

    /// Parses lines until `is_full` accepts their number and size. Empty at the end.
    pub(super) fn next_batch(
        &mut self,
        is_full: impl Fn(usize, usize) -> bool,
    ) -> anyhow::Result<Vec<Value>> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while !is_full(batch.len(), bytes)
            && let Some(line) = self.next_line()?
        {
            bytes += line.text.len();
            batch.push(line.parse()?);
        }
        Ok(batch)
    }

    /// The part of the file read so far, such as ` (40 %)`. Empty if its size is unknown.
    pub(super) fn percentage(&self) -> String {
        match self.bytes_total {
            None | Some(0) => String::new(),
            Some(total) => format!(" ({} %)", self.bytes_read.min(total) * 100 / total),
        }
    }
}

impl BackupLine {
    /// Parses the JSON of the line. The error names the line and the invalid key.
    pub(super) fn parse<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        if !self.text.starts_with('{') {
            return Err(self.wrong("each line of a backup must be a JSON object, `{…}`"));
        }
        serde_json::from_str(&self.text).map_err(|error| self.wrong(&describe(&self.text, &error)))
    }

    /// Makes an error that names this line.
    pub(super) fn wrong(&self, reason: &str) -> anyhow::Error {
        anyhow!("{}: {reason}", self.place)
    }
}

fn describe(text: &str, error: &serde_json::Error) -> String {
    let message = error.to_string();
    // The position refers to this single line, whose number is named already.
    let (message, _) = message.split_once(" at line ").unwrap_or((&message, ""));
    if !error.is_data() {
        return format!("invalid JSON: {message}, at character {}", error.column());
    }
    let Some((found, expected)) = message
        .strip_prefix("invalid ")
        .and_then(|rest| rest.split_once(", expected "))
    else {
        return message.to_owned();
    };
    // `found` starts with the kind of mistake: `type: integer `7``.
    let (_, found) = found.split_once(": ").unwrap_or(("", found));
    let expected = match expected {
        "a string" => "a text",
        "u8" | "u32" | "u64" => "a whole number",
        other => other,
    };
    match key_before(text, error.column()) {
        Some(key) => format!("{key}: expected {expected}, found {found}"),
        None => format!("expected {expected}, found {found}"),
    }
}

/// The JSON key whose value ends at this column.
fn key_before(text: &str, column: usize) -> Option<&str> {
    let before = text.get(..column)?;
    let (before, _) = before.rsplit_once("\":").or_else(|| before.rsplit_once("\" :"))?;
    before.rsplit_once('"').map(|(_, key)| key)
}

#[cfg(test)]
mod tests {
    use api::SessionLine;

    use super::*;

    fn lines(bytes: &'static [u8]) -> BackupLines {
        BackupLines::of(Box::new(bytes), "a.jsonl, ".to_owned(), None)
    }

    #[test]
    fn percentage_needs_a_known_size() {
        let of_size = |size| BackupLines::of(Box::new("1234\n12345\n".as_bytes()), String::new(), size);
        let mut read = of_size(Some(10));
        read.next_line().unwrap();
        assert_eq!(read.percentage(), " (50 %)");
        // More than the expected size, if the file grows meanwhile.
        read.next_line().unwrap();
        assert_eq!(read.percentage(), " (100 %)");
        for unknown in [None, Some(0)] {
            assert_eq!(of_size(unknown).percentage(), "");
        }
    }

    #[test]
    fn line_numbers_count_blank_lines() {
        let mut lines = lines(b"\xef\xbb\xbf{\"a\":1}\r\n\r\n \t\n{\"a\":2}");
        let first = lines.next_line().unwrap().unwrap();
        assert_eq!(
            (first.place.as_str(), first.text.as_str()),
            ("a.jsonl, line 1", "{\"a\":1}")
        );
        let second = lines.next_line().unwrap().unwrap();
        assert_eq!(
            (second.place.as_str(), second.text.as_str()),
            ("a.jsonl, line 4", "{\"a\":2}")
        );
        assert!(lines.next_line().unwrap().is_none());
    }

    #[test]
    fn carriage_returns_alone_end_lines() {
        let mut lines = lines(b"{\"a\":1}\r\r{\"a\":2}\r");
        let places = [(); 2].map(|()| lines.next_line().unwrap().unwrap().place);
        assert_eq!(places, ["a.jsonl, line 1", "a.jsonl, line 3"]);
        assert!(lines.next_line().unwrap().is_none());
    }

    #[test]
    fn wrong_encoding_is_reported_with_its_line() {
        let mut latin = lines(b"{}\n{\"topic\":\"h\xe4fen\"}\n");
        latin.next_line().unwrap();
        let error = latin.next_line().err().unwrap().to_string();
        assert!(error.starts_with("a.jsonl, line 2: this is not UTF-8"), "{error}");
        let error = lines(b"\xff\xfe{\0}\0\n\0")
            .next_line()
            .err()
            .unwrap()
            .to_string();
        assert!(error.starts_with("a.jsonl, line 1: this is not UTF-8"), "{error}");
    }

    #[test]
    fn invalid_values_are_reported_with_line_and_key() {
        let told = |text: &str| {
            let line = BackupLine {
                place: "line 7".to_owned(),
                text: text.to_owned(),
            };
            line.parse::<SessionLine>().unwrap_err().to_string()
        };
        for (text, expected) in [
            (
                r#"{"session":{"client_id":7}}"#,
                "line 7: client_id: expected a text, found integer `7`",
            ),
            (
                r#"{"message":{"client_id":"a","sequence":"1"}}"#,
                "line 7: sequence: expected a whole number, found string",
            ),
            (
                r#"{"message":{"client_id":"a"}}"#,
                "line 7: missing field `sequence`",
            ),
            (r#"{"session":{"client_id":"a",}}"#, "line 7: invalid JSON: "),
        ] {
            let error = told(text);
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }
}
