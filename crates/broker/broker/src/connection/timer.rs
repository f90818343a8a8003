//! The one timer of a connection, which is set to the earliest deadline of its parts.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tokio::time::Sleep;

use super::Client;

/// Longest time that the timer is set to. It is set again when it fires early.
pub(super) const LONGEST_SLEEP_MS: u64 = 24 * 3600 * 1000;

pub(super) struct Timer {
    sleep: Pin<Box<Sleep>>,
    /// The timer fires after this time of the steady clock.
    due: u64,
}

impl Timer {
    pub(super) fn new() -> Self {
        Self {
            sleep: Box::pin(tokio::time::sleep(Duration::ZERO)),
            due: 0,
        }
    }

    /// Wakes the task at a time of the node's steady clock.
    pub(super) fn wake_at(&mut self, client: &Client, deadline: u64, cx: &mut Context<'_>) {
        // Firing too early is cheaper than moving the timer with every packet.
        if client.steady < self.due && self.due <= deadline {
            return;
        }
        self.due = deadline.clamp(client.steady, client.steady + LONGEST_SLEEP_MS);
        self.sleep.as_mut().reset(client.node.instant_of(self.due + 1));
        // The timer is polled only once, so it must take the waker even if the task has no budget.
        let sleep = std::pin::pin!(tokio::task::unconstrained(self.sleep.as_mut()));
        if sleep.poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
    }
}
