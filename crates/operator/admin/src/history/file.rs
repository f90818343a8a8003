//! The history on disk, one JSON sample a line, so that it survives a crash of the node. Appended
//! samples are not synced, and the node works without the file.

use std::io;
use std::path::Path;

use tokio::fs::{self, File, OpenOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tracing::warn;

use super::{SAMPLES_MAX, Sample, Samples};

/// Maximum number of bytes that are read. Two hours with all alarms raised need less.
const FILE_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Reads the samples of an earlier run. Damaged lines are skipped.
pub(super) async fn load(path: &Path) -> Vec<Sample> {
    let mut bytes = Vec::new();
    let read = async {
        File::open(path)
            .await?
            .take(FILE_BYTES_MAX)
            .read_to_end(&mut bytes)
            .await
    };
    if let Err(error) = read.await
        && error.kind() != io::ErrorKind::NotFound
    {
        warn!(file = %path.display(), %error, "cannot read the dashboard's history: starting a new one");
    }
    let lines = bytes.split(|byte| *byte == b'\n');
    lines
        .filter_map(|line| serde_json::from_slice(line).ok())
        .collect()
}

/// Saves each new sample. Logs the first of successive failures.
pub(super) async fn save_changes(path: &Path, mut samples: watch::Receiver<Samples>) {
    let mut writer = Writer::default();
    let mut failing = false;
    while samples.changed().await.is_ok() {
        let saved = writer.save(path, &samples).await;
        if let Err(error) = &saved
            && !failing
        {
            warn!(file = %path.display(), %error, "cannot save the dashboard's history: keeping it in memory");
        }
        failing = saved.is_err();
    }
}

/// Appends to the file, and replaces it once an hour and after a failure.
#[derive(Default)]
struct Writer {
    appends_left: usize,
    saved_until_ms: u64,
}

impl Writer {
    async fn save(&mut self, path: &Path, samples: &watch::Receiver<Samples>) -> io::Result<()> {
        // An early return leaves the default, so the next call replaces the file.
        let Self {
            appends_left,
            saved_until_ms,
        } = std::mem::take(self);
        let after_ms = if appends_left > 0 { saved_until_ms } else { 0 };
        let (lines, saved_until_ms) = lines_after(&samples.borrow(), after_ms)?;
        if appends_left > 0 {
            write(File::options().append(true), path, &lines).await?;
        } else {
            let temporary = path.with_extension("new");
            let file = write(File::options().create(true).truncate(true), &temporary, &lines).await?;
            // Otherwise a power failure could leave an empty file in place of the old one.
            file.sync_data().await?;
            fs::rename(temporary, path).await?;
        }
        *self = Self {
            appends_left: appends_left.checked_sub(1).unwrap_or(SAMPLES_MAX),
            saved_until_ms,
        };
        Ok(())
    }
}

/// Writes to a file that only its owner can read, like all others in the data directory.
async fn write(options: &mut OpenOptions, path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut file = options.write(true).mode(0o600).open(path).await?;
    file.write_all(bytes).await?;
    file.flush().await?;
    Ok(file)
}

/// The lines for the samples after a time, and the time of the newest sample.
fn lines_after(samples: &Samples, after_ms: u64) -> io::Result<(Vec<u8>, u64)> {
    let mut lines = Vec::new();
    for sample in samples.iter().filter(|sample| sample.at_ms > after_ms) {
        serde_json::to_writer(&mut lines, sample)?;
        lines.push(b'\n');
    }
    Ok((lines, samples.back().map_or(0, |sample| sample.at_ms)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::super::add;
    use super::*;

    async fn times(path: &Path) -> Vec<u64> {
        load(path).await.iter().map(|sample| sample.at_ms).collect()
    }

    #[tokio::test]
    async fn file_stays_bounded_and_recovers_from_a_failure() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("history.jsonl");
        let (sender, samples) = watch::channel(Samples::new());
        let mut writer = Writer::default();
        for at_ms in 1..=1500 {
            sender.send_modify(|samples| {
                add(
                    samples,
                    Sample {
                        at_ms,
                        ..Sample::default()
                    },
                )
            });
            writer.save(&path, &samples).await.unwrap();
        }
        let saved = times(&path).await;
        let last_hour = Vec::from_iter(781..=1500);
        assert!(
            saved.len() <= 2 * SAMPLES_MAX && saved.ends_with(&last_hour),
            "{saved:?}"
        );

        std::fs::remove_file(&path).unwrap();
        writer.save(&path, &samples).await.unwrap_err();
        writer.save(&path, &samples).await.unwrap();
        assert_eq!(times(&path).await, last_hour);
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
    }

    #[tokio::test]
    async fn damaged_lines_and_unknown_fields_are_skipped() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            b"{\"at_ms\":1}\n\0\xff\n{\"at_ms\":2,\"new\":0}\n{\"at_ms\":3",
        )
        .unwrap();
        assert_eq!(times(file.path()).await, [1, 2]);
    }
}
