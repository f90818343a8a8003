//! Standard output of `sub`. A message is acknowledged only after it is written.
//!
//! Another thread writes, so that a slow reader delays neither pings nor signals.

use std::io::{self, Write as _};
use std::mem::take;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use mqtt_codec::Packet;
use tokio::task::{JoinHandle, spawn_blocking};

/// Bytes and acknowledgements at which the subscriber stops reading.
const BYTES_MAX: usize = 256 * 1024;
const ACKS_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Output {
    /// The next batch.
    pub(crate) bytes: Vec<u8>,
    /// Packets to send when the next batch is written.
    pub(crate) acks: Vec<Packet>,
    writing: Option<JoinHandle<io::Result<()>>>,
    writing_acks: Vec<Packet>,
}

impl Output {
    pub(crate) fn has_room(&self) -> bool {
        self.bytes.len() < BYTES_MAX && self.acks.len() < ACKS_MAX
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.writing.is_none() && self.bytes.is_empty()
    }

    /// Drops the acknowledgements for a lost connection. The broker sends those messages again.
    pub(crate) fn forget_acks(&mut self) {
        self.acks.clear();
        self.writing_acks.clear();
    }

    /// Writes everything, and adds the acknowledgements of written messages to `due`. An error
    /// discards the rest.
    pub(crate) fn poll_flush(
        &mut self,
        context: &mut Context<'_>,
        due: &mut Vec<Packet>,
    ) -> Poll<io::Result<()>> {
        loop {
            if let Some(writing) = &mut self.writing {
                let written = ready!(Pin::new(writing).poll(context));
                self.writing = None;
                written?.inspect_err(|_| *self = Self::default())?;
                due.append(&mut self.writing_acks);
            }
            if self.bytes.is_empty() {
                due.append(&mut self.acks);
                return Poll::Ready(Ok(()));
            }
            let bytes = take(&mut self.bytes);
            self.writing_acks = take(&mut self.acks);
            self.writing = Some(spawn_blocking(move || {
                io::stdout().write_all(&bytes)?;
                io::stdout().flush()
            }));
        }
    }
}
