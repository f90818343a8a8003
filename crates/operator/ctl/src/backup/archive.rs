//! The file of a complete backup: JSON lines with a header, the sections, and a last line with the
//! length of each section and a checksum.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use api::{CLUSTER_ID_DIGITS, ClusterStatus};
use cluster_proto::lineage;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use terminal::plain;

use super::directory::timestamp;
use super::old_files;
use crate::backup_lines::{BackupLine, BackupLines};
use crate::backup_output::{BackupOutput, Checksum};
use crate::sessions::head_for;

/// Version of the format. `old_files` opens the earlier ones.
const VERSION: u64 = 3;
const GZIP_START: [u8; 2] = [0x1f, 0x8b];
/// The key of the header.
const HEAD_KEY: &str = "flotilla_backup";

/// The parts that an operator can choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Part {
    /// Stored users, and the end of anonymous access.
    Users,
    /// Stored access rules.
    Rules,
    /// Bans and suspensions.
    Bans,
    /// Retained messages.
    Retained,
    /// Sessions, streams, groups and the backlogs of integrations.
    Sessions,
    /// Timers.
    Timers,
    /// The offsets of consumers in Kafka.
    Offsets,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Section {
    /// Read before all messages: those of earlier records are then in a later section.
    Offsets,
    /// Read early: the message of a timer that fires meanwhile is then in a later section. Restored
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
    /// Idempotency keys. Read first and restored last, so that no key lacks its message. Only a whole
    /// backup of a cluster with keys has it, so it is not in `ALL`.
    Keys,
}

impl Section {
    /// The order in the file, and of a restore except for timers. Rules and bans are in force
    /// before a password works, and all of them before there is data to read.
    pub(super) const ALL: [Self; 8] = [
        Self::Offsets,
        Self::Timers,
        Self::Rules,
        Self::Bans,
        Self::Users,
        Self::Login,
        Self::Retained,
        Self::Sessions,
    ];

    pub(super) fn as_str(self) -> &'static str {
        [
            "offsets", "timers", "rules", "bans", "users", "login", "retained", "sessions", "keys",
        ][self as usize]
    }

    pub(super) fn part(self) -> Part {
        match self {
            Self::Offsets => Part::Offsets,
            Self::Timers => Part::Timers,
            Self::Rules => Part::Rules,
            Self::Bans => Part::Bans,
            Self::Users | Self::Login => Part::Users,
            Self::Retained => Part::Retained,
            Self::Sessions | Self::Keys => Part::Sessions,
        }
    }

    /// Whether the source that a header names can have this section.
    pub(super) fn applies_to(self, head: &Value) -> bool {
        let is_cluster = head["cluster_id"]
            .as_str()
            .is_some_and(|id| id.len() == CLUSTER_ID_DIGITS);
        match self {
            Self::Offsets | Self::Rules | Self::Login | Self::Keys => is_cluster && head["tenant"].is_null(),
            Self::Timers | Self::Bans | Self::Users => is_cluster,
            Self::Retained | Self::Sessions => true,
        }
    }
}

/// The header and the sections of a new backup. Without `only`, it has all parts.
pub(super) fn head(
    source: &ClusterStatus,
    tenant: Option<&str>,
    only: &[Part],
) -> anyhow::Result<(Value, Vec<Section>)> {
    let mut head = head_for(&source.cluster_id, VERSION);
    if !source.name_id.is_empty() {
        head["name_id"] = source.name_id.as_str().into();
    }
    if let Some(tenant) = tenant {
        head["tenant"] = tenant.into();
    }
    if !only.is_empty() {
        head["only"] = json!(only);
    }
    let is_wanted = |section: &Section| only.is_empty() || only.contains(&section.part());
    let mut sections = Section::ALL.to_vec();
    sections.retain(|section| is_wanted(section) && section.applies_to(&head));
    ensure!(!sections.is_empty(), "a tenant has none of these parts");
    head["sections"] = json!(sections);
    Ok((head, sections))
}

/// Whether a file, a directory or standard input has a backup of `flotilla ctl backup`. It takes
/// nothing from the input, and so leaves named pipes alone.
pub(crate) fn is_archive(path: Option<&Path>) -> bool {
    let has_key = |start: &[u8]| {
        let start = String::from_utf8_lossy(&start[..start.len().min(32)]);
        start.contains(&format!("{{\"{HEAD_KEY}\":"))
    };
    match super::named(path) {
        None => io::stdin().lock().fill_buf().is_ok_and(has_key),
        Some(path) if path.is_file() => {
            File::open(path).is_ok_and(|file| io::BufReader::new(file).fill_buf().is_ok_and(has_key))
        }
        Some(path) => path.is_dir(),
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

/// Writes the sections in the order of the header.
pub(super) struct SectionWriter {
    output: BackupOutput,
    /// Number of lines before each section so far.
    starts: Vec<u64>,
}

impl SectionWriter {
    pub(super) fn start(mut output: BackupOutput, head: &Value) -> anyhow::Result<Self> {
        output.write_line(&json!({HEAD_KEY: head}))?;
        Ok(Self {
            output,
            starts: Vec::new(),
        })
    }

    /// Begins the next section.
    pub(super) fn section(&mut self) -> &mut BackupOutput {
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
    /// The sections in the order of the file, each with its number of lines. `None`: a placeholder in
    /// an old file.
    sections: Vec<(Option<Section>, u64)>,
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
        let mut start = [0; 2];
        let is_read = File::open(source.path())
            .and_then(|mut file| file.read_exact(&mut start))
            .is_ok();
        ensure!(
            !is_read || start != GZIP_START,
            "{name} is compressed: pass it through `gunzip`"
        );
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
        let sections = Vec::<Option<Section>>::deserialize(&head["sections"]).unwrap_or_default();
        ensure!(
            sha256 == seal(earlier, &lines) && lines.len() == sections.len(),
            "{name} is damaged or was edited: its checksum is wrong. Use another backup"
        );
        Ok(Self {
            name,
            source,
            head,
            sections: sections.into_iter().zip(lines).collect(),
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
        let kind = if self.head["only"].is_null() {
            "complete backup"
        } else {
            "backup of some parts"
        };
        format!("{}: {kind} of {part}cluster {cluster}, taken {time}", self.name)
    }

    /// Whether it has all that its cluster, or the imported broker, has stored.
    pub(super) fn is_whole(&self) -> bool {
        self.head["tenant"].is_null() && self.head["only"].is_null()
    }

    /// Whether it is of this cluster, or of one that this cluster was recovered from or has replaced.
    /// The backup that a replacement was made from is not: its restore may be repeated.
    pub(super) fn is_of(&self, cluster: &ClusterStatus) -> bool {
        let saved = self.head["cluster_id"].as_str().unwrap_or_default();
        let is_replaced = self.head["name_id"] == cluster.name_id.as_str()
            && self.head["backup"].as_str() != cluster.restored_backup.as_deref();
        !cluster.cluster_id.is_empty() && (is_replaced || lineage(&cluster.cluster_id) == lineage(saved))
    }

    /// The id that a replacement of the saved cluster takes its names from.
    pub(super) fn original(&self) -> Option<&str> {
        if self.is_whole() {
            self.head["name_id"].as_str()
        } else {
            None
        }
    }

    pub(super) fn has(&self, part: Part) -> bool {
        self.sections_to_restore()
            .iter()
            .any(|section| section.part() == part)
    }

    /// The sections, in the order of a restore.
    pub(super) fn sections_to_restore(&self) -> Vec<Section> {
        let mut sections: Vec<_> = self.sections.iter().filter_map(|(section, _)| *section).collect();
        // The messages of both need their subscribers.
        sections.sort_by_key(|section| matches!(section, Section::Offsets | Section::Timers));
        sections.sort_by_key(|section| *section == Section::Keys);
        sections
    }

    /// Opens the file for reading its sections.
    pub(super) fn reader(&self) -> anyhow::Result<SectionReader<'_>> {
        let mut lines = BackupLines::open(Some(self.path()))?;
        // The header is skipped like a section.
        lines.end_after(1);
        Ok(SectionReader {
            archive: self,
            lines,
            begun: 0,
        })
    }
}

/// Reads the sections of an archive. In the order of the file, that takes one pass.
pub(super) struct SectionReader<'a> {
    archive: &'a Archive,
    lines: BackupLines,
    /// Number of sections that it has entered.
    begun: usize,
}

impl SectionReader<'_> {
    /// Goes to the start of a section. The lines seem to end with that section.
    pub(super) fn lines_of(&mut self, wanted: Section) -> anyhow::Result<&mut BackupLines> {
        let archive = self.archive;
        let index = archive
            .sections
            .iter()
            .position(|(section, _)| *section == Some(wanted))
            .context("the backup lacks this part")?;
        if index < self.begun {
            *self = archive.reader()?;
        }
        for (_, count) in &archive.sections[self.begun..=index] {
            while self.lines.next_line()?.is_some() {}
            self.lines.end_after(*count);
        }
        self.begun = index + 1;
        Ok(&mut self.lines)
    }
}

fn head_of(line: &BackupLine) -> anyhow::Result<Value> {
    let mut first: Value = line.parse().unwrap_or_default();
    let head = first[HEAD_KEY].take();
    match head["version"].as_u64() {
        Some(VERSION) => Ok(head),
        Some(version @ 1..VERSION) => Ok(old_files::upgrade_head(head, version)),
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
        let head = json!({"version": VERSION, "sections": Section::ALL.map(Section::as_str)});
        let mut writer = SectionWriter::start(output, &head).unwrap();
        for (count, section) in Section::ALL.into_iter().enumerate() {
            let lines = writer.section();
            let line = json!({section.as_str(): "\u{feff}ä\u{85}\u{2028}\u{fffd}\r\n\0"});
            (0..count).for_each(|_| lines.write_line(&line).unwrap());
        }
        writer.commit().unwrap();
        std::fs::read_to_string(file).unwrap()
    }

    #[test]
    fn each_section_gives_its_own_lines_in_any_order() {
        let file = NamedTempFile::new().unwrap();
        let text = written(file.path());
        for text in [text.replace('\n', "\r\n"), text] {
            std::fs::write(file.path(), text).unwrap();
            let archive = Archive::verified(Some(file.path())).unwrap();
            let mut reader = archive.reader().unwrap();
            for expected in [0, 1, 2, 3, 4, 5, 6, 7, 7, 2, 5, 1] {
                let section = Section::ALL[expected];
                let lines = reader.lines_of(section).unwrap();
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
