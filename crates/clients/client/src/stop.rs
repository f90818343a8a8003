//! Events from outside that end a command: signals, the time limit, and a closed pipe.

use std::future::pending;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use tokio::io::Interest;
use tokio::net::unix::pipe;
use tokio::signal::unix::{Signal, SignalKind, signal};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Stop {
    Signal,
    TimeLimit,
    OutputClosed,
}

/// Handlers of SIGINT and SIGTERM.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn install() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Completes when the reader of standard output is gone. So `sub | head -1` ends without waiting
/// for a second message.
pub(crate) async fn output_closed() {
    // Regular files cannot be watched, and need not be.
    // "Unchecked" leaves the pipe in blocking mode, as its writers expect.
    if let Ok(copy) = io::stdout().as_fd().try_clone_to_owned()
        && let Ok(output) = pipe::Sender::from_owned_fd_unchecked(copy)
        && output.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    pending().await
}

/// Completes after the limit, if there is one.
pub(crate) async fn after(limit: Option<Duration>) {
    match limit {
        Some(limit) => tokio::time::sleep(limit).await,
        None => pending().await,
    }
}
