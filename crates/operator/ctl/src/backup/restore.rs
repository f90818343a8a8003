//! `flotilla ctl restore`: checks a backup, and restores all or some of its parts.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{Call, ClusterStatus, List, routes};
use clap::Args;
use serde_json::json;

use super::archive::{Archive, Part, Section};
use super::exact::Removals;
use super::opening::{self, OpeningFlags};
use super::retained::Selection;
use super::{Outcome, access, directory, named, offsets, once, retained, timers};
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
    let mut all = Outcome {
        is_complete: true,
        json: json!({"backup": archive.head}),
        text: format!("{}\n", archive.description()),
    };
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
    let status = ctl.ask(routes::cluster())?;
    let is_closed = status.awaits_restore;
    opening::prepare(
        ctl,
        &flags.opening,
        archive,
        is_closed,
        flags.wants(Part::Sessions),
    )
    .context("nothing was restored")?;
    let mut reader = archive.reader()?;
    for section in sections {
        let name = section.as_str();
        let outcome = reader
            .lines_of(section)
            .and_then(|lines| restore_section(ctl, flags, archive, &status, exact.as_ref(), section, lines))
            .with_context(|| format!("the restore stopped at the part `{name}`, and can be repeated"))?;
        all.is_complete &= outcome.is_complete;
        all.json[name] = outcome.json;
        all.text += &outcome.text;
    }
    if is_closed {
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

fn restore_section(
    ctl: &Ctl<'_>,
    flags: &RestoreFlags,
    archive: &Archive,
    status: &ClusterStatus,
    exact: Option<&Removals>,
    section: Section,
    lines: &mut BackupLines,
) -> anyhow::Result<Outcome> {
    let progress = Progress::new(flags.progress.progress);
    let pace = Pace::new(flags.rate, status.awaits_restore);
    match section {
        Section::Offsets => offsets::restore(ctl, flags.rewinds(), lines),
        Section::Timers => {
            let is_origin = archive.is_of(&status.cluster_id);
            timers::restore(ctl, flags.all_timers, is_origin, pace, lines, progress)
        }
        Section::Rules => access::restore_rules(ctl, exact.is_some(), lines),
        Section::Bans => access::restore_list(ctl, List::Bans, exact, lines, progress),
        Section::Users => access::restore_list(ctl, List::Users, exact, lines, progress),
        Section::Login => access::restore_login(ctl, lines),
        Section::Retained => {
            let taken_at_s = archive.head["taken_at_s"].as_u64();
            retained::restore_lines(ctl, &flags.retained, taken_at_s, lines, progress)
        }
        Section::Sessions => {
            let earlier = Earlier::new(Some(archive.path()))?;
            sessions::restore(ctl, flags.rate, status.awaits_restore, lines, earlier, progress)
        }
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
            eprintln!("waiting for the node: {error:#}");
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
