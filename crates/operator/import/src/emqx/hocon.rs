//! Reads HOCON, the format of `emqx.conf`, into a list of statements with their paths and line
//! numbers. Substitutions are kept as written.
//!
//! The crate `hocon-rs` is not used: it keeps no line numbers, which the findings of an import
//! need, fills in substitutions from the environment of this machine, and adds 33 crates.

use std::iter::Peekable;

/// One statement with its path, such as `listeners.tcp.default.bind`. List items are numbered from
/// 1, as in EMQX.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) path: String,
    pub(super) statement: Statement,
    pub(super) line: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Statement {
    Value(String),
    /// The start of a list, which replaces an earlier one. Its items follow.
    List,
    /// Removes an earlier value.
    Null,
    /// The name of a file whose keys belong below the path.
    Include {
        name: String,
        is_required: bool,
    },
}

/// Maximum nesting depth. Protects the stack from malformed files.
const DEPTH_MAX: usize = 64;

struct Reader<Text: Iterator<Item = char>> {
    rest: Peekable<Text>,
    line: usize,
    entries: Vec<Entry>,
}

/// Parses a file whose keys belong below the path `prefix`.
///
/// # Errors
/// Returns the line number and the problem.
pub(super) fn read(text: &str, prefix: &str) -> Result<Vec<Entry>, (usize, String)> {
    let mut reader = Reader::new(text.chars());
    reader.space();
    let is_braced = reader.rest.next_if_eq(&'{').is_some();
    let read = reader.object(prefix, is_braced, 0).map(|()| reader.space());
    match read {
        Ok(()) if reader.rest.peek().is_none() => Ok(reader.entries),
        Ok(()) => Err((reader.line, "unexpected `}`".to_owned())),
        Err(problem) => Err((reader.line, problem)),
    }
}

/// The number of lines of the value with which a text begins. `None`: it is not valid.
pub(super) fn lines_of_value(text: impl Iterator<Item = char> + Clone) -> Option<usize> {
    let mut reader = Reader::new(text);
    reader.value("value", 1).ok()?;
    Some(reader.line)
}

impl<Text: Iterator<Item = char> + Clone> Reader<Text> {
    fn new(text: Text) -> Self {
        Self {
            rest: text.peekable(),
            line: 1,
            entries: Vec::new(),
        }
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.next();
        self.line += usize::from(next == Some('\n'));
        next
    }

    fn is_at_comment(&self) -> bool {
        let mut ahead = self.rest.clone();
        match ahead.next() {
            Some('#') => true,
            Some('/') => ahead.next() == Some('/'),
            _ => false,
        }
    }

    /// Skips blanks, separators and comments.
    fn space(&mut self) {
        while let Some(next) = self.rest.peek().copied() {
            if self.is_at_comment() {
                while self.rest.peek().is_some_and(|next| *next != '\n') {
                    self.next();
                }
            } else if next.is_whitespace() || next == ',' {
                self.next();
            } else {
                return;
            }
        }
    }

    fn object(&mut self, path: &str, is_braced: bool, depth: usize) -> Result<(), String> {
        if depth > DEPTH_MAX {
            return Err(format!("nested more than {DEPTH_MAX} levels deep"));
        }
        loop {
            self.space();
            match self.rest.peek() {
                None if is_braced => return Err("missing `}`".to_owned()),
                None => return Ok(()),
                Some('}') if is_braced => {
                    self.next();
                    return Ok(());
                }
                Some('}') => return Ok(()),
                Some(_) => {}
            }
            let key = self.words(&['=', ':', '{', '}', ',', '\n', '+'])?;
            if let Some(statement) = include(&key) {
                self.add(path, statement);
                continue;
            }
            self.space();
            let has_sign = self.rest.next_if(|next| "=:".contains(*next)).is_some();
            self.space();
            if key.is_empty() || !(has_sign || self.rest.peek() == Some(&'{')) {
                return Err("write `key = value` or `key { … }`".to_owned());
            }
            let path = if path.is_empty() {
                key
            } else {
                format!("{path}.{key}")
            };
            self.value(&path, depth + 1)?;
        }
    }

    fn add(&mut self, path: &str, statement: Statement) {
        let (path, line) = (path.to_owned(), self.line);
        self.entries.push(Entry {
            path,
            statement,
            line,
        });
    }

    fn value(&mut self, path: &str, depth: usize) -> Result<(), String> {
        match self.rest.peek() {
            Some('{') => {
                self.next();
                self.object(path, true, depth)
            }
            Some('[') => {
                self.next();
                self.add(path, Statement::List);
                self.list(path, depth)
            }
            _ => {
                let is_quoted = self.rest.peek() == Some(&'"');
                let value = self.words(&[',', '}', ']', '\n'])?;
                if value == "null" && !is_quoted {
                    self.add(path, Statement::Null);
                } else {
                    self.add(path, Statement::Value(value));
                }
                Ok(())
            }
        }
    }

    fn list(&mut self, path: &str, depth: usize) -> Result<(), String> {
        for index in 1.. {
            self.space();
            match self.rest.peek() {
                None => return Err("missing `]`".to_owned()),
                Some(']') => {
                    self.next();
                    return Ok(());
                }
                Some('}') => return Err("unexpected `}` in a list".to_owned()),
                Some(_) if depth > DEPTH_MAX => {
                    return Err(format!("nested more than {DEPTH_MAX} levels deep"));
                }
                Some(_) => self.value(&format!("{path}.{index}"), depth + 1)?,
            }
        }
        Ok(())
    }

    /// Reads text up to one of the characters `ends`, a comment or the end of the file. Quoted
    /// parts are copied unchanged.
    fn words(&mut self, ends: &[char]) -> Result<String, String> {
        let mut text = String::new();
        // Length up to the end of the last quoted part, whose blanks are not trimmed.
        let mut kept = 0;
        while let Some(next) = self.rest.peek().copied() {
            let is_substitution = text.ends_with('$') && next == '{';
            if self.is_at_comment() || (ends.contains(&next) && !is_substitution) {
                break;
            }
            self.next();
            match next {
                '"' => {
                    self.quoted(&mut text)?;
                    kept = text.len();
                }
                // Another key on the same line must not become a part of this value.
                '=' | '{' | ':' if !is_substitution && (next != ':' || text.contains([' ', '\t'])) => {
                    return Err(format!(
                        "unexpected `{next}`: put each key on its own line, and text in quotes"
                    ));
                }
                '{' => {
                    text.push('{');
                    while let Some(next) = self.rest.next_if(|next| *next != '\n') {
                        text.push(next);
                        if next == '}' {
                            break;
                        }
                    }
                }
                next => text.push(next),
            }
        }
        text.truncate(text.trim_end().len().max(kept));
        Ok(text)
    }

    /// Reads a quoted text behind its opening quote.
    fn quoted(&mut self, text: &mut String) -> Result<(), String> {
        let unclosed = || "missing closing `\"`".to_owned();
        if self.rest.next_if_eq(&'"').is_some() {
            if self.rest.next_if_eq(&'"').is_none() {
                return Ok(());
            }
            let begin = text.len();
            while !text[begin..].ends_with("\"\"\"") {
                text.push(self.next().ok_or_else(unclosed)?);
            }
            text.truncate(text.len() - 3);
            if let Some(block) = text[begin..]
                .strip_prefix('~')
                .filter(|rest| rest.starts_with(['\r', '\n']))
            {
                let block = unindented(block.strip_suffix('~').unwrap_or(block));
                text.replace_range(begin.., &block);
            }
            return Ok(());
        }
        loop {
            match self.next().ok_or_else(unclosed)? {
                '"' => return Ok(()),
                '\n' => return Err(unclosed()),
                '\\' => text.push(match self.next().ok_or_else(unclosed)? {
                    'n' => '\n',
                    'r' => '\r',
                    't' => '\t',
                    other => other,
                }),
                next => text.push(next),
            }
        }
    }
}

/// The lines between `"""~` and `~"""`, without their common indentation.
fn unindented(block: &str) -> String {
    let filled = block.lines().filter(|line| !line.trim().is_empty());
    let indents = filled.map(|line| line.len() - line.trim_start_matches(' ').len());
    let indent = indents.min().unwrap_or(0);
    let lines = block.split_inclusive('\n').skip(1);
    lines
        .map(|line| {
            line.strip_prefix(&" ".repeat(indent))
                .unwrap_or(line.trim_start_matches(' '))
        })
        .collect()
}

/// Reads `include "FILE"` or `include required("FILE")`, whose quotes are removed already.
fn include(words: &str) -> Option<Statement> {
    let name = words.strip_prefix("include")?.strip_prefix([' ', '\t'])?.trim();
    let required = name
        .strip_prefix("required(")
        .and_then(|name| name.strip_suffix(')'));
    Some(Statement::Include {
        name: required.unwrap_or(name).to_owned(),
        is_required: required.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(text: &str) -> Vec<String> {
        let entries = read(text, "").unwrap();
        let shown = entries.iter().map(|one| match &one.statement {
            Statement::Value(value) => format!("{}:{}={value}", one.line, one.path),
            other => format!("{}:{} {other:?}", one.line, one.path),
        });
        shown.collect()
    }

    #[test]
    fn all_notations_are_parsed() {
        let text = "## all\nlisteners.tcp.default { bind = \"0.0.0.0:1883\", max = 10 // ten\n}\n\
                    a { b: \"x # y\", c = [ {d = 1}, 2 ] }\n\"e f\" = \"${DIR}/g\"\nh = ${DIR}/i j # k\nl = \"\"\"m\"n\"\"\"\n";
        assert_eq!(
            paths(text),
            [
                "2:listeners.tcp.default.bind=0.0.0.0:1883",
                "2:listeners.tcp.default.max=10",
                "4:a.b=x # y",
                "4:a.c List",
                "4:a.c.1.d=1",
                "4:a.c.2=2",
                "5:e f=${DIR}/g",
                "6:h=${DIR}/i j",
                "7:l=m\"n",
            ]
        );
        assert_eq!(paths("{a = 1}"), ["1:a=1"]);
        assert_eq!(
            paths("a\n{ include \"b\" }\ninclude required(\"c\")\nd =\n null"),
            [
                "2:a Include { name: \"b\", is_required: false }",
                "3: Include { name: \"c\", is_required: true }",
                "5:d Null"
            ]
        );
    }

    #[test]
    fn unclosed_parts_are_reported_with_their_line() {
        for (text, line) in [
            ("a {\n b = 1\n", 3),
            ("a = [1\n", 2),
            ("\na = \"b\n", 3),
            ("a = 1 }", 1),
            ("a = 1 b = 2", 1),
            ("a: 1 b: 2", 1),
            ("a = 1 b { c = 2 }", 1),
            ("a += 1", 1),
            ("word", 1),
        ] {
            assert_eq!(read(text, "").unwrap_err().0, line, "{text}");
        }
        assert!(read(&"a{".repeat(10_000), "").is_err());
        assert!(read(&format!("a={}", "[".repeat(10_000)), "").is_err());
    }
}
