//! Window of one publisher: tracks its messages in flight until the last subscriber has received
//! them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Context;

use futures_util::task::AtomicWaker;

/// The window, shared by a publisher and its subscribers. A message consists of parts that have to
/// be finished: one for each subscriber, when it receives the message, and with QoS 1 and 2 one for
/// the broker's acknowledgement.
#[derive(Debug)]
pub(crate) struct Flow {
    /// One slot for each message in the window: the sequence number shifted left by 16 bits, and
    /// the number of open parts.
    slots: Box<[AtomicU64]>,
    parts: u64,
    published: AtomicU64,
    /// The publisher waits for room in the window.
    starved: AtomicBool,
    publisher: AtomicWaker,
}

const PARTS_BITS: u32 = 16;
const PARTS_MASK: u64 = (1 << PARTS_BITS) - 1;

impl Flow {
    /// Creates a window. A message is complete after `parts` calls of [`Flow::finish_part`].
    pub(crate) fn new(window: usize, parts: u16) -> Self {
        Self {
            slots: (0..window).map(|_| AtomicU64::new(0)).collect(),
            parts: u64::from(parts),
            published: AtomicU64::new(0),
            starved: AtomicBool::new(false),
            publisher: AtomicWaker::new(),
        }
    }

    /// Size of the window.
    pub(crate) fn window(&self) -> u64 {
        self.slots.len() as u64
    }

    /// Number of messages started so far, which is also the next sequence number.
    pub(crate) fn published(&self) -> u64 {
        self.published.load(Ordering::Acquire)
    }

    /// Whether another message may start without exceeding `window` messages in flight. `window`
    /// may be smaller than [`Flow::window`], but not larger.
    pub(crate) fn has_room(&self, window: u64) -> bool {
        let next = self.published();
        next < window || self.is_finished(next - window)
    }

    /// Like [`Flow::has_room`], but also wakes the task when there is room again.
    pub(crate) fn poll_room(&self, window: u64, context: &Context<'_>) -> bool {
        if self.has_room(window) {
            return true;
        }
        self.publisher.register(context.waker());
        self.starved.store(true, Ordering::SeqCst);
        self.has_room(window)
    }

    /// Starts the next message and returns its sequence number. Only the publisher may call this,
    /// after `has_room`.
    pub(crate) fn begin(&self) -> u64 {
        let sequence = self.published();
        self.slot(sequence)
            .store(sequence << PARTS_BITS | self.parts, Ordering::SeqCst);
        self.published.store(sequence + 1, Ordering::Release);
        sequence
    }

    /// Completes one part of a message. Has no effect on a message that was given up.
    pub(crate) fn finish_part(&self, sequence: u64) {
        let finished = self
            .slot(sequence)
            .try_update(Ordering::SeqCst, Ordering::SeqCst, |slot| {
                (slot >> PARTS_BITS == sequence && slot & PARTS_MASK > 0).then(|| slot - 1)
            });
        let is_last = finished.is_ok_and(|before| before & PARTS_MASK == 1);
        if is_last && self.starved.load(Ordering::SeqCst) && self.starved.swap(false, Ordering::SeqCst) {
            self.publisher.wake();
        }
    }

    /// Whether all messages started so far are complete.
    pub(crate) fn is_idle(&self) -> bool {
        self.slots
            .iter()
            .all(|slot| slot.load(Ordering::SeqCst) & PARTS_MASK == 0)
    }

    /// Gives up on all messages in flight. The subscribers' trackers determine which ones were
    /// lost.
    pub(crate) fn give_up(&self) {
        for slot in &self.slots {
            slot.fetch_and(!PARTS_MASK, Ordering::SeqCst);
        }
    }

    fn is_finished(&self, sequence: u64) -> bool {
        let slot = self.slot(sequence).load(Ordering::SeqCst);
        slot >> PARTS_BITS != sequence || slot & PARTS_MASK == 0
    }

    fn slot(&self, sequence: u64) -> &AtomicU64 {
        &self.slots[(sequence % self.window()) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_stays_in_the_window_until_all_parts_are_complete() {
        let flow = Flow::new(2, 3);
        let (first, second) = (flow.begin(), flow.begin());
        assert!(!flow.has_room(2));
        for _ in 0..3 {
            flow.finish_part(second);
        }
        assert!(!flow.has_room(2), "the oldest message is still in flight");
        for _ in 0..3 {
            flow.finish_part(first);
        }
        assert!(flow.has_room(2));
        assert!(flow.is_idle());
    }

    #[test]
    fn smaller_window_is_respected() {
        let flow = Flow::new(8, 1);
        let first = flow.begin();
        assert!(!flow.has_room(1));
        flow.finish_part(first);
        assert!(flow.has_room(1));
    }

    #[test]
    fn late_part_of_a_given_up_message_is_ignored() {
        let flow = Flow::new(1, 1);
        let lost = flow.begin();
        flow.give_up();
        assert!(flow.has_room(1));
        let next = flow.begin();
        flow.finish_part(lost);
        assert!(!flow.has_room(1));
        flow.finish_part(next);
        assert!(flow.has_room(1));
    }

    #[test]
    fn flow_without_parts_always_has_room() {
        let flow = Flow::new(1, 0);
        flow.begin();
        flow.begin();
        assert!(flow.has_room(1));
        assert_eq!(flow.published(), 2);
    }
}
