//! Arbitrary bytes after a WebSocket handshake cause no panic, and the result does not depend on
//! how they are split.
#![no_main]

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use libfuzzer_sys::fuzz_target;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

fuzz_target!(|bytes: &[u8]| websocket(bytes));

/// Decodes bytes that follow a WebSocket handshake, once as a whole and once in pieces. The first
/// byte is the size of the pieces.
///
/// # Panics
/// The two results differ.
fn websocket(bytes: &[u8]) {
    let Some((piece, stream)) = bytes.split_first() else {
        return;
    };
    let (whole, is_whole_right) = read(stream, stream.len().max(1));
    let (pieces, are_pieces_right) = read(stream, usize::from(*piece).max(1));
    assert_eq!(whole, pieces, "splitting the input changes the output");
    assert_eq!(
        is_whole_right, are_pieces_right,
        "splitting the input changes whether it is valid"
    );
    assert!(whole.len() <= stream.len(), "the output is longer than the input");
}

/// Returns the decoded bytes, and whether the stream ended without an error.
fn read(bytes: &[u8], piece: usize) -> (Vec<u8>, bool) {
    let mut stream = broker::websocket_payloads(Pieces {
        left: bytes.to_vec(),
        piece,
    });
    let mut read = Vec::new();
    let result = pin!(stream.read_to_end(&mut read)).poll(&mut Context::from_waker(Waker::noop()));
    match result {
        Poll::Ready(result) => (read, result.is_ok()),
        Poll::Pending => panic!("the stream is pending although the socket never is"),
    }
}

/// A socket that yields the given bytes in pieces, and discards what is written to it.
struct Pieces {
    left: Vec<u8>,
    piece: usize,
}

impl AsyncRead for Pieces {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let length = self.piece.min(self.left.len()).min(buf.remaining());
        buf.put_slice(&self.left[..length]);
        self.left.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Pieces {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
