//! The file of a complete backup: JSON lines with a header, the sections, and a last line with the
//! length of each section and a checksum.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use terminal::plain;

use super::directory::timestamp;
use crate::backup_lines::{BackupLine, BackupLines};
use crate::backup_output::{BackupOutput, Checksum};

/// Version of the format.
pub(super) const VERSION: u64 = 2;
/// Version of a backup without the section of timers, so that older programs can restore it.
pub(super) const VERSION_WITHOUT_TIMERS: u64 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Section {
    /// Read first: the message of a timer that fires meanwhile is then in a later section. Restored
    /// last: overdue timers fire at once, and need their subscribers.
    Timers,
    Rules,
    Bans,
    Users,
    /// Whether anonymous access has ended.
    Login,
    Retained,
    /// Sessions, streams and groups.
    Sessions,
}

impl Section {
    /// The order in the file, and of a restore except for timers. Rules and bans are in force
    /// before a password works, and all of them before there is data to read.
    const ALL: [Self; 7] = [
        Self::Timers,
        Self::Rules,
        Self::Bans,
        Self::Users,
        Self::Login,
        Self::Retained,
        Self::Sessions,
    ];

    /// The sections of the backup with this header.
    pub(super) fn all_of(head: &Value) -> &'static [Self] {
        if head["version"] == VERSION_WITHOUT_TIMERS {
            &Self::ALL[1..]
        } else {
            &Self::ALL
        }
    }

    pub(super) fn as_str(self) -> &'static str {
        [
            "timers", "rules", "bans", "users", "login", "retained", "sessions",
        ][self as usize]
    }
}

#[derive(Serialize, Deserialize)]
struct LastLine {
    flotilla_backup_end: End,
}

#[derive(Serialize, Deserialize)]
struct End {
    /// Number of lines of each section.
    lines: Vec<u64>,
    /// Checksum of all earlier lines, followed by these numbers.
    sha256: String,
}

fn seal(mut earlier: Checksum, lines: &[u64]) -> String {
    earlier.add(json!(lines).to_string().as_bytes());
    earlier.hex()
}

/// Writes the sections in the order of `Section::all_of`.
pub(super) struct SectionWriter<'a> {
    output: BackupOutput<'a>,
    /// Number of lines before each section so far.
    starts: Vec<u64>,
}

impl<'a> SectionWriter<'a> {
    pub(super) fn start(mut output: BackupOutput<'a>, head: &Value) -> anyhow::Result<Self> {
        output.write_line(&json!({"flotilla_backup": head}))?;
        Ok(Self {
            output,
            starts: Vec::new(),
        })
    }

    /// Begins the next section.
    pub(super) fn section(&mut self) -> &mut BackupOutput<'a> {
        self.starts.push(self.output.written().lines);
        &mut self.output
    }

    pub(super) fn commit(mut self) -> anyhow::Result<()> {
        let written = self.output.written().clone();
        self.starts.push(written.lines);
        let lines: Vec<_> = self.starts.windows(2).map(|pair| pair[1] - pair[0]).collect();
        let sha256 = seal(written, &lines);
        self.output.write_line(&json!(LastLine {
            flotilla_backup_end: End { lines, sha256 }
        }))?;
        self.output.commit()
    }
}

/// A backup that is complete and undamaged.
pub(super) struct Archive {
    name: String,
    source: Source,
    pub(super) head: Value,
    lines: Vec<u64>,
}

enum Source {
    File(PathBuf),
    /// A copy of input that cannot be read twice.
    Copy(NamedTempFile),
}

impl Source {
    fn copy(mut input: impl Read) -> io::Result<Self> {
        let mut copy = NamedTempFile::new()?;
        io::copy(&mut input, &mut copy)?;
        Ok(Self::Copy(copy))
    }

    fn path(&self) -> &Path {
        match self {
            Self::File(path) => path,
            Self::Copy(copy) => copy.path(),
        }
    }
}

impl Archive {
    /// Reads a whole file, or standard input, and checks it.
    pub(super) fn verified(file: Option<&Path>) -> anyhow::Result<Self> {
        let name = file.unwrap_or(Path::new("standard input")).display().to_string();
        let copying = || format!("copying {name} to a temporary file: set TMPDIR, or name a regular file");
        let source = match file {
            Some(path) if path.is_file() => Source::File(path.to_owned()),
            Some(path) => {
                Source::copy(File::open(path).with_context(|| name.clone())?).with_context(copying)?
            }
            None => Source::copy(io::stdin()).with_context(copying)?,
        };
        let mut input = BackupLines::open(Some(source.path()))?;
        let mut last = input.next_line()?.with_context(|| format!("{name} is empty"))?;
        let head = head_of(&last).with_context(|| name.clone())?;
        let mut earlier = Checksum::new();
        while let Some(line) = input.next_line().with_context(|| format!("{name} is damaged"))? {
            earlier.add(last.text.as_bytes());
            earlier.add(b"\n");
            last = line;
        }
        let Ok(LastLine {
            flotilla_backup_end: End { lines, sha256 },
        }) = last.parse()
        else {
            bail!("{name} is incomplete: its last line is missing. Use another backup");
        };
        ensure!(
            sha256 == seal(earlier, &lines) && lines.len() == Section::all_of(&head).len(),
            "{name} is damaged or was edited: its checksum is wrong. Use another backup"
        );
        Ok(Self {
            name,
            source,
            head,
            lines,
        })
    }

    pub(super) fn path(&self) -> &Path {
        self.source.path()
    }

    pub(super) fn description(&self) -> String {
        let cluster = plain(self.head["cluster_id"].as_str().unwrap_or_default());
        let time = timestamp(&self.head).unwrap_or_default();
        let tenant = self.head["tenant"].as_str();
        let part = tenant.map_or_else(String::new, |name| format!("tenant {} of ", plain(name)));
        format!(
            "{}: complete backup of {part}cluster {cluster}, taken {time}",
            self.name
        )
    }

    /// The lines from the first section on.
    pub(super) fn body(&self) -> anyhow::Result<BackupLines> {
        let mut lines = BackupLines::open(Some(self.path()))?;
        lines.next_line()?;
        Ok(lines)
    }

    /// The sections with the number of their lines.
    pub(super) fn sections(&self) -> impl Iterator<Item = (Section, u64)> {
        Section::all_of(&self.head)
            .iter()
            .copied()
            .zip(self.lines.clone())
    }
}

fn head_of(line: &BackupLine) -> anyhow::Result<Value> {
    let mut first: Value = line.parse().unwrap_or_default();
    let head = first["flotilla_backup"].take();
    match head["version"].as_u64() {
        Some(VERSION_WITHOUT_TIMERS | VERSION) => Ok(head),
        Some(version) => {
            bail!("the format has version {version}: restore it with the Flotilla that wrote it")
        }
        None => bail!(
            "this is not a file of `flotilla ctl backup`. For other backups, use `sessions restore`, \
             `retained restore` or `users import`"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A backup whose sections have 0, 1, 2, … lines.
    fn written(file: &Path) -> String {
        let output = BackupOutput::open(Some(file)).unwrap();
        let mut writer = SectionWriter::start(output, &json!({"version": VERSION})).unwrap();
        for (count, section) in Section::ALL.into_iter().enumerate() {
            let lines = writer.section();
            let line = json!({section.as_str(): "\u{feff}ä\u{85}\u{2028}\u{fffd}\r\n\0"});
            (0..count).for_each(|_| lines.write_line(&line).unwrap());
        }
        writer.commit().unwrap();
        std::fs::read_to_string(file).unwrap()
    }

    #[test]
    fn each_section_gives_its_own_lines() {
        let file = NamedTempFile::new().unwrap();
        let text = written(file.path());
        for text in [text.replace('\n', "\r\n"), text] {
            std::fs::write(file.path(), text).unwrap();
            let archive = Archive::verified(Some(file.path())).unwrap();
            let mut lines = archive.body().unwrap();
            for (expected, (section, count)) in archive.sections().enumerate() {
                lines.end_after(count);
                let read: Vec<_> = std::iter::from_fn(|| lines.next_line().unwrap()).collect();
                assert_eq!(read.len(), expected);
                assert!(read.iter().all(|line| line.text.contains(section.as_str())));
            }
        }
    }

    #[test]
    fn a_backup_that_is_cut_or_changed_anywhere_is_refused() {
        let file = NamedTempFile::new().unwrap();
        let whole = written(file.path()).trim_end().as_bytes().to_vec();
        for position in (0..whole.len()).rev().step_by(7) {
            let mut changed = whole.clone();
            changed[position] = if whole[position] == b'7' { b'8' } else { b'7' };
            for bytes in [&whole[..position], &changed] {
                std::fs::write(file.path(), bytes).unwrap();
                assert!(Archive::verified(Some(file.path())).is_err(), "at {position}");
            }
        }
    }
}
