//! Memory for a packet that takes several reads. It is reserved before it is filled. While memory
//! is plentiful, a packet's buffer grows as its bytes arrive. Otherwise the packet waits for memory
//! for its whole size, so that uploads finish one after the other instead of blocking each other.

use std::pin::Pin;
use std::task::{Context, Poll};

use memory::{Account, Reservation, SESSION_READ_BYTES, Turn, Use};

use crate::limits::queue_memory::LARGE_BYTES;

/// The memory of a connection's packets.
#[derive(Default)]
pub(super) struct Upload {
    /// The memory for the buffer of the unfinished packet.
    reading: Option<Reservation>,
    /// The memory of large packets that their shards or nodes have not confirmed yet.
    routing: Option<Reservation>,
    /// The pool that the packet waits for, and its place in that pool's queue.
    waiting: Option<(Use, Turn)>,
}

/// Whether half of the `Reads` pool is used. Packets then reserve their whole size and may have to
/// wait, so sockets read fewer bytes at a time.
pub(super) fn is_busy(account: &Account) -> bool {
    let reads = account.pool(Use::Reads);
    reads.used() >= reads.limit() / 2
}

impl Upload {
    /// The size of the buffer for a packet of `size` bytes, of which `read` have arrived. Returns
    /// `None` if it has to wait for its turn.
    pub(super) fn capacity(&mut self, account: &Account, read: usize, size: usize) -> Option<usize> {
        let reserved = self
            .reading
            .as_ref()
            .map_or(SESSION_READ_BYTES, Reservation::bytes);
        if reserved > read || reserved >= size {
            return Some(reserved.min(size));
        }
        if !is_busy(account) {
            let capacity = size.min(LARGE_BYTES.max(2 * read));
            self.reading = Some(account.pool(Use::Reads).take(capacity));
            return Some(capacity);
        }
        // The rest of `Reads` is kept for small packets, which reserve their whole size.
        let of = if size <= LARGE_BYTES {
            Use::Reads
        } else {
            Use::Uploads
        };
        self.reserve(account, of, size).then_some(size)
    }

    /// Ends reading a packet of this size. A large one may have to wait before it is routed.
    pub(super) fn complete(&mut self, account: &Account, size: usize) {
        if size > LARGE_BYTES {
            self.reserve(account, Use::Routing, size);
        } else {
            self.reading = None;
        }
    }

    fn reserve(&mut self, account: &Account, of: Use, bytes: usize) -> bool {
        match account.pool(of).try_reserve(bytes) {
            Some(granted) => self.take(of, granted),
            None => self.waiting = Some((of, account.pool(of).reserve(bytes))),
        }
        self.waiting.is_none()
    }

    fn take(&mut self, of: Use, granted: Reservation) {
        self.reading = match (of, &mut self.routing) {
            (Use::Routing, Some(routing)) => {
                routing.resize(routing.bytes() + granted.bytes());
                None
            }
            (Use::Routing, None) => {
                self.routing = Some(granted);
                None
            }
            _ => Some(granted),
        };
    }

    /// Takes the memory that the packet waits for. Returns true if it has just been granted.
    pub(super) fn poll_turn(&mut self, cx: &mut Context<'_>) -> bool {
        let Some((of, turn)) = &mut self.waiting else {
            return false;
        };
        let of = *of;
        let Poll::Ready(granted) = Pin::new(turn).poll(cx) else {
            return false;
        };
        self.waiting = None;
        self.take(of, granted);
        true
    }

    pub(super) fn waits(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether memory is reserved for bytes that the client has to send.
    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some() && !self.waits()
    }

    /// Whether the connection has to stop reading until its large packets are routed.
    pub(super) fn has_to_yield(&self) -> bool {
        self.routing
            .as_ref()
            .is_some_and(|routing| routing.pool().is_exhausted())
    }

    /// Releases the memory of large packets that all destinations have answered.
    pub(super) fn routed(&mut self) {
        self.routing = None;
    }

    pub(super) fn is_idle(&self) -> bool {
        self.reading.is_none() && self.routing.is_none() && !self.waits()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    const SIZE: usize = 8 << 20;

    #[test]
    fn an_announced_size_reserves_only_twice_the_bytes_that_have_arrived() {
        let (account, mut upload) = (Account::default(), Upload::default());
        assert_eq!(upload.capacity(&account, 5_000, SIZE), Some(SESSION_READ_BYTES));
        assert_eq!(upload.capacity(&account, 100_000, SIZE), Some(200_000));
        assert_eq!(account.pool(Use::Reads).used(), 200_000);
    }

    #[test]
    fn uploads_that_do_not_fit_together_all_finish_within_the_budget() {
        let account = Account::default();
        account.set_budget(128 << 20);
        let mut uploads: Vec<_> = (0..100)
            .map(|_| (Upload::default(), SESSION_READ_BYTES))
            .collect();
        for _ in 0..10_000 {
            uploads.retain_mut(|(upload, read)| {
                upload.poll_turn(&mut Context::from_waker(Waker::noop()));
                if upload.waits() || *read == SIZE {
                    return upload.waits();
                }
                *read = upload.capacity(&account, *read, SIZE).unwrap_or(*read);
                if *read == SIZE {
                    upload.complete(&account, SIZE);
                }
                true
            });
            let used: u64 = Use::ALL.iter().map(|of| account.pool(*of).used()).sum();
            assert!(used < 56 << 20, "{used}");
        }
        assert!(uploads.is_empty());
    }
}
