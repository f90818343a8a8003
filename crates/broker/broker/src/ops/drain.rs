//! Drain of this node: it fails its readiness check, hands its shard leaderships to other nodes,
//! and disconnects its clients at a bounded rate. It stays a member of the cluster until it is
//! stopped or returned to service.
//!
//! Load balancers first get time to notice, so that clients do not reconnect here. The drain of a
//! shutdown has a deadline (`Request::until`), and exceeds the rate if that is needed to meet it.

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
/// Part of `node.stop_timeout` reserved for the steps after the drain, with few sessions.
const STOP_RESERVE: Duration = Duration::from_secs(10);
/// The default `node.stop_timeout` grows by a second for this many connections.
const STOP_CONNECTIONS_PER_SECOND: u64 = 2_500;
/// The last checkpoint gets another second for this many sessions.
const CHECKPOINT_SESSIONS_PER_SECOND: u64 = 25_000;
/// Upper bound of the default `node.stop_timeout`. The systemd unit waits longer.
const STOP_TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// The lowest rate of a shutdown while no other node serves, so that reconnects can overload none.
const ALONE_CONNECTIONS_PER_SECOND: u32 = 10_000;
/// The default wait for load balancers: two failed checks at intervals of two seconds, and a
/// margin.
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
        disconnector.refill(left, || node.registry.newest_first());
        disconnector.disconnect_due(Instant::now());
        sleep(if disconnector.waiting.is_empty() {
            SEARCH_INTERVAL
        } else {
            TICK
        })
        .await;
        disconnector.is_alone = request.until.is_some() && !node.cluster.ops().others_serve();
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
    BALANCER_WAIT.min(node.config.node.shortest_stop_timeout().get() / 3)
}

/// Clients to disconnect, with the rate limit for that.
pub(crate) struct Disconnector {
    request: Request,
    /// Clients still to be disconnected, in reverse order.
    pub(crate) waiting: Vec<Arc<Mailbox>>,
    /// The number of disconnects that are due. A fraction carries over to the next tick.
    allowance: f64,
    last_asked: Instant,
    /// Connections at the last call of `refill`.
    connected: usize,
    /// The node stops, and no other one serves.
    is_alone: bool,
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
            connected: 0,
            is_alone: false,
        }
    }

    /// Lists the clients again once all known ones were asked, and their number has stopped
    /// falling.
    fn refill(&mut self, connected: usize, list: impl FnOnce() -> Vec<Arc<Mailbox>>) {
        if self.waiting.is_empty() && connected >= self.connected {
            self.waiting = list();
        }
        self.connected = connected;
    }

    /// Disconnects as many of the waiting clients as the rate allows by `now`, or more if the
    /// deadline needs it.
    pub(crate) fn disconnect_due(&mut self, now: Instant) {
        let since = now.saturating_duration_since(self.last_asked);
        self.last_asked = now;
        let due = self.due_by_rate(since).max(self.due_by_deadline(since, now));
        self.allowance = self.allowance.min(1.0) + due;
        while self.allowance >= 1.0
            && let Some(mailbox) = self.waiting.pop()
        {
            mailbox.close(Close::Moving);
            self.allowance -= 1.0;
        }
    }

    fn due_by_rate(&self, since: Duration) -> f64 {
        let mut per_second = self.request.connections_per_second;
        if self.is_alone {
            per_second = per_second.max(ALONE_CONNECTIONS_PER_SECOND);
        }
        f64::from(per_second) * since.min(2 * TICK).as_secs_f64()
    }

    /// Returns the disconnects that are due to meet the deadline. Unlike in `due_by_rate`, a late
    /// tick counts in full. Otherwise a busy node would end with a burst.
    fn due_by_deadline(&self, since: Duration, now: Instant) -> f64 {
        let waiting = self.waiting.len() as f64;
        match self.request.until {
            None => 0.0,
            Some(until) if until <= now => waiting,
            Some(until) => waiting * since.div_duration_f64(since + (until - now)),
        }
    }
}

/// The time limit for a stop that begins now.
pub(crate) fn stop_timeout(node: &Node) -> Duration {
    let sessions = node.cluster.shards().local_totals().sessions;
    let config = &node.config.node;
    stop_timeout_for(config, node.registry.len() as u64, sessions)
}

fn stop_timeout_for(config: &config::Node, connections: u64, sessions: u64) -> Duration {
    if let Some(configured) = config.stop_timeout {
        return configured.get();
    }
    let drain = Duration::from_secs(connections / STOP_CONNECTIONS_PER_SECOND);
    STOP_TIMEOUT_MAX.min(config.shortest_stop_timeout().get() + drain + checkpoint_time(sessions))
}

fn checkpoint_time(sessions: u64) -> Duration {
    Duration::from_secs(sessions / CHECKPOINT_SESSIONS_PER_SECOND)
}

/// Drains the node for a shutdown, within its part of `node.stop_timeout`. That is at least half of
/// the time after the wait for load balancers.
pub(crate) async fn to_stop(node: &Node) {
    let stop_timeout = stop_timeout(node);
    let wanted = STOP_RESERVE + checkpoint_time(node.cluster.shards().local_totals().sessions);
    let reserve = wanted.min(stop_timeout.saturating_sub(balancer_wait(node)) / 2);
    let until = Instant::now() + (stop_timeout - reserve);
    let configured = node.live().connections_per_second;
    node.drain.begin(configured, Some(until));
    let mut state = node.drain.state.subscribe();
    let request = state.borrow().request;
    let until = request.and_then(|request| request.until).unwrap_or(until);
    let drained = state.wait_for(|state| state.phase == DrainPhase::Drained);
    if timeout_at(until, drained).await.is_err() && node.registry.len() > 0 {
        info!(
            left = node.registry.len(),
            "clients are still connected at the end of the drain"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::queue_memory::QueueReservation;

    const SECOND: Duration = Duration::from_secs(1);

    fn disconnector(clients: u64, connections_per_second: u32, within: Option<Duration>) -> Disconnector {
        let memory = QueueReservation::unlimited();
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

    #[test]
    fn late_ticks_keep_the_pace_of_a_shutdown() {
        let mut disconnector = disconnector(1000, 1, Some(100 * SECOND));
        let until = disconnector.request.until.unwrap();
        for seconds_left in (50..100).rev() {
            disconnector.disconnect_due(until - seconds_left * SECOND);
        }
        let left = disconnector.waiting.len();
        assert!((490..=510).contains(&left), "{left} after half of the time");
    }

    #[test]
    fn shutdown_without_other_nodes_does_not_use_up_its_time() {
        let mut disconnector = disconnector(1000, 1, Some(100 * SECOND));
        disconnector.is_alone = true;
        assert_eq!(left_after(&mut disconnector, 2), 0);
    }

    #[test]
    fn clients_are_not_listed_again_while_they_leave() {
        let mut disconnector = disconnector(0, 1, None);
        let mut listed = Vec::new();
        for connected in [900, 600, 300, 1, 1] {
            disconnector.refill(connected, || {
                listed.push(connected);
                Vec::new()
            });
        }
        assert_eq!(listed, [900, 1]);
    }

    #[test]
    fn stop_timeout_grows_with_the_clients_unless_it_is_set() {
        let mut config = config::Node::default();
        assert_eq!(stop_timeout_for(&config, 2000, 6000), 15 * SECOND);
        assert_eq!(stop_timeout_for(&config, 500_000, 1_000_000), 255 * SECOND);
        assert_eq!(stop_timeout_for(&config, 5_000_000, 0), STOP_TIMEOUT_MAX);
        config.stop_timeout = Some(config::TimeSpan::from_secs(15));
        assert_eq!(stop_timeout_for(&config, 500_000, 1_000_000), 15 * SECOND);
    }
}
