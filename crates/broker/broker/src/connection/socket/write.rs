//! Writes the client's output at the pace of its *line*, the network path to it.
//!
//! A PINGRESP cannot pass bytes that the kernel already has. So the output is written in *portions*
//! of about half a second, and the next begins only when most of the last has been sent.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use bytes::buf::Take;
use mqtt_codec::WriteQueue;
use tokio::io::AsyncWrite;
use tokio_util::io::poll_write_buf;

use super::{PORTION_MIN, Pace, Socket};
use crate::connection::{Client, End};
use crate::net::{Stream, unsent};

impl<S: Stream> Socket<S> {
    /// Writes packets, and sets the room for further deliveries. Returns true if bytes were
    /// written, or the line has become full or free.
    pub(in crate::connection) fn poll_write(
        &mut self,
        client: &mut Client,
        cx: &mut Context<'_>,
    ) -> Result<bool, End> {
        if client.is_traced() {
            client.trace_sent();
        }
        let waiting = client.out.len();
        let was_full = client.line_room == 0;
        if !was_full {
            self.pace.offer(waiting, client.steady);
        }
        let took_ms = self.pace.age_ms(client.steady);
        let sent = self.poll_portions(&mut client.out, client.steady, cx);
        let written = waiting - client.out.len();
        client.trace_written();
        client.tally.sent.bytes += written as u64;
        self.sent_bytes.add(written);
        self.has_written |= written > 0;
        client.line_room = match sent {
            Poll::Pending => 0,
            Poll::Ready(Ok(())) => self.pace.portion(),
            Poll::Ready(Err(_)) => {
                self.has_failed_write = true;
                return Err(End::Lost);
            }
        };
        if was_full && (written > 0 || sent.is_ready()) {
            // A full line moves only if the client reads. That counts for its keep alive, because
            // many clients cannot send while they read.
            client.session.data_received(client.steady);
            client.session.line_moved(took_ms, client.steady);
            self.received_bytes.add(written);
        }
        Ok(written > 0 || was_full != sent.is_pending())
    }

    /// Begins with the smallest portion again, if the line has not been busy for some time.
    pub(in crate::connection) fn forget_old_pace(&mut self, client: &mut Client) {
        if client.line_room > PORTION_MIN && self.pace.is_outdated(client.steady) {
            self.pace = Pace::new();
            client.line_room = PORTION_MIN;
            self.limit_unsent(PORTION_MIN);
        }
    }

    /// Lets the kernel take about this many bytes before it can send them.
    pub(in crate::connection) fn limit_unsent(&self, bytes: u32) {
        if let Some(tcp) = self.stream.tcp() {
            sockets::limit_unsent(tcp, unsent::limit_for(tcp, bytes));
        }
    }

    /// Returns `Ready` when all output is written, and the line has room for more.
    fn poll_portions(
        &mut self,
        out: &mut WriteQueue,
        now_ms: u64,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.pace.is_complete() {
                ready!(self.poll_next_portion(now_ms, cx))?;
            }
            let stream = Pin::new(&mut self.stream);
            if out.is_empty() {
                return stream.poll_flush(cx);
            }
            match ready!(poll_write_front(
                stream,
                cx,
                out.take(self.pace.portion() as usize)
            ))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.pace.wrote(written),
            }
        }
    }

    /// Waits until most of the last portion has left this machine.
    fn poll_next_portion(&mut self, now_ms: u64, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        let Some(tcp) = self.stream.tcp() else {
            self.pace.begin_next(now_ms);
            return Poll::Ready(Ok(()));
        };
        ready!(sockets::poll_sent(tcp, cx))?;
        let old_limit = unsent::limit_for(tcp, self.pace.portion());
        self.pace.begin_next(now_ms);
        let limit = unsent::limit_for(tcp, self.pace.portion());
        if limit != old_limit {
            sockets::limit_unsent(tcp, limit);
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes once. A single piece takes `send`, which costs less than `writev`.
fn poll_write_front(
    stream: Pin<&mut impl AsyncWrite>,
    cx: &mut Context<'_>,
    mut front: Take<&mut WriteQueue>,
) -> Poll<io::Result<usize>> {
    if front.chunk().len() == front.remaining() {
        let written = ready!(stream.poll_write(cx, front.chunk()))?;
        front.advance(written);
        return Poll::Ready(Ok(written));
    }
    // `Take` passes on only 16 pieces.
    if front.get_ref().len() <= front.limit() {
        return poll_write_buf(stream, cx, front.into_inner());
    }
    poll_write_buf(stream, cx, &mut front)
}
