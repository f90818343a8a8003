//! A connection that tells the node's [`Line`] how its bytes move, and ends if none do.
//!
//! HTTP/2 pings keep an idle connection moving. Their own time limit would also end a connection
//! whose ping merely waits behind data.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use crate::limits::{FULL_LINE_AFTER, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT};
use crate::line::Line;
use crate::net::Io;

/// A backlog has ended when no write has had to wait for this long.
const BACKLOG_GAP: Duration = Duration::from_millis(20);

pub(crate) struct Metered {
    io: Box<dyn Io>,
    line: Arc<Line>,
    obeys_holds: bool,
    hold: Option<Pin<Box<Sleep>>>,
    backlog: Option<Backlog>,
    /// The last time at which the peer has sent bytes, or made room for some.
    moved: Instant,
    /// The connection has been silent for so long that a ping must be under way.
    awaits_pong: bool,
    silence: Pin<Box<Sleep>>,
}

/// A time in which one write after the other has had to wait.
struct Backlog {
    began: Instant,
    /// `None`: a write is waiting now.
    resumed: Option<Instant>,
}

impl Metered {
    pub(crate) fn wrap(io: Box<dyn Io>, line: &Arc<Line>, obeys_holds: bool) -> Box<dyn Io> {
        Box::new(Self {
            io,
            line: Arc::clone(line),
            obeys_holds,
            hold: None,
            backlog: None,
            moved: Instant::now(),
            awaits_pong: false,
            silence: Box::pin(sleep(KEEPALIVE_INTERVAL)),
        })
    }

    fn note_movement(&mut self, now: Instant) {
        self.moved = now;
        self.awaits_pong = false;
    }

    /// Fails when the connection is dead. The time for the ping begins when this task notices the
    /// silence, so a pause of this process is not blamed on the peer.
    fn poll_dead<T>(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        loop {
            ready!(self.silence.as_mut().poll(cx));
            if self.awaits_pong {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            let now = Instant::now();
            let mut next = self.moved + KEEPALIVE_INTERVAL;
            if next <= now {
                self.awaits_pong = true;
                next = now + KEEPALIVE_TIMEOUT;
            }
            self.silence.as_mut().reset(next);
        }
    }

    /// Makes a write or a flush, and records whether it has had to wait.
    fn poll_output(
        &mut self,
        cx: &mut Context<'_>,
        output: impl FnOnce(Pin<&mut dyn Io>, &mut Context<'_>) -> Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if self.obeys_holds
            && let Some(end) = self.line.held.end()
        {
            ready!(self.hold.insert(Box::pin(sleep_until(end))).as_mut().poll(cx));
        }
        let Poll::Ready(written) = output(Pin::new(&mut *self.io), cx)? else {
            self.note_wait();
            return self.poll_dead(cx);
        };
        self.line.count(written);
        if let Some(backlog) = &mut self.backlog
            && backlog.resumed.is_none()
        {
            let now = Instant::now();
            backlog.resumed = Some(now);
            if now >= backlog.began + FULL_LINE_AFTER {
                self.line.note_full();
            }
            self.note_movement(now);
        }
        Poll::Ready(Ok(written))
    }

    fn note_wait(&mut self) {
        let now = Instant::now();
        let began = match &self.backlog {
            Some(backlog) if backlog.resumed.is_none_or(|resumed| now < resumed + BACKLOG_GAP) => {
                backlog.began
            }
            _ => now,
        };
        self.backlog = Some(Backlog { began, resumed: None });
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if Pin::new(&mut self.io).poll_read(cx, buf)?.is_pending() {
            return self.poll_dead(cx);
        }
        self.line.count(buf.filled().len() - before);
        self.note_movement(Instant::now());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_output(cx, |io, cx| io.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_output(cx, |io, cx| io.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_output(cx, |io, cx| io.poll_flush(cx).map_ok(|()| 0))
            .map_ok(drop)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Writes to a peer that takes a byte after each pause. Returns the seconds until the end, the
    /// success, and whether the line is full then.
    async fn write_with_pauses(pause_ms: u64) -> (u64, bool, bool) {
        let (near, mut far) = duplex(1);
        tokio::spawn(async move {
            while far.read_u8().await.is_ok() {
                sleep(Duration::from_millis(pause_ms)).await;
            }
        });
        let line = Arc::default();
        let began = Instant::now();
        let written = Metered::wrap(Box::new(near), &line, false)
            .write_all(&[0; 22])
            .await;
        (began.elapsed().as_secs(), written.is_ok(), line.is_full())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_connection_lives_and_a_stuck_one_ends() {
        assert_eq!(write_with_pauses(1).await, (0, true, false));
        assert_eq!(write_with_pauses(100).await, (2, true, true));
        assert_eq!(write_with_pauses(4000).await, (80, true, true));
        assert_eq!(write_with_pauses(60_000).await, (5, false, false));
    }
}
