//! `flotilla ctl restore`: checks a backup, and restores all or some of its parts.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use api::{Call, ClusterStatus, List, SavedLines, routes};
use clap::Args;
use serde_json::json;

use super::archive::{Archive, Part, Section};
use super::changes::Changes;
use super::exact::Removals;
use super::opening::{self, OpeningFlags};
use super::record::LineRecord;
use super::retained::Selection;
use super::{Outcome, access, directory, keys, named, offsets, once, retained, timers};
use crate::arguments::{ProgressFlag, duration};
use crate::backup_lines::BackupLines;
use crate::backup_pace::Pace;
use crate::backup_payloads::Earlier;
use crate::progress::Progress;
use crate::{Ctl, sessions};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default, Args)]
pub(crate) struct RestoreFlags {
    /// Only check that the backup is complete and undamaged, which needs no node. With --exact, also
    /// show the removals.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Only these parts, separated by commas.
    #[arg(long, value_name = "PARTS", value_delimiter = ',')]
    pub(crate) only: Vec<Part>,
    /// Make users, rules and bans equal to the backup: list the others, and remove them. Suspensions
    /// stay.
    #[arg(long)]
    pub(crate) exact: bool,
    /// Replace the cluster's retained messages, passwords and rules by the saved ones. A backup of
    /// this same cluster needs it, since it also brings back users and sessions that were removed.
    #[arg(long)]
    pub(crate) overwrite: bool,
    /// Also restore what this cluster has restored from this backup before. Its messages may arrive
    /// twice.
    #[arg(long)]
    pub(crate) again: bool,
    /// Move consumers back to the saved offsets in Kafka. They repeat records instead of losing them.
    #[arg(long)]
    pub(crate) rewind_kafka: bool,
    #[command(flatten)]
    pub(crate) opening: OpeningFlags,
    /// Wait up to this time for the node to be ready.
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "dry_run")]
    pub(crate) wait: Option<Duration>,
    /// Do nothing if a restore of this name into this cluster has ended before. A file beside the
    /// backup records that.
    #[arg(long, value_name = "NAME", requires = "path", conflicts_with = "dry_run")]
    pub(crate) once: Option<String>,
    /// Also set overdue timers, and those of a backup of this cluster. They may have fired or been
    /// cancelled since. Overdue ones fire at once.
    #[arg(long)]
    pub(crate) all_timers: bool,
    /// Maximum number of lines of sessions, streams and timers to restore per second. Default: 5000,
    /// and no limit while the cluster waits for a restore.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rate: Option<u32>,
    #[arg(skip)]
    pub(crate) retained: Selection,
    #[command(flatten)]
    pub(crate) progress: ProgressFlag,
    /// The file, or a directory for its newest backup. Default: standard input.
    pub(crate) path: Option<PathBuf>,
}

impl RestoreFlags {
    /// The flags with which the command for one part reads a backup of the whole cluster.
    pub(crate) fn of_part(part: Part, path: Option<&Path>, progress: ProgressFlag) -> Self {
        Self {
            only: vec![part],
            path: path.map(Path::to_owned),
            progress,
            ..Self::default()
        }
    }

    fn wants(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part) || part == Part::Offsets && self.rewind_kafka
    }

    /// Whether the operator has ordered that a part replaces what the cluster has.
    fn overwrites(&self, part: Part) -> bool {
        let is_access = matches!(part, Part::Users | Part::Rules | Part::Bans);
        self.overwrite || !self.only.is_empty() || self.exact && is_access
    }

    /// Whether the saved offsets replace those that the groups have in Kafka.
    fn rewinds(&self) -> bool {
        self.rewind_kafka || self.only.contains(&Part::Offsets)
    }
}

pub(crate) fn run(ctl: &Ctl<'_>, flags: &RestoreFlags) -> anyhow::Result<ExitCode> {
    if let Some(name) = &flags.once {
        return once::restore(ctl, flags, name)?.print(ctl);
    }
    let archive = open_archive(flags)?;
    await_readiness(ctl, flags.wait)?;
    restore_archive(ctl, flags, &archive)?.print(ctl)
}

pub(super) fn open_archive(flags: &RestoreFlags) -> anyhow::Result<Archive> {
    let file = match named(flags.path.as_deref()) {
        Some(folder) if folder.is_dir() => Some(directory::newest(folder)?),
        path => path.map(Path::to_owned),
    };
    let archive = Archive::verified(file.as_deref()).context("nothing was restored")?;
    let needed = flags.only.iter().copied();
    for part in needed.chain(flags.rewind_kafka.then_some(Part::Offsets)) {
        ensure!(
            archive.has(part),
            "nothing was restored: the backup lacks the part `{}`",
            json!(part).as_str().unwrap_or_default()
        );
    }
    let is_restored = |part: &Part| flags.wants(*part) && archive.has(*part);
    ensure!(
        !flags.exact || [Part::Users, Part::Rules, Part::Bans].iter().any(is_restored),
        "nothing was restored: --exact is for users, rules and bans, and this restore has none of them"
    );
    Ok(archive)
}

pub(super) fn restore_archive(
    ctl: &Ctl<'_>,
    flags: &RestoreFlags,
    archive: &Archive,
) -> anyhow::Result<Outcome> {
    let mut all = Outcome::complete(json!({"backup": archive.head}), archive.description() + "\n");
    let mut sections = archive.sections_to_restore();
    sections.retain(|section| flags.wants(section.part()));
    let mut exact = None;
    if flags.exact {
        let removals = Removals::of_backup(ctl, archive, &sections).context("nothing was restored")?;
        all.json["removals"] = removals.show();
        exact = Some(removals);
    }
    if flags.dry_run {
        return Ok(all);
    }
    let restore = Restore::prepare(ctl, flags, archive, &sections, exact).context("nothing was restored")?;
    let mut reader = archive.reader()?;
    let mut has_all_messages = flags.only.is_empty();
    for section in sections {
        // The repeat of a missing message would be acknowledged, and lost.
        if section == Section::Keys && !has_all_messages {
            all.text += "left out: the idempotency keys, which need all messages\n";
            continue;
        }
        let name = section.as_str();
        let outcome = reader
            .lines_of(section)
            .and_then(|lines| restore.section(section, lines))
            .with_context(|| format!("the restore stopped at the part `{name}`, and can be repeated"))?;
        has_all_messages &= outcome.is_complete || section == Section::Offsets;
        all.is_complete &= outcome.is_complete;
        all.json[name] = outcome.json;
        all.text += &outcome.text;
    }
    if let different @ 1.. = restore.changes.different {
        all.is_complete = false;
        all.json["different"] = different.into();
        all.text += &format!(
            "left out: {different} values, users or lists of rules that are different in the cluster. \
             --overwrite replaces them\n"
        );
    }
    if restore.status.awaits_restore {
        let is_full = all.is_complete && flags.only.is_empty() && archive.is_whole();
        let (state, text) = opening::finish(ctl, &flags.opening, archive, is_full).with_context(|| {
            format!(
                "{}the cluster may not be open: run `flotilla ctl cluster open`",
                all.text
            )
        })?;
        all.json["cluster"] = state.into();
        all.text += text;
    }
    Ok(all)
}

/// A restore that may begin.
struct Restore<'a> {
    ctl: &'a Ctl<'a>,
    flags: &'a RestoreFlags,
    archive: &'a Archive,
    status: ClusterStatus,
    /// The cluster has had the backup's data, and has moved on since.
    is_own: bool,
    exact: Option<Removals>,
    /// The differences that stay, because the restore only adds what is missing.
    changes: Changes,
}

impl<'a> Restore<'a> {
    /// Fails if the restore would set the cluster back without an order to do so.
    fn prepare(
        ctl: &'a Ctl<'a>,
        flags: &'a RestoreFlags,
        archive: &'a Archive,
        sections: &[Section],
        exact: Option<Removals>,
    ) -> anyhow::Result<Self> {
        let status = ctl.ask(routes::cluster())?;
        let is_closed = status.awaits_restore;
        opening::prepare(
            ctl,
            &flags.opening,
            archive,
            is_closed,
            flags.wants(Part::Sessions),
        )?;
        let is_own = archive.is_of(&status);
        let mut added = sections.to_vec();
        added.retain(|section| !is_closed && !flags.overwrites(section.part()));
        if is_own && !added.is_empty() && !is_of_suspended_tenant(ctl, archive)? {
            Changes::show(ctl, archive, sections, true)?;
            bail!(
                "the backup is of this same cluster. It would replace what is different, and bring back what \
                 is missing, deleted streams too. To do that, add --overwrite (backup.restoreOverwrites in the \
                 Helm chart). To get back one part, use --only"
            );
        }
        Ok(Self {
            changes: Changes::show(ctl, archive, &added, false)?,
            ctl,
            flags,
            archive,
            status,
            is_own,
            exact,
        })
    }

    /// The record that keeps a part from being restored twice. An order to overwrite holds each time,
    /// except for messages that could arrive twice without the operator's knowledge.
    fn record_of(&self, part: Part) -> LineRecord {
        let is_once = match part {
            Part::Timers => true,
            Part::Offsets => self.flags.rewind_kafka && self.flags.only.is_empty(),
            Part::Sessions => !self.is_own || self.flags.only.is_empty(),
            _ => !self.flags.overwrites(part),
        };
        LineRecord((is_once && !self.flags.again).then(|| {
            SavedLines {
                backup: self.archive.head["backup"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned(),
                is_foreign: !self.is_own,
                tenant: self.archive.head["tenant"].as_str().map(str::to_owned),
                ..SavedLines::default()
            }
        }))
    }

    fn section(&self, section: Section, lines: &mut BackupLines) -> anyhow::Result<Outcome> {
        let Self {
            ctl,
            flags,
            archive,
            status,
            ..
        } = self;
        let progress = Progress::new(flags.progress.progress);
        let exact = self.exact.as_ref();
        let keeps_own = !status.awaits_restore && !flags.overwrites(section.part());
        let mut record = self.record_of(section.part());
        record.advance(lines.count, false);
        match section {
            Section::Offsets => offsets::restore(ctl, flags.rewinds(), &record, lines),
            Section::Timers => {
                let pace = Pace::new(flags.rate, status.awaits_restore);
                timers::restore(ctl, flags.all_timers, self.is_own, pace, record, lines, progress)
            }
            Section::Rules => access::restore_rules(ctl, exact.is_some(), keeps_own, &record, lines),
            Section::Bans | Section::Users => {
                let list = if section == Section::Bans {
                    List::Bans
                } else {
                    List::Users
                };
                access::restore_list(ctl, list, exact, &self.changes.users, &record, lines, progress)
            }
            Section::Keys => keys::restore(
                ctl,
                &archive.head,
                Pace::new(flags.rate, status.awaits_restore),
                lines,
            ),
            Section::Login => access::restore_login(ctl, lines),
            Section::Retained => {
                let mut selection = flags.retained.clone();
                selection.missing |= keeps_own;
                let taken_at_s = archive.head["taken_at_s"].as_u64();
                retained::restore_lines(ctl, &selection, taken_at_s, record, lines, progress)
            }
            Section::Sessions => {
                let earlier = Earlier::new(Some(archive.path()))?;
                sessions::restore(ctl, flags.rate, status, record, lines, earlier, progress)
            }
        }
    }
}

/// A deletion leaves its tenant suspended, and its backup is the way to undo that.
fn is_of_suspended_tenant(ctl: &Ctl<'_>, archive: &Archive) -> anyhow::Result<bool> {
    match archive.head["tenant"].as_str() {
        Some(name) => Ok(ctl.ask(routes::tenant(name))?.suspension.is_some()),
        None => Ok(false),
    }
}

pub(super) fn await_readiness(ctl: &Ctl<'_>, within: Option<Duration>) -> anyhow::Result<()> {
    let Some(within) = within else {
        return Ok(());
    };
    let begun = Instant::now();
    let mut is_reported = false;
    while let Err(error) = ctl.send(<Call>::new("GET", "/readyz?exclude=open")) {
        if begun.elapsed() >= within {
            return Err(error.context("nothing was restored: the node did not become ready"));
        }
        if !std::mem::replace(&mut is_reported, true) {
            eprintln!("the restore waits until the node is ready. So far, {error:#}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
