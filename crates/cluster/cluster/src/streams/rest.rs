//! Lets idle groups *rest*: the requests of their members stay open for `REST_MAX`, and nothing
//! wakes meanwhile. A new message is lent through such a request at once.
//!
//! Otherwise each partition checks every second that this node still leads it. During a rest, one
//! task does that for all of them. It notes a *disturbance* when this node's leaderships change,
//! which ends all rests. Members on other nodes keep asking, to show that they are alive.

use std::time::Duration;

use tokio::time::Instant;

use super::Streams;
use crate::base::times::BEAT;
use crate::time::Ticks;

/// The longest time for which a request of an idle group stays open.
pub(super) const REST_MAX: Duration = Duration::from_secs(30);

impl Streams {
    /// Notes disturbances until the node stops.
    pub(crate) async fn run_disturbance_watch(&self) {
        let mut ticks = Ticks::new(BEAT);
        let mut before = Vec::new();
        loop {
            ticks.tick().await;
            let led: Vec<u64> = self.shards.led_here().map(|replica| replica.id).collect();
            if led != before {
                self.disturbed_at.send_replace(Instant::now());
            }
            before = led;
        }
    }

    /// Waits for a disturbance. Returns at once if there has been one since `start`.
    pub(super) async fn await_disturbance(&self, start: Instant) {
        // The sender lives as long as `self`.
        let _ = self.disturbed_at.subscribe().wait_for(|at| *at >= start).await;
    }
}
