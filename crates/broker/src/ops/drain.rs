//! Drain of this node: it fails its readiness check, hands its shard leaderships to other nodes,
//! and disconnects its clients at a bounded rate. It stays a member of the cluster until it is
//! stopped or returned to service.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::info;

use crate::node::Node;
use crate::node::drain::{DrainPhase, Request};
use crate::routing::mailbox::{Close, Mailbox};

/// Interval between two groups of disconnected clients.
pub(crate) const TICK: Duration = Duration::from_millis(50);
/// Interval between two searches for connected clients, once all known ones were asked to
/// disconnect.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
/// Part of `node.stop_timeout` reserved for the steps after the drain; half of the time after the
/// wait for load balancers, if that is less.
const STOP_RESERVE: Duration = Duration::from_secs(10);
/// The default wait for load balancers: two failed checks at intervals of two seconds, and a margin.
const BALANCER_WAIT: Duration = Duration::from_secs(5);

/// Carries out drain requests until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut state = node.drain.state.subscribe();
    let mut current = None;
    loop {
        tokio::select! {
            biased;
            () = node.stopping.cancelled() => return,
            changed = state.wait_for(|state| state.request != current) => match changed {
                Ok(state) => current = state.request,
                Err(_) => return,
            },
            () = run_request(&node, current) => {}
        }
    }
}

/// Drains the node, or returns it to service. Runs until the request is replaced.
async fn run_request(node: &Arc<Node>, request: Option<Request>) {
    let Some(request) = request else {
        node.cluster.ops().undrain();
        node.metrics.draining.set(0.0);
        node.metrics.drain_remaining.set(0.0);
        return std::future::pending().await;
    };
    node.metrics.draining.set(1.0);
    node.metrics.drain_remaining.set(node.registry.len() as f64);
    if !node.drain.is_asking() {
        let wait_until = Instant::now() + balancer_wait(node);
        sleep_until(request.until.map_or(wait_until, |until| until.min(wait_until))).await;
        node.drain.enter(request, DrainPhase::HandingOver);
    }
    node.cluster.ops().drain().await;
    let mut disconnector = Disconnector::new(request);
    loop {
        let left = node.registry.len();
        node.metrics.drain_remaining.set(left as f64);
        if left == 0 {
            node.drain.enter(request, DrainPhase::Drained);
            sleep(SEARCH_INTERVAL).await;
            continue;
        }
        node.drain.enter(request, DrainPhase::Asking);
        if disconnector.waiting.is_empty() {
            disconnector.waiting = node.registry.newest_first();
        }
        disconnector.disconnect_due(Instant::now());
        sleep(if disconnector.waiting.is_empty() {
            SEARCH_INTERVAL
        } else {
            TICK
        })
        .await;
    }
}

/// The time that load balancers get to notice a drain. By default there is none if they have no
/// other node, or send no clients here anyway.
fn balancer_wait(node: &Node) -> Duration {
    if let Some(configured) = node.config.drain.load_balancer_wait {
        return configured.get();
    }
    if !node.cluster.is_ready() || !node.cluster.ops().others_serve() {
        return Duration::ZERO;
    }
    BALANCER_WAIT.min(node.config.node.stop_timeout.get() / 3)
}

/// Clients to disconnect, with the rate limit for that.
pub(crate) struct Disconnector {
    request: Request,
    /// Clients still to be disconnected, in reverse order.
    pub(crate) waiting: Vec<Arc<Mailbox>>,
    allowance: f64,
    last_asked: Instant,
}

impl Disconnector {
    /// Disconnects the given clients at a rate.
    pub(crate) fn for_clients(waiting: Vec<Arc<Mailbox>>, connections_per_second: u32) -> Self {
        let request = Request {
            number: 0,
            connections_per_second,
            until: None,
        };
        Self {
            waiting,
            ..Self::new(request)
        }
    }

    fn new(request: Request) -> Self {
        Self {
            request,
            waiting: Vec::new(),
            allowance: 1.0,
            last_asked: Instant::now(),
        }
    }

    /// Disconnects as many of the waiting clients as the rate allows by `now`.
    pub(crate) fn disconnect_due(&mut self, now: Instant) {
        let per_second = self.per_second(now);
        let since = now.saturating_duration_since(self.last_asked).min(2 * TICK);
        self.last_asked = now;
        self.allowance = (self.allowance + per_second * since.as_secs_f64()).min(per_second.max(1.0));
        while self.allowance >= 1.0
            && let Some(mailbox) = self.waiting.pop()
        {
            mailbox.close(Close::Moving);
            self.allowance -= 1.0;
        }
    }

    /// The requested rate, or a higher one if the deadline needs it.
    fn per_second(&self, now: Instant) -> f64 {
        let requested = f64::from(self.request.connections_per_second);
        let Some(until) = self.request.until else {
            return requested;
        };
        let left = until.saturating_duration_since(now).max(TICK);
        requested.max(self.waiting.len() as f64 / left.as_secs_f64())
    }
}

/// Drains the node for a shutdown, within its part of `node.stop_timeout`.
pub(crate) async fn to_stop(node: &Node) {
    let stop_timeout = node.config.node.stop_timeout.get();
    let reserve = STOP_RESERVE.min(stop_timeout.saturating_sub(balancer_wait(node)) / 2);
    let until = Instant::now() + (stop_timeout - reserve);
    let configured = node.live().connections_per_second;
    node.drain.begin(configured, Some(until));
    let mut state = node.drain.state.subscribe();
    let until = state
        .borrow()
        .request
        .and_then(|request| request.until)
        .unwrap_or(until);
    let drained = state.wait_for(|state| state.phase == DrainPhase::Drained);
    if timeout_at(until, drained).await.is_err() {
        info!(
            left = node.registry.len(),
            "clients are still connected at the end of the drain"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::queue_memory::HeldMemory;

    const SECOND: Duration = Duration::from_secs(1);

    fn disconnector(clients: u64, connections_per_second: u32, within: Option<Duration>) -> Disconnector {
        let memory = HeldMemory::unlimited();
        let mailbox = |id| Mailbox::new(id, "c".into(), 100, 100, &memory);
        let request = Request {
            number: 1,
            connections_per_second,
            until: within.map(|within| Instant::now() + within),
        };
        Disconnector {
            waiting: (0..clients).map(mailbox).collect(),
            ..Disconnector::new(request)
        }
    }

    /// Number of clients left after the given number of ticks.
    fn left_after(disconnector: &mut Disconnector, ticks: u32) -> usize {
        let started = disconnector.last_asked;
        for tick in 1..=ticks {
            disconnector.disconnect_due(started + tick * TICK);
        }
        disconnector.waiting.len()
    }

    #[test]
    fn clients_are_disconnected_at_the_requested_rate() {
        let left = left_after(&mut disconnector(1000, 100, None), 100);
        assert!((495..=500).contains(&left), "{left} after five seconds");
        let left = left_after(&mut disconnector(10, 1, None), 60);
        assert!((6..=7).contains(&left), "{left} after three seconds");
    }

    #[test]
    fn unused_allowance_is_not_saved_up() {
        let mut disconnector = disconnector(1000, 100, None);
        disconnector.disconnect_due(disconnector.last_asked + 60 * SECOND);
        assert!(
            disconnector.waiting.len() >= 980,
            "{}",
            disconnector.waiting.len()
        );
    }

    #[test]
    fn shutdown_disconnects_all_clients_before_the_deadline() {
        let mut disconnector = disconnector(1000, 1, Some(5 * SECOND));
        assert_eq!(left_after(&mut disconnector, 101), 0);
    }
}
