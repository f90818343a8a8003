//! `flotilla ctl backup` and `flotilla ctl restore`: all that the cluster stores, in one file.

mod access;
mod archive;
mod directory;
pub(super) mod imported;
mod once;
pub(super) mod retained;
pub(super) mod scope;
mod timers;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use api::{Call, List, SavedStreamsQuery, routes};
use clap::Args;
use serde_json::{Value, json};

use super::arguments::ProgressFlag;
use super::backup_output::BackupOutput;
use super::backup_payloads::Earlier;
use super::backup_streams::status_of;
use super::progress::Progress;
use super::{Ctl, exit_code, sessions};
use archive::{Archive, Section, SectionWriter};
use scope::Scope;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(crate) struct BackupFlags {
    /// After a successful backup into a directory, delete this cluster's backups there except the
    /// newest COUNT.
    #[arg(long, value_name = "COUNT", requires = "path", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Only what this tenant owns, without the access rules. Needs a file or standard output.
    #[arg(long, value_name = "NAME", conflicts_with = "keep")]
    tenant: Option<String>,
    #[command(flatten)]
    progress: ProgressFlag,
    /// The file, or an existing directory for a file named after the time. Default: standard
    /// output.
    path: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreFlags {
    /// Only check that the backup is complete and undamaged. Needs no node.
    #[arg(long)]
    dry_run: bool,
    /// Wait up to this time for the node to be ready.
    #[arg(long, value_name = "TIME", value_parser = super::arguments::duration, conflicts_with = "dry_run")]
    wait: Option<Duration>,
    /// Do nothing if a restore of this name into this cluster has ended before. A file beside the
    /// backup records that.
    #[arg(long, value_name = "NAME", requires = "path", conflicts_with = "dry_run")]
    once: Option<String>,
    /// Also set overdue timers, and those of a backup of this cluster. They may have fired or been
    /// cancelled since. Overdue ones fire at once.
    #[arg(long)]
    all_timers: bool,
    /// Maximum number of lines of sessions, streams and timers to restore per second.
    #[arg(long, value_name = "COUNT", default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    #[command(flatten)]
    progress: ProgressFlag,
    /// The file, or a directory for its newest backup. Default: standard input.
    path: Option<PathBuf>,
}

/// The result of a restore, or of a part of it.
pub(super) struct Outcome {
    pub(super) is_complete: bool,
    pub(super) json: Value,
    pub(super) text: String,
}

impl Outcome {
    pub(super) fn print(&self, ctl: &Ctl<'_>) -> anyhow::Result<ExitCode> {
        ctl.print(&self.json, &self.text)?;
        Ok(exit_code(self.is_complete))
    }
}

/// The path, unless it stands for standard input or output.
pub(super) fn named(path: Option<&Path>) -> Option<&Path> {
    path.filter(|path| path.as_os_str() != "-")
}

pub(super) fn back_up(ctl: &Ctl<'_>, flags: &BackupFlags) -> anyhow::Result<ExitCode> {
    let path = named(flags.path.as_deref());
    let folder = path.filter(|path| path.is_dir());
    ensure!(
        flags.keep.is_none() || folder.is_some(),
        "--keep needs an existing directory, not a file"
    );
    // There it would pass for the newest backup of the cluster.
    ensure!(
        flags.tenant.is_none() || folder.is_none(),
        "--tenant needs the name of a file, not a directory"
    );
    let scope = Scope::of(ctl, flags.tenant.as_deref())?;
    let version = if timers::exist(ctl)? {
        archive::VERSION
    } else {
        archive::VERSION_WITHOUT_TIMERS
    };
    let mut head = sessions::head(ctl, version)?;
    if let Some(tenant) = &flags.tenant {
        head["tenant"] = tenant.as_str().into();
    }
    let is_old_node = is_old_node(ctl)?;
    let file = match folder {
        Some(folder) => Some(folder.join(directory::file_name(&head)?)),
        None => path.map(Path::to_owned),
    };
    file.as_deref().map(hide_from_others).transpose()?;
    let mut writer = SectionWriter::start(BackupOutput::open(file.as_deref())?, &head)?;
    let mut parts = Vec::new();
    for section in Section::all_of(&head) {
        let progress = Progress::new(flags.progress.progress);
        parts.extend(write_section(ctl, *section, &scope, writer.section(), progress)?);
    }
    writer.commit()?;
    let name = file.as_deref().unwrap_or(Path::new("standard output"));
    eprintln!("written to {}: {}", name.display(), parts.join(", "));
    if is_old_node {
        eprintln!(
            "flotilla: retained messages of topics that begin with `$` are missing, since the node's version \
             cannot list them: back up through an upgraded node, or add `retained backup --filter '$NAME/#'`"
        );
    } else if let Some(keep) = flags.keep {
        directory::delete_older(name, keep as usize)?;
    }
    Ok(exit_code(!is_old_node))
}

/// Returns descriptions of what it has written.
fn write_section(
    ctl: &Ctl<'_>,
    section: Section,
    scope: &Scope,
    lines: &mut BackupOutput<'_>,
    progress: Progress,
) -> anyhow::Result<Vec<String>> {
    Ok(match section {
        Section::Timers => vec![timers::write(ctl, scope, lines, progress)?],
        Section::Rules => vec![access::write_rules(ctl, scope, lines)?],
        Section::Bans => vec![access::write_list(ctl, List::Bans, scope, lines, progress)?],
        Section::Users => vec![access::write_list(ctl, List::Users, scope, lines, progress)?],
        Section::Login => access::write_login(ctl, scope, lines).map(|()| Vec::new())?,
        Section::Retained => {
            let count = retained::write(ctl, &scope.filters(), lines, progress)?;
            vec![format!("{count} retained messages")]
        }
        Section::Sessions => sessions::write(ctl, scope, lines, progress)?,
    })
}

/// Whether the node takes an empty filter for `#`. The same versions lack this path.
fn is_old_node(ctl: &Ctl<'_>) -> anyhow::Result<bool> {
    match ctl.send(routes::save_streams(&SavedStreamsQuery::default())) {
        Err(error) if status_of(&error) == Some(404) => Ok(true),
        answer => answer.map(|_| false),
    }
}

/// A backup inherits the permissions of the file that it replaces. Its group may keep them.
fn hide_from_others(file: &Path) -> anyhow::Result<()> {
    let old = file.metadata().ok().filter(|old| old.is_file());
    match old.map(|old| old.permissions().mode()) {
        Some(mode) if mode & 0o007 != 0 => {
            std::fs::set_permissions(file, PermissionsExt::from_mode(mode & 0o770))
                .with_context(|| format!("making {} private", file.display()))
        }
        _ => Ok(()),
    }
}

pub(super) fn restore(ctl: &Ctl<'_>, flags: &RestoreFlags) -> anyhow::Result<ExitCode> {
    if let Some(name) = &flags.once {
        return once::restore(ctl, flags, name)?.print(ctl);
    }
    let archive = open_archive(flags)?;
    await_readiness(ctl, flags.wait)?;
    restore_archive(ctl, flags, &archive)?.print(ctl)
}

fn open_archive(flags: &RestoreFlags) -> anyhow::Result<Archive> {
    let file = match named(flags.path.as_deref()) {
        Some(folder) if folder.is_dir() => Some(directory::newest(folder)?),
        path => path.map(Path::to_owned),
    };
    Archive::verified(file.as_deref()).context("nothing was restored")
}

fn restore_archive(ctl: &Ctl<'_>, flags: &RestoreFlags, archive: &Archive) -> anyhow::Result<Outcome> {
    let mut all = Outcome {
        is_complete: true,
        json: json!({"backup": archive.head}),
        text: format!("{}\n", archive.description()),
    };
    if flags.dry_run {
        return Ok(all);
    }
    let progress = || Progress::new(flags.progress.progress);
    let mut lines = archive.body()?;
    let mut sections: Vec<_> = archive.sections().collect();
    if let Some(&(Section::Timers, count)) = sections.first() {
        // Timers are restored last, in a second pass over the start of the file.
        lines.end_after(count);
        while lines.next_line()?.is_some() {}
        sections.rotate_left(1);
    }
    for (section, count) in sections {
        if section == Section::Timers {
            lines = archive.body()?;
        }
        lines.end_after(count);
        let outcome = match section {
            Section::Timers => timers::restore(ctl, flags, &archive.head, &mut lines, progress()),
            Section::Rules => access::restore_rules(ctl, &mut lines),
            Section::Bans => access::restore_list(ctl, List::Bans, &mut lines, progress()),
            Section::Users => access::restore_list(ctl, List::Users, &mut lines, progress()),
            Section::Login => access::restore_login(ctl, &mut lines),
            Section::Retained => retained::restore_lines(ctl, &mut lines, progress()),
            Section::Sessions => {
                let earlier = Earlier::new(Some(archive.path()))?;
                sessions::restore(ctl, flags.rate, &mut lines, earlier, progress())
            }
        };
        let name = section.as_str();
        let outcome = outcome
            .with_context(|| format!("the restore stopped at the part `{name}`, and can be repeated"))?;
        all.is_complete &= outcome.is_complete;
        all.json[name] = outcome.json;
        all.text += &outcome.text;
    }
    Ok(all)
}

fn await_readiness(ctl: &Ctl<'_>, within: Option<Duration>) -> anyhow::Result<()> {
    let Some(within) = within else {
        return Ok(());
    };
    let begun = Instant::now();
    let mut is_reported = false;
    while let Err(error) = ctl.send(<Call>::new("GET", "/readyz")) {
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
