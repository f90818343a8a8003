//! Queue of encoded packets that wait for a socket.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, Bytes};

use crate::packet::{PacketCounts, PacketType};

/// Largest piece that is copied, in bytes. Copying it is cheaper than another entry in `writev`.
pub(crate) const COPIED_SIZE_MAX: usize = 1024;

/// Largest buffer that is kept when the queue is empty. An idle connection should not hold the
/// memory of a burst.
const KEPT_CAPACITY_MAX: usize = 8 * 1024;
/// Largest initial size of a buffer after a burst.
const BURST_MAX: usize = 64 * 1024;

/// Encoded packets that wait to be written to a socket. Small ones are copied into one buffer;
/// large payloads are queued by reference.
///
/// Write it as a [`Buf`], with [`chunks_vectored`](Buf::chunks_vectored) and
/// [`advance`](Buf::advance). The queue has no bound: callers of the encoder check
/// [`len`](Self::len).
#[derive(Default, Debug)]
pub struct WriteQueue {
    /// All copied bytes, in order. The first `read` bytes have been written.
    gathered: Vec<u8>,
    read: usize,
    /// Pieces queued by reference, each with the number of copied bytes in front of it.
    pieces: VecDeque<(usize, Bytes)>,
    /// How far `gathered` is covered by the numbers in `pieces`.
    marked: usize,
    len: usize,
    /// The length of the last buffer that was too large to keep. The next one starts at this size,
    /// so that a busy connection does not grow it again step by step.
    burst: u32,
    /// Bytes of packets other than PUBLISH since the queue was last empty.
    replies: u32,
    /// Packets appended since the last [`take_packets`](Self::take_packets).
    packets: PacketCounts,
}

impl WriteQueue {
    /// Creates an empty queue. It does not allocate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Number of bytes that wait to be written.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The part of `len` that was copied into the queue, and not queued by reference.
    pub fn copied_len(&self) -> usize {
        self.gathered.len() - self.read
    }

    /// An upper bound for the waiting bytes of packets other than PUBLISH.
    pub fn replies_len(&self) -> usize {
        self.len.min(self.replies as usize)
    }

    /// Counts the bytes of a packet other than PUBLISH.
    pub(crate) fn count_reply(&mut self, len: usize) {
        self.replies = self.replies.saturating_add(len as u32);
    }

    /// Whether everything has been written.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the packets appended since the last call, counted by type.
    pub fn take_packets(&mut self) -> PacketCounts {
        std::mem::take(&mut self.packets)
    }

    /// Counts a packet that is about to be appended.
    #[inline]
    pub(crate) fn count_packet(&mut self, packet_type: PacketType) {
        self.packets.add(packet_type);
    }

    /// Copies the waiting bytes, without the first `skipped` ones.
    pub fn copy_behind(&self, mut skipped: usize) -> Bytes {
        let mut copy = Vec::with_capacity(self.len.saturating_sub(skipped));
        let mut add = |part: &[u8]| {
            let skips = skipped.min(part.len());
            skipped -= skips;
            copy.extend_from_slice(&part[skips..]);
        };
        let mut read = self.read;
        for (before, piece) in &self.pieces {
            add(&self.gathered[read..read + before]);
            add(piece);
            read += before;
        }
        add(&self.gathered[read..]);
        copy.into()
    }

    /// Discards all waiting bytes.
    pub fn clear(&mut self) {
        self.pieces.clear();
        self.len = 0;
        self.start_over();
    }

    /// Reserves space for exactly `len` bytes, which the caller has to append.
    #[inline]
    pub(crate) fn gather(&mut self, len: usize) -> &mut Vec<u8> {
        if self.gathered.capacity() - self.gathered.len() < len {
            self.drop_written();
            self.gathered
                .reserve(len.max(std::mem::take(&mut self.burst) as usize));
        }
        self.len += len;
        &mut self.gathered
    }

    /// Appends bytes, copied or by reference depending on their size.
    #[inline]
    pub(crate) fn push(&mut self, bytes: &Bytes) {
        if bytes.len() <= COPIED_SIZE_MAX {
            self.gather(bytes.len()).extend_from_slice(bytes);
        } else {
            self.push_shared(bytes.clone());
        }
    }

    fn push_shared(&mut self, bytes: Bytes) {
        self.len += bytes.len();
        self.pieces.push_back((self.gathered.len() - self.marked, bytes));
        self.marked = self.gathered.len();
    }

    /// Moves unwritten bytes to the front if more than half of the buffer has been written.
    fn drop_written(&mut self) {
        if self.read > self.gathered.len() / 2 {
            self.gathered.drain(..self.read);
            self.marked = self.marked.saturating_sub(self.read);
            self.read = 0;
        }
    }

    fn start_over(&mut self) {
        self.read = 0;
        self.marked = 0;
        self.replies = 0;
        if self.gathered.capacity() > KEPT_CAPACITY_MAX {
            self.burst = std::mem::take(&mut self.gathered).len().min(BURST_MAX) as u32;
        } else {
            self.gathered.clear();
        }
    }

    /// The copied bytes in front of the first piece.
    fn front(&self) -> &[u8] {
        match self.pieces.front() {
            Some((before, _)) => &self.gathered[self.read..self.read + before],
            None => &self.gathered[self.read..],
        }
    }
}

impl Buf for WriteQueue {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        match (self.front(), self.pieces.front()) {
            ([], Some((_, piece))) => piece,
            (front, _) => front,
        }
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        let mut read = self.read;
        let gathered = |read: usize, before: usize| &self.gathered[read..read + before];
        for (before, piece) in &self.pieces {
            for part in [gathered(read, *before), piece] {
                if filled == slices.len() {
                    return filled;
                }
                if !part.is_empty() {
                    slices[filled] = IoSlice::new(part);
                    filled += 1;
                }
            }
            read += before;
        }
        if filled < slices.len() && read < self.gathered.len() {
            slices[filled] = IoSlice::new(&self.gathered[read..]);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len, "cannot advance past the end of the queue");
        self.len -= count;
        while let Some((before, piece)) = self.pieces.front_mut() {
            let step = count.min(*before);
            *before -= step;
            self.read += step;
            count -= step;
            if count < piece.len() {
                piece.advance(count);
                return;
            }
            count -= piece.len();
            self.pieces.pop_front();
        }
        self.read += count;
        // Bytes behind the last piece are not marked, so `read` may be beyond the mark.
        self.marked = self.marked.max(self.read);
        if self.len == 0 {
            self.start_over();
        }
    }
}
