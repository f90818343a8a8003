//! Opening the data directory. A process that was killed may still hold it for a moment while its
//! successor starts, so the successor waits.

use std::path::Path;
use std::time::Duration;

use storage::{DataDir, Files, StorageError};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::base::{StartError, simulation_env};

/// A wait longer than this is logged.
const WAIT_LOG_DELAY: Duration = Duration::from_secs(1);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// Opens and locks the data directory. If another process uses it, waits up to `within` for it to
/// exit.
pub(crate) async fn open_data_dir(
    files: &Files,
    path: &Path,
    within: Duration,
) -> Result<DataDir, StartError> {
    let begun = Instant::now();
    let mut is_reported = false;
    loop {
        let files = files.clone();
        let directory = path.to_owned();
        let opened = simulation_env::blocking(move || DataDir::open_on(&files, &directory)).await;
        let waited = begun.elapsed();
        match opened.map_err(|error| StartError::Storage(error.to_string()))? {
            Err(StorageError::InUse { .. }) if waited < within => {}
            opened => {
                if is_reported && opened.is_ok() {
                    info!(path = %path.display(), ?waited, "the data directory was released");
                }
                return opened.map_err(StartError::from);
            }
        }
        if waited >= WAIT_LOG_DELAY && !std::mem::replace(&mut is_reported, true) {
            warn!(
                path = %path.display(),
                limit = ?within,
                "the data directory is used by another process: waiting for it to exit"
            );
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WITHIN: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn a_node_starts_once_its_predecessor_has_exited() {
        let folder = tempfile::tempdir().unwrap();
        let before = DataDir::open(folder.path()).unwrap();
        let begun = Instant::now();
        let ended = async {
            sleep(Duration::from_secs(7)).await;
            drop(before);
        };
        let (opened, ()) = tokio::join!(open_data_dir(&Files::Real, folder.path(), WITHIN), ended);
        opened.unwrap();
        assert!(begun.elapsed() < Duration::from_secs(8), "{:?}", begun.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_for_the_data_directory_ends_at_the_limit() {
        let folder = tempfile::tempdir().unwrap();
        let _other = DataDir::open(folder.path()).unwrap();
        let begun = Instant::now();
        let refused = open_data_dir(&Files::Real, folder.path(), WITHIN).await;
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains("used by another process"), "{refused}");
        assert!(begun.elapsed() >= WITHIN, "{:?}", begun.elapsed());
    }
}
