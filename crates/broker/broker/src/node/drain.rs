//! The state of a drain, which takes this node out of service by moving its leaderships and clients
//! to other nodes. The task in `ops::drain` watches the state, and does the work.
//!
//! An operator's drain can be replaced or cancelled. The drain of a shutdown, which has a deadline,
//! cannot.

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

/// Progress of a drain.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DrainPhase {
    /// The node is in service.
    #[default]
    Serving,
    /// The node fails its readiness check and waits for load balancers to notice. New clients are
    /// still accepted.
    Waiting,
    /// Other nodes take over the shard leaderships.
    HandingOver,
    /// The clients are being disconnected.
    Asking,
    /// No client is connected any more.
    Drained,
}

/// A request to drain the node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Request {
    /// Distinguishes requests with the same values.
    pub(crate) number: u64,
    pub(crate) connections_per_second: u32,
    /// Deadline for disconnecting all clients, if the node is shutting down.
    pub(crate) until: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct State {
    pub(crate) request: Option<Request>,
    pub(crate) phase: DrainPhase,
    requests: u64,
}

#[derive(Default)]
pub(crate) struct Drain {
    pub(crate) state: watch::Sender<State>,
}

impl Drain {
    pub(crate) fn phase(&self) -> DrainPhase {
        self.state.borrow().phase
    }

    /// Returns true once clients are asked to use another node, which begins with `HandingOver`.
    pub(crate) fn is_asking(&self) -> bool {
        self.phase() >= DrainPhase::HandingOver
    }

    /// Starts a drain, or replaces an earlier request. A shutdown is not changed by later requests.
    pub(crate) fn begin(&self, connections_per_second: u32, until: Option<Instant>) {
        self.state.send_if_modified(|state| {
            if state.request.is_some_and(|request| request.until.is_some()) {
                return false;
            }
            state.requests += 1;
            state.request = Some(Request {
                number: state.requests,
                connections_per_second,
                until,
            });
            state.phase = state.phase.max(DrainPhase::Waiting);
            true
        });
    }

    /// Drains a node that leaves its cluster, and returns whether all clients are gone.
    pub(crate) fn to_leave(&self, connections_per_second: u32) -> bool {
        if self.phase() == DrainPhase::Serving {
            self.begin(connections_per_second, None);
        }
        self.phase() == DrainPhase::Drained
    }

    /// Ends the drain. Returns `false` if the node is shutting down.
    pub(crate) fn end(&self) -> bool {
        let mut stops = false;
        self.state.send_if_modified(|state| {
            stops = state.request.is_some_and(|request| request.until.is_some());
            if !stops {
                (state.request, state.phase) = (None, DrainPhase::Serving);
            }
            !stops
        });
        !stops
    }

    /// Enters the next phase of a drain, unless the request was replaced.
    pub(crate) fn enter(&self, request: Request, phase: DrainPhase) {
        let changed = self.state.send_if_modified(|state| {
            let goes_on = state.request == Some(request) && state.phase != phase;
            if goes_on {
                state.phase = phase;
            }
            goes_on
        });
        if changed {
            info!(?phase, "draining the node");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_can_be_ended_but_a_shutdown_cannot() {
        let drain = Drain::default();
        drain.begin(1, None);
        assert_eq!((drain.phase(), drain.is_asking()), (DrainPhase::Waiting, false));
        assert!(drain.end());
        assert_eq!(drain.phase(), DrainPhase::Serving);
        drain.begin(1, Some(Instant::now()));
        assert!(!drain.end());
        drain.begin(2, None);
        assert!(!drain.end(), "a later request does not change a shutdown");
    }

    #[test]
    fn leaving_node_waits_for_its_last_client() {
        let drain = Drain::default();
        assert!(!drain.to_leave(5));
        let request = drain.state.borrow().request.unwrap();
        assert!(!drain.to_leave(5));
        assert_eq!(
            drain.state.borrow().request,
            Some(request),
            "repeated calls create one request"
        );
        drain.enter(request, DrainPhase::Drained);
        assert!(drain.to_leave(5));
        assert!(drain.end());
        assert!(!drain.to_leave(5));
        assert_eq!(drain.phase(), DrainPhase::Waiting);
    }

    #[test]
    fn phase_of_a_replaced_request_is_ignored() {
        let drain = Drain::default();
        drain.begin(1, None);
        let request = drain.state.borrow().request.unwrap();
        assert!(drain.end());
        drain.enter(request, DrainPhase::Drained);
        assert_eq!(drain.phase(), DrainPhase::Serving);
        drain.begin(1, None);
        drain.enter(request, DrainPhase::Drained);
        assert_eq!(drain.phase(), DrainPhase::Waiting);
    }
}
