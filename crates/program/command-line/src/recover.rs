//! `flotilla recover`: disaster recovery after a majority of the nodes lost their data. Forms a new
//! cluster from the surviving disks. Without `--others-are-gone`, it only shows what it would do.

use std::fs::File;
use std::io::{BufReader, IsTerminal, Write, stdin, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use cluster::{Clock, DiskAge, RecoverError, Recovery, SurvivingDisk, SurvivingTimer, SystemClock};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::arguments::RecoverArguments;
use terminal::{EXIT_PROBLEM_FOUND, plain_lines};

/// Like `println`, but a closed output does not interrupt the recovery. The exit code tells the result.
macro_rules! report {
    ($($format:tt)+) => {{
        let _ = writeln!(stdout(), "{}", plain_lines(&format!($($format)+)));
    }};
}

pub(crate) fn run(arguments: &RecoverArguments) -> anyhow::Result<ExitCode> {
    let loaded = flotilla_server::load_configuration(&arguments.flags)?;
    let path = &loaded.config.node.data_dir;
    if let Some(file) = &loaded.file {
        eprintln!("configuration: {}", file.display());
    }
    eprintln!("data directory: {}", path.display());
    for warning in loaded.warnings() {
        eprintln!("warning: {warning}");
    }
    if arguments.export {
        ensure!(
            !stdout().is_terminal(),
            "an export is binary: redirect it to a file or a pipe"
        );
        SurvivingDisk::export(path, &mut stdout().lock())?;
        return Ok(ExitCode::SUCCESS);
    }
    if arguments.from.is_empty() {
        let disk = preview_one(path)?;
        let dropped = preview_timers(arguments, disk.timers())?;
        recover_if_confirmed(arguments, || disk.recover(&dropped))
    } else {
        let recovery = preview_several(path, &arguments.from)?;
        let dropped = preview_timers(arguments, recovery.timers())?;
        recover_if_confirmed(arguments, || recovery.finish(&dropped))
    }
}

fn preview_several(path: &Path, sources: &[PathBuf]) -> anyhow::Result<Recovery> {
    let mut recovery = Recovery::begin(path)?;
    let mut origins = Vec::new();
    for source in sources {
        let name = || source.display().to_string();
        let added = if source == Path::new("-") {
            recovery.add_exports(&mut stdin().lock())
        } else if source.is_dir() {
            recovery.add_directory(source)
        } else {
            recovery.add_exports(&mut BufReader::new(File::open(source).with_context(name)?))
        };
        added.with_context(name)?;
        origins.resize(recovery.disks().len(), name());
    }
    for (index, (disk, origin)) in recovery.disks().iter().zip(origins).enumerate() {
        report!("disk {} ({origin}): {}", index + 1, describe(disk));
    }
    for copy in recovery.plan()? {
        let group = match copy.shard {
            Some(shard) => format!("shard {shard}"),
            None => "users, rules, bans and stream settings".to_owned(),
        };
        // Half of the voters include one of every majority.
        let loss = if copy.survivors * 2 >= copy.voters {
            "complete"
        } else if copy.shard.is_none() {
            "the last changes may be lost. Streams and worker groups created since this copy are \
             deleted with their messages"
        } else {
            "the last changes may be lost"
        };
        report!(
            "{group}: from {} (disk {}), {} of {} copies left: {loss}",
            copy.node,
            copy.disk,
            copy.survivors,
            copy.voters
        );
    }
    report!("Check the times: an older copy is recognized only if a newer disk is among these.");
    Ok(recovery)
}

/// Names the timers that may fire again. Returns those that the recovery leaves out.
fn preview_timers(
    arguments: &RecoverArguments,
    timers: Result<Vec<SurvivingTimer>, RecoverError>,
) -> anyhow::Result<Vec<SurvivingTimer>> {
    const NAMED_MAX: usize = 50;
    let mut overdue = match timers {
        // A list that cannot be read must not stand in the way of the last copy.
        Err(error) if !arguments.drop_overdue_timers => {
            report!("warning: the timers cannot be listed: {error}");
            return Ok(Vec::new());
        }
        timers => timers?,
    };
    overdue.sort_by_key(|timer| timer.due);
    let now_ms = SystemClock::default().wall_ms();
    let later = overdue.split_off(overdue.partition_point(|timer| timer.due.unix_ms() <= now_ms));
    let fate = if arguments.drop_overdue_timers {
        "overdue timers, which are left out"
    } else {
        "overdue timers, which may fire again unless you add --drop-overdue-timers"
    };
    for (timers, heading) in [
        (&overdue, fate),
        (
            &later,
            "later timers, which fire even if they were cancelled after this copy",
        ),
    ] {
        if !timers.is_empty() {
            report!("{heading}: {}", timers.len());
        }
        for timer in timers.iter().take(NAMED_MAX) {
            report!("  {} {:?}", date_text(Some(timer.due.unix_ms())), timer.topic);
        }
        if timers.len() > NAMED_MAX {
            report!("  and {} more", timers.len() - NAMED_MAX);
        }
    }
    Ok(if arguments.drop_overdue_timers {
        overdue
    } else {
        Vec::new()
    })
}

fn date_text(unix_ms: Option<u64>) -> String {
    unix_ms
        .and_then(|ms| OffsetDateTime::from_unix_timestamp((ms / 1000) as i64).ok())
        .and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| "an unknown time".to_owned())
}

fn describe(disk: &DiskAge) -> String {
    let written = date_text(disk.written_ms);
    let remark = if disk.is_older_copy {
        ": an older copy, not counted among the copies left"
    } else {
        ""
    };
    format!("{}, last written at {written}{remark}", disk.node)
}

fn preview_one(path: &Path) -> anyhow::Result<SurvivingDisk> {
    let disk = SurvivingDisk::open(path).with_context(|| path.display().to_string())?;
    report!(
        "members of cluster {}, as stored on this disk:",
        disk.cluster_id()
    );
    for (member, is_this) in disk.members() {
        let fate = if is_this {
            "this node: becomes the only member"
        } else {
            "will be removed; it can never rejoin with its old data"
        };
        report!("  {} ({}): {fate}", member.name, member.node_id());
    }
    Ok(disk)
}

fn recover_if_confirmed(
    arguments: &RecoverArguments,
    recover: impl FnOnce() -> Result<String, RecoverError>,
) -> anyhow::Result<ExitCode> {
    if !arguments.others_are_gone {
        report!(
            "Nothing was changed. Messages and sessions that only the other nodes have stored \
             would be lost. Make sure that no other node is running or can start again with its \
             old data. Then run the command with --others-are-gone"
        );
        return Ok(ExitCode::from(EXIT_PROBLEM_FOUND));
    }
    let cluster_id = recover()?;
    report!(
        "done: this node now forms the cluster {cluster_id}. Start it. Once it is ready, start the \
         others with empty data directories: they join and receive a copy of the data"
    );
    Ok(ExitCode::SUCCESS)
}
