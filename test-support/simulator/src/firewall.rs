//! A firewall in front of a node's port for other nodes. While it is closed, the connections that
//! the node has accepted carry nothing in either direction.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::digest::Digested;

/// The tasks that wait for it, while it is closed.
#[derive(Clone, Default)]
pub(crate) struct Firewall(Arc<Mutex<Option<Vec<Waker>>>>);

impl Firewall {
    pub(crate) fn close(&self) {
        self.0.lock().get_or_insert_default();
    }

    pub(crate) fn open(&self) {
        let waiting = self.0.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    fn poll_open(&self, context: &Context<'_>) -> Poll<()> {
        let mut closed = self.0.lock();
        let Some(waiting) = closed.as_mut() else {
            return Poll::Ready(());
        };
        waiting.push(context.waker().clone());
        Poll::Pending
    }
}

/// An accepted connection.
pub(crate) struct Guarded(pub(crate) Digested, pub(crate) Firewall);

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.1.poll_open(context));
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.1.poll_open(context));
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
