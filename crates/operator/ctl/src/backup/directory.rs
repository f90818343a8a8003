//! A directory of backups. Their names contain the cluster id: after a disaster, the backups of the
//! new, empty cluster must neither displace nor hide those of the lost one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde_json::Value;
use time::OffsetDateTime;

/// The time in a backup's header, as in `20260131T020000Z`.
pub(super) fn timestamp(head: &Value) -> Option<String> {
    format_time(head["taken_at_s"].as_i64()?)
}

pub(super) fn format_time(unix_s: i64) -> Option<String> {
    let time = OffsetDateTime::from_unix_timestamp(unix_s).ok()?;
    let (year, month, day) = time.to_calendar_date();
    let (hour, minute, second) = time.to_hms();
    let month = u8::from(month);
    Some(format!(
        "{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z"
    ))
}

/// The name for the backup with this header.
pub(super) fn file_name(head: &Value) -> anyhow::Result<String> {
    let cluster = head["cluster_id"]
        .as_str()
        .context("the node has not joined a cluster yet")?;
    let cluster: String = cluster.chars().filter(char::is_ascii_alphanumeric).collect();
    let time = timestamp(head).context("the system's time is invalid")?;
    Ok(format!("flotilla-{time}-{cluster}.jsonl"))
}

/// The cluster id in a path that ends with a result of `file_name`.
fn cluster_of(path: &Path) -> Option<&str> {
    let name = path.file_name()?.to_str()?;
    let (time, cluster) = name
        .strip_prefix("flotilla-")?
        .strip_suffix(".jsonl")?
        .split_once('-')?;
    let shape = time.replace(|character: char| character.is_ascii_digit(), "0");
    (shape == "00000000T000000Z" && cluster.bytes().all(|byte| byte.is_ascii_alphanumeric()))
        .then_some(cluster)
}

/// The backups in a directory, oldest first.
fn list(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let paths = |entries: std::fs::ReadDir| entries.map(|entry| Ok(entry?.path())).collect();
    let paths: std::io::Result<Vec<_>> = std::fs::read_dir(directory).and_then(paths);
    let mut paths = paths.with_context(|| format!("reading {}", directory.display()))?;
    paths.retain(|path| cluster_of(path).is_some());
    paths.sort();
    Ok(paths)
}

/// Deletes the backups of the same cluster beside a new one, so that `keep` remain.
pub(super) fn delete_older(new: &Path, keep: usize) -> anyhow::Result<()> {
    let mut others = list(new.parent().context("the backup has no directory")?)?;
    // The new one stays even if the clock was set back.
    others.retain(|path| path != new && cluster_of(path) == cluster_of(new));
    for path in others.iter().rev().skip(keep - 1) {
        std::fs::remove_file(path).with_context(|| format!("deleting the old backup {}", path.display()))?;
        eprintln!("deleted {}", path.display());
    }
    Ok(())
}

/// The newest backup, if all are of one cluster.
pub(super) fn newest(directory: &Path) -> anyhow::Result<PathBuf> {
    let all = list(directory)?;
    let by_cluster: BTreeMap<_, _> = all.iter().map(|path| (cluster_of(path), path)).collect();
    let names: Vec<String> = by_cluster
        .values()
        .map(|path| path.display().to_string())
        .collect();
    match (all.last(), names.len()) {
        (None, _) => bail!(
            "{} has no backup named flotilla-TIME-CLUSTER.jsonl: name a file",
            directory.display()
        ),
        (Some(newest), 1) => Ok(newest.clone()),
        _ => bail!(
            "{} has backups of several clusters: name a file. The newest of each: {}",
            directory.display(),
            names.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_older_backups_of_the_same_cluster_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, "").unwrap();
            path
        };
        let backup = |cluster: &str, day: i64| {
            create(&file_name(&json!({"cluster_id": cluster, "taken_at_s": day * 86_400 + 61})).unwrap())
        };
        assert!(newest(directory.path()).is_err());
        let own = [1, 2, 3, 40].map(|day| backup("aa", day));
        assert!(own[3].ends_with("flotilla-19700210T000101Z-aa.jsonl"));
        let foreign = [
            "flotilla-before-aa.jsonl",
            "flotilla-19700101T000000Z-aa.jsonl.gz",
        ]
        .map(create);
        assert_eq!(newest(directory.path()).unwrap(), own[3]);

        let lost = backup("bb", 0);
        delete_older(&own[1], 2).unwrap();
        assert_eq!(
            own.each_ref().map(|path| path.exists()),
            [false, true, false, true]
        );
        assert!(lost.exists() && foreign.iter().all(|path| path.exists()));
        let error = newest(directory.path()).unwrap_err().to_string();
        assert!(
            error.contains(lost.to_str().unwrap()) && error.contains(own[3].to_str().unwrap()),
            "{error}"
        );
    }
}
