//! Events from outside that end a command: signals, the time limit, and a closed pipe.

use std::future::pending;
use std::io;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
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
    if let Ok(output) = AsyncFd::with_interest(io::stdout(), Interest::ERROR)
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
