//! The file in the data directory that holds the `[[streams]]` blocks which the node last declared.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use text_file::{NewFileMode, StagedFile};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::blocks::Blocks;

const FILE_NAME: &str = "STREAMS";

/// The blocks that this node has last declared, and their file.
pub(super) struct DeclaredBlocks {
    pub(super) blocks: Blocks,
    /// The content of the file. `None`: it is missing or unreadable.
    saved: Option<Blocks>,
    path: PathBuf,
}

impl DeclaredBlocks {
    /// Reads the file. Without it, the `configured` blocks count as declared, so that they change
    /// no existing stream.
    pub(super) async fn load(data_dir: &Path, configured: Blocks) -> Self {
        let path = data_dir.join(FILE_NAME);
        let source = path.clone();
        let saved = match blocking(move || read(&source)).await {
            Ok(saved) => Some(saved),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                warn!(?path, %error, "cannot read the last declared [[streams]] blocks: existing streams stay as they are");
                None
            }
        };
        Self {
            blocks: saved.clone().unwrap_or(configured),
            saved,
            path,
        }
    }

    /// Writes the file if it is out of date. After a failure, the next call tries again.
    pub(super) async fn save(&mut self) {
        if self.saved.as_ref() == Some(&self.blocks) {
            return;
        }
        let path = self.path.clone();
        let blocks = self.blocks.clone();
        match blocking(move || write(&path, &blocks)).await {
            Ok(()) => self.saved = Some(self.blocks.clone()),
            Err(error) => {
                warn!(path = ?self.path, %error, "cannot record the declared [[streams]] blocks: a restart may apply their last changes again");
            }
        }
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await?
}

fn read(path: &Path) -> io::Result<Blocks> {
    toml::from_str(&std::fs::read_to_string(path)?).map_err(io::Error::other)
}

fn write(path: &Path, blocks: &Blocks) -> io::Result<()> {
    let text = toml::to_string(blocks).map_err(io::Error::other)?;
    StagedFile::create(path, NewFileMode::Private)?
        .finish(&text)?
        .commit()
}

#[cfg(test)]
mod tests {
    use super::super::blocks::by_name;
    use super::*;

    fn blocks(text: &str) -> Blocks {
        by_name(&[toml::from_str(text).unwrap()])
    }

    #[tokio::test]
    async fn saved_blocks_are_loaded_and_a_damaged_file_counts_as_missing() {
        let folder = tempfile::tempdir().unwrap();
        let first =
            blocks("name = '$queue/a\"b.c/#'\nkeep_for = '1d1ms'\nbytes_max = '1025B'\nkey = 'topic'");
        let second = blocks("name = 'log'\nfilters = ['#']");
        for saved in [first, Blocks::new()] {
            DeclaredBlocks::load(folder.path(), saved.clone())
                .await
                .save()
                .await;
            assert_eq!(
                DeclaredBlocks::load(folder.path(), second.clone()).await.blocks,
                saved
            );
            std::fs::write(folder.path().join(FILE_NAME), "[").unwrap();
            assert_eq!(
                DeclaredBlocks::load(folder.path(), second.clone()).await.blocks,
                second
            );
        }
    }
}
