//! A connection that a cancellation token closes, with a timeout for its first bytes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::net::{Caller, Io};

/// Length of the HTTP/2 connection preface.
const PREFACE_BYTES: usize = 24;

/// A connection that a cancellation token closes. `T` is a guard that is dropped with it.
pub(crate) struct Guarded<T> {
    io: Box<dyn Io>,
    token: CancellationToken,
    cancelled: Pin<Box<WaitForCancellationFutureOwned>>,
    preface: Option<Preface>,
    caller: Option<Caller>,
    _kept: T,
}

/// Wraps a connection, so that cancelling the token closes it.
pub fn closed_by(io: Box<dyn Io>, token: &CancellationToken) -> Box<dyn Io> {
    Box::new(Guarded::new(io, token, ()))
}

/// The HTTP/2 preface, until it is complete.
struct Preface {
    missing_bytes: usize,
    deadline: Pin<Box<Sleep>>,
}

impl<T> Guarded<T> {
    pub(crate) fn new(io: Box<dyn Io>, token: &CancellationToken, kept: T) -> Self {
        Self {
            io,
            token: token.clone(),
            cancelled: Box::pin(token.clone().cancelled_owned()),
            preface: None,
            caller: None,
            _kept: kept,
        }
    }

    /// Closes the connection if the peer has not sent the HTTP/2 preface within this time.
    pub(crate) fn with_preface_within(mut self, within: Duration) -> Self {
        self.preface = Some(Preface {
            missing_bytes: PREFACE_BYTES,
            deadline: Box::pin(tokio::time::sleep(within)),
        });
        self
    }

    /// Sets the identity of the peer, which request handlers get with each request.
    pub(crate) fn with_caller(mut self, caller: Caller) -> Self {
        self.caller = Some(caller);
        self
    }

    fn check_open(&self) -> io::Result<()> {
        if self.token.is_cancelled() {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(())
    }
}

impl<T: Unpin> AsyncRead for Guarded<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.cancelled.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        if let Some(preface) = &mut self.preface {
            preface.missing_bytes = preface.missing_bytes.saturating_sub(buf.filled().len() - before);
            if preface.missing_bytes == 0 {
                self.preface = None;
            } else if read.is_pending() {
                ready!(preface.deadline.as_mut().poll(cx));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        read
    }
}

impl<T: Unpin> AsyncWrite for Guarded<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_open()?;
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_open()?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open()?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open()?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl<T: Send + Sync + 'static> tonic::transport::server::Connected for Guarded<T> {
    type ConnectInfo = Option<Caller>;

    fn connect_info(&self) -> Option<Caller> {
        self.caller.clone()
    }
}
