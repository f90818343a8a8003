//! A digest of all that happens in this thread's runs: each read and write of a node on the network
//! with its time, and the log of the test.

use std::cell::RefCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::TcpStream;

thread_local! {
    static DIGEST: RefCell<DefaultHasher> = RefCell::default();
}

pub(crate) fn add(event: impl Hash) {
    DIGEST.with_borrow_mut(|digest| event.hash(digest));
}

pub(crate) fn value() -> u64 {
    DIGEST.with_borrow(Hasher::finish)
}

/// A node's end of a connection, which adds its traffic to the digest.
pub(crate) struct Digested {
    stream: TcpStream,
    local: SocketAddr,
    peer: SocketAddr,
}

impl Digested {
    pub(crate) fn new(stream: TcpStream) -> io::Result<Self> {
        Ok(Self {
            local: stream.local_addr()?,
            peer: stream.peer_addr()?,
            stream,
        })
    }

    fn record(&self, action: &str, bytes: &[u8]) {
        let Self { local, peer, .. } = self;
        add((turmoil::sim_elapsed(), local, peer, action, bytes));
        tracing::trace!(%local, %peer, bytes = bytes.len(), digest = value(), "{action}");
    }
}

impl AsyncRead for Digested {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.record("read", &buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Digested {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        self.record("written", &bytes[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
