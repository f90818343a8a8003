//! The destination of a backup or an export: a file, or standard output.

use std::fs::File;
use std::io::{self, BufWriter, Stdout, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use aws_lc_rs::digest;
use text_file::{NewFileMode, StagedFile};

use super::backup::named;

/// A backup in progress. An earlier file is replaced only by [`commit`](Self::commit).
pub(super) struct BackupOutput {
    destination: Destination,
    written: Checksum,
}

/// The SHA-256 of a text, and the number of its lines.
#[derive(Clone)]
pub(super) struct Checksum {
    context: digest::Context,
    pub(super) lines: u64,
}

impl Checksum {
    pub(super) fn new() -> Self {
        Self {
            context: digest::Context::new(&digest::SHA256),
            lines: 0,
        }
    }

    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.context.update(bytes);
        self.lines += bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
    }

    pub(super) fn hex(&self) -> String {
        hex::encode(self.context.clone().finish())
    }
}

enum Destination {
    Stdout(BufWriter<Stdout>),
    File(BufWriter<StagedFile>, PathBuf),
}

impl BackupOutput {
    /// A new file is readable by its owner only, since it contains payloads or password hashes.
    pub(super) fn open(file: Option<&Path>) -> anyhow::Result<Self> {
        let to = |destination| Self {
            destination,
            written: Checksum::new(),
        };
        let Some(path) = named(file) else {
            return Ok(to(Destination::Stdout(BufWriter::new(io::stdout()))));
        };
        if path.is_file() {
            // A rename would replace a write-protected backup, too.
            File::options()
                .write(true)
                .open(path)
                .with_context(|| writing(path))?;
        }
        let staged = StagedFile::create(path, NewFileMode::Private).with_context(|| writing(path))?;
        Ok(to(Destination::File(BufWriter::new(staged), path.to_owned())))
    }

    /// The checksum of all that is written so far.
    pub(super) fn written(&self) -> &Checksum {
        &self.written
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        self.written.add(bytes);
        match &mut self.destination {
            Destination::Stdout(output) => Ok(output.write_all(bytes)?),
            Destination::File(output, path) => output.write_all(bytes).with_context(|| writing(path)),
        }
    }

    pub(super) fn write_line(&mut self, line: &serde_json::Value) -> anyhow::Result<()> {
        self.write(terminal::plain_lines(&format!("{line}\n")).as_bytes())
    }

    /// Ends a complete backup.
    pub(super) fn commit(self) -> anyhow::Result<()> {
        match self.destination {
            Destination::Stdout(mut output) => Ok(output.flush()?),
            Destination::File(output, path) => {
                let staged = output.into_inner().map_err(io::IntoInnerError::into_error);
                staged
                    .and_then(|file| file.finish("")?.commit())
                    .with_context(|| writing(&path))
            }
        }
    }
}

fn writing(path: &Path) -> String {
    format!("writing {}", path.display())
}
