//! Limits the data that a node accepts before the reports on room can show it.
//!
//! Within any `WINDOW`, a node accepts at most its *allowance*: its part of the room that is left.
//! Further writers wait in the order of their arrival. Data that waits for a checkpoint counts as
//! used room, so writers also slow down when checkpoints fall behind.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use cluster_proto::Size;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Resource, Verdict};
use crate::time::timeout_despite_stall;

/// The time until accepted data is measured, reported, and part of every node's verdict.
const WINDOW: Duration = Duration::from_secs(2);
/// Time limit for a writer's wait.
const WAIT_MAX: Duration = Duration::from_secs(8);
/// The allowance of a node that knows of no limit. Charges cannot make it overflow.
const UNLIMITED: i64 = i64::MAX / 2;

pub(super) struct Pace {
    disk: Credit,
    memory: Credit,
    refuses_messages: AtomicBool,
    shards: u64,
    /// Held by the first writer that waits.
    turn: tokio::sync::Mutex<()>,
    renewed: Notify,
}

/// The unused part of the allowance of one resource.
struct Credit {
    left: AtomicI64,
    history: Mutex<History>,
}

struct History {
    /// The value of `left` after the last renewal.
    granted: i64,
    /// The bytes that were accepted before each renewal within the window.
    accepted: VecDeque<(Instant, i64)>,
}

impl Credit {
    fn new() -> Self {
        Self {
            left: AtomicI64::new(UNLIMITED),
            history: Mutex::new(History {
                granted: UNLIMITED,
                accepted: VecDeque::new(),
            }),
        }
    }

    fn left(&self) -> i64 {
        self.left.load(Relaxed)
    }

    fn charge(&self, bytes: u64) {
        if bytes > 0 {
            self.left.fetch_sub(bytes as i64, Relaxed);
        }
    }

    fn renew(&self, allowance: u64, now: Instant) {
        let mut history = self.history.lock();
        let left = self.left();
        let accepted = history.granted - left;
        history
            .accepted
            .retain(|(at, _)| now.duration_since(*at) < WINDOW);
        history.accepted.push_back((now, accepted));
        let recent: i64 = history.accepted.iter().map(|(_, bytes)| bytes).sum();
        history.granted = allowance.min(UNLIMITED as u64) as i64 - recent;
        // An addition keeps the charges that were made meanwhile.
        self.left.fetch_add(history.granted - left, Relaxed);
    }
}

impl Pace {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            disk: Credit::new(),
            memory: Credit::new(),
            refuses_messages: AtomicBool::new(false),
            shards: shards.into(),
            turn: tokio::sync::Mutex::default(),
            renewed: Notify::new(),
        }
    }

    pub(super) fn renew(&self, verdict: &Verdict) {
        let now = Instant::now();
        self.disk.renew(verdict.allowance.disk_bytes, now);
        self.memory.renew(verdict.allowance.memory_bytes, now);
        self.refuses_messages
            .store(verdict.refuses_messages.is_some(), Relaxed);
        self.renewed.notify_waiters();
    }

    #[inline]
    pub(super) fn is_ample(&self, message_bytes: u64) -> bool {
        !self.refuses_messages.load(Relaxed)
            && self.disk.left() > (message_bytes * self.shards) as i64
            && self.memory.left() > message_bytes as i64
    }

    #[inline]
    pub(super) fn charge(&self, size: Size) {
        self.disk.charge(size.disk_bytes);
        self.memory.charge(size.memory_bytes);
    }

    /// The resource of which more than `excess` was accepted beyond the allowance.
    pub(super) fn overdrawn(&self, excess: Size) -> Option<Resource> {
        let is_overdrawn = |credit: &Credit, bytes: u64| credit.left() < -(bytes as i64);
        let disk = is_overdrawn(&self.disk, excess.disk_bytes).then_some(Resource::Disk);
        disk.or(is_overdrawn(&self.memory, excess.memory_bytes).then_some(Resource::Memory))
    }

    fn used_up(&self) -> Option<Resource> {
        Resource::lacking(self.disk.left(), self.memory.left())
    }

    /// Waits until some of the allowance is left, and charges `size`: otherwise all writers would
    /// pass before the first is counted. Returns the resource that has none after `WAIT_MAX`.
    pub(super) async fn wait_for_turn(&self, size: Size) -> Result<(), Resource> {
        let Some(used_up) = self.used_up() else {
            self.charge(size);
            return Ok(());
        };
        let waiting = async {
            let _turn = self.turn.lock().await;
            loop {
                let renewed = self.renewed.notified();
                if self.used_up().is_none() {
                    return self.charge(size);
                }
                renewed.await;
            }
        };
        timeout_despite_stall(WAIT_MAX, waiting)
            .await
            .map_err(|_| used_up)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;
    use tokio::time::advance;

    use super::*;

    const WRITE: Size = Size::new(600, 0);

    fn allowing(bytes: u64) -> Verdict {
        Verdict {
            allowance: Size::new(bytes, bytes),
            ..Verdict::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn accepted_data_counts_until_the_reports_can_show_it() {
        let pace = Pace::new(1);
        pace.renew(&allowing(1000));
        pace.charge(WRITE);
        assert!(pace.is_ample(399) && !pace.is_ample(400));
        for (after, left) in [(WINDOW / 2, 400), (WINDOW / 2, 400), (WINDOW / 2, 1000)] {
            advance(after).await;
            pace.renew(&allowing(1000));
            assert_eq!(pace.disk.left(), left);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_writers_pass_in_order_and_only_as_far_as_the_allowance_goes() {
        let pace = Pace::new(1);
        pace.renew(&allowing(0));
        let mut writers = [(); 3].map(|()| Box::pin(pace.wait_for_turn(WRITE)));
        let mut passed = || writers.each_mut().map(|writer| writer.now_or_never());
        assert_eq!(passed(), [None; 3]);
        pace.renew(&allowing(1000));
        assert_eq!(passed(), [Some(Ok(())), Some(Ok(())), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_writer_that_waits_in_vain_is_refused() {
        let pace = Pace::new(1);
        pace.renew(&allowing(0));
        let began = Instant::now();
        assert_eq!(pin!(pace.wait_for_turn(WRITE)).await, Err(Resource::Disk));
        assert_eq!(began.elapsed().as_secs(), WAIT_MAX.as_secs());
    }
}
