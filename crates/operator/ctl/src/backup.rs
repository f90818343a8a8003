//! `flotilla ctl backup`: all that the cluster stores, or some parts of it, in one file.

mod access;
mod archive;
mod changes;
mod directory;
pub(super) mod exact;
pub(super) mod expiry;
pub(super) mod imported;
mod keys;
mod offsets;
mod old_files;
mod once;
pub(super) mod opening;
pub(super) mod readers;
pub(super) mod record;
pub(super) mod restore;
pub(super) mod retained;
pub(super) mod scope;
mod timers;

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use api::{List, TakenBackup, routes};
use clap::Args;
use serde_json::Value;

use super::arguments::ProgressFlag;
use super::backup_output::BackupOutput;
use super::progress::Progress;
use super::{Ctl, exit_code, sessions};
pub(super) use archive::{Part, is_archive};
use archive::{Section, SectionWriter};
use scope::Scope;

#[derive(Debug, Args)]
pub(crate) struct BackupFlags {
    /// After a successful backup into a directory, delete this cluster's backups there except the
    /// newest COUNT.
    #[arg(long, value_name = "COUNT", requires = "path", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Only what this tenant owns, without the access rules. Needs a file or standard output.
    #[arg(long, value_name = "NAME", conflicts_with = "keep")]
    tenant: Option<String>,
    /// Only these parts, separated by commas. Needs a file or standard output.
    #[arg(long, value_name = "PARTS", value_delimiter = ',', conflicts_with = "keep")]
    only: Vec<Part>,
    /// Raise an alarm when the last complete backup is older than this. 0: never. The cluster
    /// remembers it. At first it is 26h.
    #[arg(long, value_name = "TIME", value_parser = super::arguments::duration, conflicts_with_all = ["tenant", "only"])]
    alert_after: Option<Duration>,
    #[command(flatten)]
    progress: ProgressFlag,
    /// The file, or an existing directory for a file named after the time. Default: standard
    /// output.
    path: Option<PathBuf>,
}

/// The source and the destination of one part of a backup.
pub(super) struct Saver<'a> {
    pub(super) ctl: &'a Ctl<'a>,
    pub(super) scope: &'a Scope,
    pub(super) lines: &'a mut BackupOutput,
    pub(super) progress: Progress,
}

/// The result of a restore, or of a part of it.
pub(super) struct Outcome {
    pub(super) is_complete: bool,
    pub(super) json: Value,
    pub(super) text: String,
}

impl Outcome {
    pub(super) fn complete(json: Value, text: String) -> Self {
        Self {
            is_complete: true,
            json,
            text,
        }
    }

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
    let is_whole = flags.tenant.is_none() && flags.only.is_empty();
    // There it would pass for the newest backup of the cluster.
    ensure!(
        is_whole || folder.is_none(),
        "--tenant and --only need the name of a file, not a directory"
    );
    let scope = Scope::of(ctl, flags.tenant.as_deref())?;
    let status = ctl.ask(routes::cluster())?;
    // A scheduled job would replace the good backup by it.
    ensure!(
        !status.awaits_restore,
        "nothing was saved: the cluster waits for a restore, so it may lack data"
    );
    // A backup without a cluster id would count as an import, and lack users, rules and timers.
    ensure!(
        !status.cluster_id.is_empty(),
        "nothing was saved: the node is starting or stopping"
    );
    let (mut head, mut sections) = archive::head(&status, flags.tenant.as_deref(), &flags.only)?;
    if is_whole && status.knows_keys && keys::exist(ctl)? {
        sections.insert(0, Section::Keys);
        head["sections"] = serde_json::json!(sections);
    }
    if let Some(time) = flags.alert_after {
        head["alert_after_s"] = time.as_secs().into();
    }
    let file = match folder {
        Some(folder) => Some(folder.join(directory::file_name(&head)?)),
        None => path.map(Path::to_owned),
    };
    file.as_deref().map(hide_from_others).transpose()?;
    let mut writer = SectionWriter::start(BackupOutput::open(file.as_deref())?, &head)?;
    let mut parts = Vec::new();
    for section in sections {
        let mut saver = Saver {
            ctl,
            scope: &scope,
            lines: writer.section(),
            progress: Progress::new(flags.progress.progress),
        };
        parts.extend(write_section(&mut saver, &status.cluster_id, section)?);
    }
    writer.commit()?;
    let name = file.as_deref().unwrap_or(Path::new("standard output"));
    eprintln!("written to {}: {}", name.display(), parts.join(", "));
    if is_whole {
        note_backup(ctl, &head);
    }
    if let Some(keep) = flags.keep {
        directory::delete_older(name, keep as usize)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The present age of the backup with this header.
fn age_of(head: &Value) -> TakenBackup {
    let taken_at_s = head["taken_at_s"].as_u64().unwrap_or_default();
    TakenBackup {
        age_s: (expiry::now_ms() / 1000).saturating_sub(taken_at_s) as u32,
        alert_after_s: head["alert_after_s"].as_u64(),
    }
}

/// Tells the cluster of a complete backup. The file is good even if that fails.
fn note_backup(ctl: &Ctl<'_>, head: &Value) {
    if let Err(error) = ctl.send(routes::note_backup(&age_of(head))) {
        eprintln!("flotilla: the backup is complete, but the cluster has not recorded its time: {error:#}");
    }
}

/// Returns descriptions of what it has written.
fn write_section(saver: &mut Saver<'_>, cluster_id: &str, section: Section) -> anyhow::Result<Vec<String>> {
    Ok(match section {
        Section::Offsets => offsets::write(saver.ctl, saver.lines)?,
        Section::Keys => keys::write(saver).map(|()| Vec::new())?,
        Section::Timers => vec![timers::write(saver)?],
        Section::Rules => vec![access::write_rules(saver.ctl, saver.lines)?],
        Section::Bans => vec![access::write_list(saver, List::Bans)?],
        Section::Users => vec![access::write_list(saver, List::Users)?],
        Section::Login => access::write_login(saver.ctl, saver.lines).map(|()| Vec::new())?,
        Section::Retained => {
            let filters = saver.scope.filters();
            vec![format!("{} retained messages", retained::write(saver, &filters)?)]
        }
        Section::Sessions => sessions::write(saver, cluster_id, true)?,
    })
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
