//! A pool of memory: a count of reserved bytes, a limit, and a queue of work that waits for room.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Reserved bytes and their limit. A request is granted while the pool is below its limit, so the
/// last one may exceed it. Requests of any size therefore get their turn.
#[derive(Debug)]
pub struct Pool {
    used: AtomicU64,
    limit: AtomicU64,
    /// The pool that this one is a part of.
    whole: Option<Arc<Pool>>,
    has_queue: AtomicBool,
    /// Each connection or shard has at most one request here.
    queue: Mutex<VecDeque<(u64, oneshot::Sender<Reservation>)>>,
}

/// Bytes of a pool, which are released on drop.
#[derive(Debug)]
pub struct Reservation {
    pool: Arc<Pool>,
    bytes: u64,
}

/// A place in the queue of a pool. It resolves to the reservation; dropping it gives the place up.
#[derive(Debug)]
pub struct Turn {
    granted: oneshot::Receiver<Reservation>,
    /// Keeps the sender alive.
    _pool: Arc<Pool>,
}

impl Pool {
    /// Creates an empty pool.
    pub fn new(limit: u64) -> Arc<Self> {
        Self::within(None, limit)
    }

    /// Creates a pool without a limit, whose bytes also count in this one.
    pub fn part(self: &Arc<Self>) -> Arc<Self> {
        Self::within(Some(Arc::clone(self)), u64::MAX)
    }

    fn within(whole: Option<Arc<Self>>, limit: u64) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicU64::new(0),
            limit: AtomicU64::new(limit),
            whole,
            has_queue: AtomicBool::new(false),
            queue: Mutex::default(),
        })
    }

    /// The reserved bytes.
    pub fn used(&self) -> u64 {
        self.used.load(SeqCst)
    }

    /// The limit in bytes.
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// Changes the limit. Reservations above a lower one stay.
    pub fn set_limit(self: &Arc<Self>, limit: u64) {
        self.limit.store(limit, Relaxed);
        self.grant();
    }

    /// Whether a request would have to wait.
    pub fn is_exhausted(&self) -> bool {
        self.used() >= self.limit()
    }

    /// The number of requests that wait.
    pub fn waiting(&self) -> usize {
        let mut queue = self.queue.lock();
        queue.retain(|(_, sender)| !sender.is_closed());
        queue.len()
    }

    /// Reserves bytes at once, even above the limit.
    pub fn take(self: &Arc<Self>, bytes: usize) -> Reservation {
        self.add(bytes as u64);
        Reservation {
            pool: Arc::clone(self),
            bytes: bytes as u64,
        }
    }

    /// Reserves bytes if there is room and no other request waits.
    pub fn try_reserve(self: &Arc<Self>, bytes: usize) -> Option<Reservation> {
        (!self.is_exhausted() && !self.has_queue.load(SeqCst)).then(|| self.take(bytes))
    }

    /// Reserves bytes after all earlier requests.
    pub fn reserve(self: &Arc<Self>, bytes: usize) -> Turn {
        let (sender, granted) = oneshot::channel();
        let mut queue = self.queue.lock();
        queue.push_back((bytes as u64, sender));
        self.has_queue.store(true, SeqCst);
        drop(queue);
        self.grant();
        Turn {
            granted,
            _pool: Arc::clone(self),
        }
    }

    fn add(&self, bytes: u64) {
        self.used.fetch_add(bytes, SeqCst);
        if let Some(whole) = &self.whole {
            whole.add(bytes);
        }
    }

    fn release(self: &Arc<Self>, bytes: u64) {
        self.used.fetch_sub(bytes, SeqCst);
        if let Some(whole) = &self.whole {
            whole.release(bytes);
        }
        self.grant();
    }

    /// Grants the oldest requests while there is room.
    fn grant(self: &Arc<Self>) {
        while self.has_queue.load(SeqCst) {
            let mut queue = self.queue.lock();
            if self.is_exhausted() {
                return;
            }
            let next = queue.pop_front().filter(|(_, sender)| !sender.is_closed());
            let granted = next.map(|(bytes, sender)| (self.take(bytes as usize), sender));
            self.has_queue.store(!queue.is_empty(), SeqCst);
            drop(queue);
            if let Some((reservation, sender)) = granted {
                // If the request was given up meanwhile, this releases the bytes again.
                drop(sender.send(reservation));
            }
        }
    }
}

impl Reservation {
    /// The reserved bytes.
    pub fn bytes(&self) -> usize {
        self.bytes as usize
    }

    /// The pool of the reservation.
    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Changes the number of bytes at once, even above the pool's limit.
    pub fn resize(&mut self, bytes: usize) {
        let before = self.bytes;
        let bytes = bytes as u64;
        self.bytes = bytes;
        match bytes.checked_sub(before) {
            Some(0) => {}
            Some(more) => self.pool.add(more),
            None => self.pool.release(before - bytes),
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Future for Turn {
    type Output = Reservation;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Reservation> {
        let granted = Pin::new(&mut self.granted).poll(cx);
        granted.map(|granted| granted.expect("the pool drops only requests that were given up"))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn requests_are_granted_in_order_whatever_their_size() {
        let pool = Pool::new(100);
        let first = pool.reserve(100).now_or_never().unwrap();
        let (mut large, mut small) = (pool.reserve(500), pool.reserve(1));
        assert!(pool.try_reserve(1).is_none() && (&mut large).now_or_never().is_none());
        assert_eq!(pool.waiting(), 2);

        drop(first);
        let large = large.now_or_never().unwrap();
        assert!((&mut small).now_or_never().is_none());
        drop(large);
        assert_eq!(small.now_or_never().unwrap().bytes(), 1);
        assert_eq!((pool.used(), pool.waiting()), (0, 0));
    }

    #[test]
    fn a_request_that_is_given_up_holds_nothing_up() {
        let pool = Pool::new(10);
        let held = pool.take(10);
        let (gone, granted_and_gone, last) = (pool.reserve(10), pool.reserve(10), pool.reserve(10));
        drop(gone);
        drop(held);
        drop(granted_and_gone);
        assert!(last.now_or_never().is_some());
        assert!(pool.try_reserve(10).is_some());
    }

    #[test]
    fn a_higher_limit_grants_waiting_requests() {
        let pool = Pool::new(0);
        let turn = pool.reserve(5);
        pool.set_limit(1);
        assert!(turn.now_or_never().is_some());
    }

    #[test]
    fn a_part_counts_in_its_whole() {
        let whole = Pool::new(100);
        let part = whole.part();
        let mut held = part.take(70);
        held.resize(100);
        let turn = whole.reserve(1);
        assert_eq!((part.used(), whole.used()), (100, 100));
        drop(held);
        assert!(turn.now_or_never().is_some());
    }
}
