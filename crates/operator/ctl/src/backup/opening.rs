//! Opens a cluster that waits for a restore: at the end of a full restore, or on request.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use api::{Opening, Original, routes};
use clap::Args;

use super::archive::Archive;
use crate::arguments::duration;
use crate::{Ctl, success};

/// The flags of a restore into a cluster that waits for it.
#[derive(Debug, Default, Args)]
pub(crate) struct OpeningFlags {
    /// Rehearse: leave the cluster closed. Refused unless it was started with --await-restore.
    #[arg(long, conflicts_with_all = ["copy", "will_wait"])]
    keep_closed: bool,
    /// Open a waiting cluster as a copy: with paused integrations, and names of its own in Kafka and at
    /// bridged brokers. Default: it replaces the original.
    #[arg(long, conflicts_with = "will_wait")]
    copy: bool,
    /// Time after which a replacement publishes the retained wills of clients that have not returned.
    /// Default: 10m.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    will_wait: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct OpenFlags {
    /// Replace the original, which must be gone: take its names in Kafka and at bridged brokers, and
    /// publish its wills. Default: open as a copy.
    #[arg(long)]
    replace: bool,
    /// Time after which the retained wills of clients that have not returned are published.
    /// Default: 10m.
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "replace")]
    will_wait: Option<Duration>,
}

/// `flotilla ctl cluster open`.
pub(crate) fn run(ctl: &Ctl<'_>, flags: &OpenFlags) -> anyhow::Result<ExitCode> {
    let (state, text) = open(ctl, flags.replace, flags.will_wait)?;
    ctl.print(&serde_json::json!({"cluster": state}), text)
        .map(success)
}

/// Checks the cluster's state before a restore. A waiting one is told whose sessions it gets.
pub(super) fn prepare(
    ctl: &Ctl<'_>,
    flags: &OpeningFlags,
    archive: &Archive,
    is_closed: bool,
    has_sessions: bool,
) -> anyhow::Result<()> {
    ensure!(
        is_closed || !flags.keep_closed,
        "--keep-closed needs a new cluster that was started with --await-restore, and this one is open"
    );
    if !is_closed && (flags.copy || flags.will_wait.is_some()) {
        eprintln!(
            "flotilla: the cluster is open already: it keeps its names, and the backup is added to its data"
        );
    }
    if is_closed
        && has_sessions
        && let Some(name_id) = archive.original()
    {
        ctl.send(routes::set_original(&Original {
            name_id: name_id.to_owned(),
            backup: archive.head["backup"].as_str().unwrap_or_default().to_owned(),
            taken: super::age_of(&archive.head),
        }))?;
    }
    Ok(())
}

/// Opens a waiting cluster after a full restore. Returns its state, as a word and as a line.
pub(super) fn finish(
    ctl: &Ctl<'_>,
    flags: &OpeningFlags,
    archive: &Archive,
    is_full: bool,
) -> anyhow::Result<(&'static str, &'static str)> {
    if flags.keep_closed || !is_full {
        let text = "the cluster stays closed. `flotilla ctl cluster open` opens it as a copy, and with --replace in \
                    place of the original\n";
        return Ok(("closed", text));
    }
    open(ctl, !flags.copy && archive.original().is_some(), flags.will_wait)
}

fn open(
    ctl: &Ctl<'_>,
    replace: bool,
    will_wait: Option<Duration>,
) -> anyhow::Result<(&'static str, &'static str)> {
    let will_wait_s = will_wait.map(|time| time.as_secs() as u32);
    ctl.send(routes::open_cluster(&Opening { replace, will_wait_s }))?;
    if replace {
        Ok(("replacement", "the cluster is open, and replaces the original\n"))
    } else {
        Ok((
            "copy",
            "the cluster is open, with names of its own. Integrations of a copy are paused\n",
        ))
    }
}
