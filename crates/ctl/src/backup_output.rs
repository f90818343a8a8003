//! The destination of a backup or an export: a file, or standard output.

use std::fs::File;
use std::io::{self, BufWriter, Stdout, Write};
use std::path::Path;

use anyhow::Context;
use text_file::{NewFileMode, StagedFile};

/// A backup in progress. An earlier file is replaced only by [`commit`](Self::commit).
pub(super) enum BackupOutput<'a> {
    Stdout(BufWriter<Stdout>),
    File(BufWriter<StagedFile>, &'a Path),
}

impl<'a> BackupOutput<'a> {
    /// A new file is readable by its owner only, since it contains payloads or password hashes.
    pub(super) fn open(file: Option<&'a Path>) -> anyhow::Result<Self> {
        let Some(path) = file else {
            return Ok(Self::Stdout(BufWriter::new(io::stdout())));
        };
        if path.is_file() {
            // A rename would replace a write-protected backup, too.
            File::options()
                .write(true)
                .open(path)
                .with_context(|| writing(path))?;
        }
        let staged = StagedFile::create(path, NewFileMode::Private).with_context(|| writing(path))?;
        Ok(Self::File(BufWriter::new(staged), path))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        match self {
            Self::Stdout(output) => Ok(output.write_all(bytes)?),
            Self::File(output, path) => output.write_all(bytes).with_context(|| writing(path)),
        }
    }

    pub(super) fn write_line(&mut self, line: &serde_json::Value) -> anyhow::Result<()> {
        self.write(format!("{line}\n").as_bytes())
    }

    /// Ends a complete backup.
    pub(super) fn commit(self) -> anyhow::Result<()> {
        match self {
            Self::Stdout(mut output) => Ok(output.flush()?),
            Self::File(output, path) => {
                let staged = output.into_inner().map_err(io::IntoInnerError::into_error);
                staged
                    .and_then(|file| file.finish("")?.commit())
                    .with_context(|| writing(path))
            }
        }
    }
}

fn writing(path: &Path) -> String {
    format!("writing {}", path.display())
}
