//! `flotilla ctl restore --once`: a marker file beside the backups records that a restore has ended.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use api::routes;
use aws_lc_rs::digest::{SHA256, digest};
use serde_json::json;
use text_file::{NewFileMode, StagedFile};

use super::restore::{RestoreFlags, await_readiness, open_archive, restore_archive};
use super::{Outcome, named};
use crate::Ctl;

/// Restores the backup, unless a restore of this name into this cluster has ended before.
pub(super) fn restore(ctl: &Ctl<'_>, flags: &RestoreFlags, name: &str) -> anyhow::Result<Outcome> {
    let path =
        named(flags.path.as_deref()).context("--once needs a file or directory, not standard input")?;
    // The marker comes before the backup, which `--keep` may have deleted since.
    await_readiness(ctl, flags.wait)?;
    let marker = marker_path(ctl, path, name).context("nothing was restored")?;
    let shown = marker.display();
    if marker.try_exists().with_context(|| format!("reading {shown}"))? {
        return Ok(Outcome {
            is_complete: true,
            json: json!({"skipped": true, "marker": shown.to_string()}),
            text: format!(
                "nothing was restored: the restore `{name}` into this cluster has run before, and {shown} has \
                 its report. To repeat it, change --once (backup.restoreId in the Helm chart)\n"
            ),
        });
    }
    let archive = open_archive(flags)?;
    let staged = StagedFile::create(&marker, NewFileMode::Umask)
        .with_context(|| format!("nothing was restored: --once needs a writable directory for {shown}"))?;
    // An incomplete restore counts, too: the cluster may go into service with it.
    let outcome = restore_archive(ctl, flags, &archive)?;
    staged
        .finish(&format!("{name}\n{}", outcome.text))
        .and_then(|file| file.commit())
        .with_context(|| format!("the restore has ended, but will run again unless you create {shown}"))?;
    Ok(outcome)
}

fn marker_path(ctl: &Ctl<'_>, backups: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let status = ctl.ask_json(routes::cluster())?.json;
    let cluster = status["cluster_id"].as_str().unwrap_or_default();
    ensure!(
        !cluster.is_empty(),
        "the node has not joined a cluster yet: use --wait"
    );
    // A recovered cluster still has what was restored into it.
    let cluster = cluster_proto::lineage(cluster);
    // The name may be long, and may contain slashes.
    let hash = digest(&SHA256, format!("{cluster}\n{name}").as_bytes());
    let file = format!(".restored-{}", hex::encode(&hash.as_ref()[..16]));
    if backups.is_dir() {
        Ok(backups.join(file))
    } else {
        Ok(backups.with_file_name(file))
    }
}
