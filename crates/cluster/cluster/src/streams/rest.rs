//! Lets idle groups *rest*: the requests of their members stay open for `REST_MAX`, and nothing is
//! sent meanwhile. A new message is lent through such a request at once.
//!
//! Otherwise members ask every second, which shows that they and the partition's leader are alive.
//! During a rest, one task does that for all groups of a node. It notes a *disturbance* when a peer
//! is late or restarts, or when this node's leaderships change. That ends all rests.

use std::time::Duration;

use cluster_proto::{Member, NodeId, PartitionRequest, Records, partition_request::Request};
use tokio::time::{Instant, sleep};

use super::Streams;
use super::requests::POLL_TIMEOUT;
use crate::base::times::{BEAT, POLLING_CALL};
use crate::shard::Slot;
use crate::time::Ticks;

/// The longest time for which a request of an idle group stays open.
pub(super) const REST_MAX: Duration = Duration::from_secs(30);
/// The most calls of this node that rest. They must leave room for others on the way to a peer.
pub(super) const RESTING_CALLS_MAX: usize = transport::CALLS_MAX / 2;

impl Streams {
    /// Notes disturbances until the node stops.
    pub(crate) async fn run_disturbance_watch(&self, is_late: impl Fn(NodeId) -> bool) {
        let mut ticks = Ticks::new(BEAT);
        let mut before = (Vec::new(), Vec::new());
        loop {
            ticks.tick().await;
            let led: Vec<u64> = self.shards.led_here().map(|replica| replica.id).collect();
            let nodes: Vec<Member> = self.meta.read(|state| state.members().cloned().collect());
            let present = (led, nodes);
            if present != before || self.meta.live_members().into_iter().any(&is_late) {
                self.disturbed_at.send_replace(Instant::now());
            }
            before = present;
        }
    }

    /// Waits for a disturbance. Returns at once if there has been one since `start`.
    pub(super) async fn await_disturbance(&self, start: Instant) {
        // The sender lives as long as `self`.
        let _ = self.disturbed_at.subscribe().wait_for(|at| *at >= start).await;
    }

    /// Sends a request to a leader on another node. One that may rest has the usual time limit only
    /// after a disturbance.
    pub(super) async fn ask_peer(&self, slot: &Slot, mut request: PartitionRequest) -> Option<Records> {
        let mut permit = None;
        if let Some(Request::Borrow(borrow)) = &mut request.request
            && borrow.may_rest
        {
            // A lasting disturbance would end each call, even while a full line delays its answer.
            if self.disturbed_at.borrow().elapsed() > POLL_TIMEOUT {
                permit = self.resting_calls.try_acquire().ok();
            }
            borrow.may_rest = permit.is_some();
        }
        let links = &self.local.links;
        if permit.is_none() {
            return links.ask_leader(slot, request).await.ok();
        }
        let start = Instant::now();
        let given_up = async {
            sleep(POLLING_CALL).await;
            self.await_disturbance(start).await;
            slot.learn_leader(None);
        };
        tokio::select! {
            biased;
            answer = links.ask_leader_within(slot, request, REST_MAX + POLLING_CALL) => answer.ok(),
            () = given_up => None,
        }
    }
}
