//! Findings of an import: settings that differ, are missing, or prevent the import, each with its
//! lines.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// Maximum number of keys and of line ranges listed in one finding.
const SHOWN_MAX: usize = 12;

/// The finding about a WebSocket listener that admitted pages of any origin.
pub(super) const FOREIGN_PAGES: &str = "web pages from other hosts get 403, as do all pages behind a proxy that \
    changes the `Host` header, such as nginx by default: add them to `allowed_origins` of the listener";

/// A line of an imported file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SourceLine {
    pub(super) file: Arc<Path>,
    /// Line number from 1. 0 stands for the whole file.
    pub(super) line: usize,
}

/// How serious a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(super) enum Severity {
    /// A detail differs.
    #[display("note")]
    Note,
    /// Something that clients or operators used is missing, or a limit is not converted.
    #[display("warning")]
    Warning,
    /// The result would permit more than before, or is impossible. Nothing is written.
    #[display("error")]
    Error,
}

/// One message, with all lines that it applies to.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) places: Vec<SourceLine>,
    /// The keys of those lines.
    keys: Vec<String>,
    text: String,
}

/// All findings of an import. Lines with the same message share one finding.
#[derive(Debug, Default)]
pub(super) struct Findings {
    list: Vec<Finding>,
    /// The position of each finding in `list`, by its severity and text.
    positions: BTreeMap<(Severity, String), usize>,
}

impl SourceLine {
    pub(super) fn new(file: &Path, line: usize) -> Self {
        Self {
            file: file.into(),
            line,
        }
    }
}

/// Formats an error with its causes. A cause that is part of the message already is not repeated.
pub(super) fn with_causes(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Finds the line numbers of names in a JSON text. The names have to be searched in the order of
/// the file.
pub(super) struct LineFinder<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> LineFinder<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text, line: 1 }
    }

    /// Returns the line number. 0 if the name is not found, for example because it is escaped
    /// differently.
    pub(super) fn find(&mut self, name: &str) -> usize {
        let Some(at) = self.rest.find(&format!("{name:?}")) else {
            return 0;
        };
        self.line += self.rest[..at].matches('\n').count();
        self.rest = &self.rest[at..];
        self.line
    }
}

impl Findings {
    /// Adds a line to the finding with this severity and text, or creates the finding.
    pub(super) fn add(&mut self, severity: Severity, place: &SourceLine, key: &str, text: impl Into<String>) {
        let text = text.into();
        let next = self.list.len();
        let position = *self.positions.entry((severity, text.clone())).or_insert(next);
        if position == next {
            self.list.push(Finding {
                severity,
                places: Vec::new(),
                keys: Vec::new(),
                text,
            });
        }
        let finding = &mut self.list[position];
        // Lines are added in order, so a repeated one is the last.
        if finding.places.last() != Some(place) {
            finding.places.push(place.clone());
        }
        // One more than is shown tells that the list is incomplete.
        let has_room = finding.keys.len() <= SHOWN_MAX;
        if has_room && !key.is_empty() && !finding.keys.iter().any(|known| known == key) {
            finding.keys.push(key.to_owned());
        }
    }

    pub(super) fn note(&mut self, place: &SourceLine, key: &str, text: impl Into<String>) {
        self.add(Severity::Note, place, key, text);
    }

    pub(super) fn warning(&mut self, place: &SourceLine, key: &str, text: impl Into<String>) {
        self.add(Severity::Warning, place, key, text);
    }

    pub(super) fn error(&mut self, place: &SourceLine, key: &str, text: impl Into<String>) {
        self.add(Severity::Error, place, key, text);
    }

    /// The highest severity found.
    pub(super) fn worst(&self) -> Option<Severity> {
        self.list.iter().map(|finding| finding.severity).max()
    }

    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = &Finding> {
        self.list.iter()
    }
}

/// Formats a finding as `FILE:LINE: severity: KEYS: text (also in line 7, 9-12, FILE:LINE)`.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, others)) = self.places.split_first() else {
            return Ok(());
        };
        write!(f, "{first}: {}: ", self.severity)?;
        let mut keys: Vec<String> = self.keys.iter().map(|key| format!("`{key}`")).collect();
        if let Some(last) = keys.get_mut(SHOWN_MAX) {
            "…".clone_into(last);
        }
        if !keys.is_empty() {
            write!(f, "{}: ", keys.join(", "))?;
        }
        write!(f, "{}", self.text)?;
        let mut file = &first.file;
        let mut shown = Vec::new();
        let others: Vec<_> = others
            .iter()
            .filter(|place| place.line > 0 || place.file != *file)
            .collect();
        for run in others.chunk_by(|one, next| one.file == next.file && one.line + 1 == next.line) {
            let begin = match &run[0] {
                place if place.file == *file => place.line.to_string(),
                place => place.to_string(),
            };
            file = &run[0].file;
            shown.push(match run {
                [_] => begin,
                [.., last] => format!("{begin}-{}", last.line),
                [] => continue,
            });
        }
        let more = shown.len().saturating_sub(SHOWN_MAX);
        shown.truncate(SHOWN_MAX);
        let is_same_file = others.first().is_some_and(|next| next.file == first.file);
        let also = if is_same_file { "also in line" } else { "also in" };
        match (shown.is_empty(), more) {
            (true, _) => Ok(()),
            (false, 0) => write!(f, " ({also} {})", shown.join(", ")),
            (false, more) => write!(f, " ({also} {}, and {more} more)", shown.join(", ")),
        }
    }
}

impl fmt::Display for SourceLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}", self.file.display()),
            line => write!(f, "{}:{line}", self.file.display()),
        }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The most serious ones come first.
        let mut sorted: Vec<&Finding> = self.list.iter().collect();
        sorted.sort_by_key(|finding| Reverse(finding.severity));
        sorted.iter().try_for_each(|finding| writeln!(f, "{finding}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_not_repeated() {
        let error = text_file::read(Path::new("nowhere")).unwrap_err();
        let told = with_causes(&anyhow::Error::from(error).context("users"));
        assert_eq!(told.matches("No such file").count(), 1, "{told}");
        assert!(told.starts_with("users: nowhere: "), "{told}");
    }

    #[test]
    fn long_findings_are_shortened() {
        let mut findings = Findings::default();
        for line in (1..200_000).step_by(2) {
            findings.note(
                &SourceLine::new(Path::new("a"), line),
                &line.to_string(),
                "unknown",
            );
        }
        assert!(findings.to_string().len() < 300, "{findings}");
    }

    #[test]
    fn lines_with_the_same_subject_are_one_finding() {
        let mut findings = Findings::default();
        let (main, other) = (Path::new("main.conf"), Path::new("conf.d/a.conf"));
        findings.note(&SourceLine::new(main, 2), "log_dest", "to standard error");
        for line in [0, 7, 9, 10, 11] {
            findings.note(&SourceLine::new(main, line), "log_dest", "to standard error");
        }
        findings.warning(&SourceLine::new(main, 3), "connection", "no bridges");
        findings.warning(&SourceLine::new(other, 0), "connection", "no bridges");
        findings.note(&SourceLine::new(other, 1), "log_facility", "to standard error");
        assert_eq!(
            findings.to_string(),
            "main.conf:3: warning: `connection`: no bridges (also in conf.d/a.conf)\n\
             main.conf:2: note: `log_dest`, `log_facility`: to standard error (also in line 7, 9-11, conf.d/a.conf:1)\n"
        );
        assert_eq!(findings.worst(), Some(Severity::Warning));
    }
}
