//! The client's byte stream: from reads to packets, and from the output to writes. Idle connections
//! hold no read buffer: all connections of a thread share one.

mod look_ahead;
mod pace;
mod stall;
mod upload;
mod write;

use std::cell::RefCell;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use memory::{Account, SESSION_READ_BYTES};
use mqtt_codec::{Decoder, Packet, ProtocolError, Subscribe};
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;

use super::Stream;
pub(super) use pace::PORTION_MIN;
use pace::Pace;
use stall::Progress;
use upload::Upload;

/// Maximum number of bytes that one read takes.
const READ_MAX: usize = 64 * 1024;
/// The shared buffer is replaced when less than this is left. Slices keep the old one alive.
const READ_MIN: usize = 16 * 1024;
/// An unfinished packet up to this size moves to the front of the shared buffer; a larger one grows
/// where it is.
const CARRY_MAX: usize = 4 * 1024;

thread_local! {
    static BUFFER: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

pub(super) struct Socket<S> {
    stream: S,
    decoder: Decoder,
    /// The bytes that are read and not decoded yet.
    input: Bytes,
    /// The memory that large packets have reserved in the node's budget, if any.
    upload: Option<Box<Upload>>,
    received_bytes: Progress,
    sent_bytes: Progress,
    pace: Pace,
    /// Whether a look-ahead has met an error, which the stream may not repeat. The input ends
    /// there.
    has_failed_read: bool,
    has_failed_write: bool,
    /// Whether any byte was written. The first ones are the CONNACK.
    pub(super) has_written: bool,
}

impl<S: Stream> Socket<S> {
    pub(super) fn new(stream: S, decoder: Decoder, input: Bytes) -> Self {
        Self {
            stream,
            decoder,
            input,
            upload: None,
            received_bytes: Progress::default(),
            sent_bytes: Progress::default(),
            pace: Pace::new(),
            has_failed_read: false,
            has_failed_write: false,
            has_written: false,
        }
    }

    pub(super) fn stream(&mut self) -> &mut S {
        &mut self.stream
    }

    pub(super) fn buffered(&self) -> usize {
        self.input.len()
    }

    /// Size of the unfinished packet, as far as it is known.
    pub(super) fn packet_size(&self) -> usize {
        self.input.len() + self.decoder.needed()
    }

    pub(super) fn discard_input(&mut self) {
        self.input.clear();
    }

    /// Releases the memory that is reserved for packets.
    pub(super) fn cancel_upload(&mut self) {
        self.upload = None;
    }

    #[inline]
    pub(super) fn decode(&mut self) -> Result<Option<Packet>, ProtocolError> {
        self.decoder.decode(&mut self.input)
    }

    /// The next packet, if it is a whole and valid SUBSCRIBE, with its size. It stays in the input.
    pub(super) fn peek_subscribe(&self) -> Option<(Subscribe, usize)> {
        const SUBSCRIBE: u8 = 0x82;
        if self.input.first() != Some(&SUBSCRIBE) {
            return None;
        }
        let mut rest = self.input.clone();
        match self.decoder.clone().decode(&mut rest) {
            Ok(Some(Packet::Subscribe(packet))) => Some((packet, self.input.len() - rest.len())),
            _ => None,
        }
    }

    /// Takes the packet that `peek_subscribe` has returned.
    pub(super) fn skip(&mut self, size: usize) {
        self.input = self.input.slice(size..);
    }

    /// Number of bytes that the next read may add to a packet of this size. Returns `None` if it
    /// has to wait for memory.
    pub(super) fn room_for(&mut self, account: &Account, size: usize) -> Option<usize> {
        let read = self.input.len();
        if read <= CARRY_MAX {
            return Some(if upload::is_busy(account) {
                SESSION_READ_BYTES - read
            } else {
                READ_MAX
            });
        }
        if size <= SESSION_READ_BYTES {
            return Some(size - read);
        }
        let capacity = self.upload.get_or_insert_default().capacity(account, read, size);
        if capacity.is_none() && !self.input.is_unique() {
            self.input = Bytes::copy_from_slice(&self.input);
        }
        capacity.map(|capacity| capacity - read)
    }

    /// Whether more can be read before the buffered packets are decoded.
    pub(super) fn can_read_ahead(&self) -> bool {
        self.input.len() <= CARRY_MAX && !self.waits_for_memory()
    }

    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, room: usize) -> Poll<std::io::Result<usize>> {
        if self.has_failed_read {
            return Poll::Ready(Ok(0));
        }
        poll_read(&mut self.stream, cx, &mut self.input, room)
    }

    /// Records that `read` bytes of a packet of `size` bytes have arrived.
    pub(super) fn note_read(&mut self, account: &Account, read: usize, size: usize) {
        self.received_bytes.add(read);
        if let Some(upload) = &mut self.upload
            && self.input.len() >= size
        {
            upload.complete(account, size);
        }
    }

    /// Releases the memory of finished packets if all their destinations have answered
    /// (`is_routed`). Returns true if a waiting packet has just been granted its memory.
    pub(super) fn poll_upload(&mut self, cx: &mut Context<'_>, is_routed: bool) -> bool {
        let Some(upload) = &mut self.upload else {
            return false;
        };
        // A packet that is granted memory is decoded before the next call, so `is_routed` covers
        // it.
        if is_routed {
            upload.routed();
        }
        let is_granted = upload.poll_turn(cx);
        self.upload.take_if(|upload| upload.is_idle());
        is_granted
    }

    pub(super) fn waits_for_memory(&self) -> bool {
        self.upload.as_deref().is_some_and(Upload::waits)
    }

    /// Whether other connections wait for the memory of this one's large packets.
    pub(super) fn has_to_yield(&self) -> bool {
        self.upload.as_deref().is_some_and(Upload::has_to_yield)
    }

    /// Whether a write has found the stream broken. Reads then end too, after the remaining input.
    pub(super) fn has_failed_write(&self) -> bool {
        self.has_failed_write
    }
}

/// Reads at most `room` bytes behind `input`, an unfinished packet that may be empty.
fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    cx: &mut Context<'_>,
    input: &mut Bytes,
    room: usize,
) -> Poll<std::io::Result<usize>> {
    if input.len() > CARRY_MAX {
        let mut own = with_room(std::mem::take(input), room);
        let result = poll_read_buf(Pin::new(stream), cx, &mut (&mut own).limit(room));
        *input = own.freeze();
        return result;
    }
    BUFFER.with_borrow_mut(|buffer| {
        if buffer.capacity() < READ_MIN + input.len() {
            buffer.reserve(READ_MAX);
        }
        buffer.extend_from_slice(input);
        match poll_read_buf(Pin::new(stream), cx, &mut buffer.limit(room)) {
            Poll::Ready(Ok(read)) => {
                *input = buffer.split().freeze();
                Poll::Ready(Ok(read))
            }
            other => {
                // No new bytes: leave the unfinished packet here, without pinning the shared
                // buffer.
                if !input.is_empty() {
                    *input = Bytes::copy_from_slice(buffer);
                }
                buffer.clear();
                other
            }
        }
    })
}

/// The bytes in a buffer of their own. A new one has exactly this much room behind them.
fn with_room(bytes: Bytes, room: usize) -> BytesMut {
    let bytes = match bytes.try_into_mut() {
        Ok(own) if own.capacity() - own.len() >= room => return own,
        Ok(own) => own.freeze(),
        Err(shared) => shared,
    };
    let mut own = BytesMut::with_capacity(bytes.len() + room);
    own.extend_from_slice(&bytes);
    own
}
