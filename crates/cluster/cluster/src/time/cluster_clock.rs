//! The cluster's time, which stamps log entries and by which messages and sessions expire. Each
//! node counts it with its monotonic clock, so setting wall clocks has no effect while nodes run.
//! Wall clocks matter only when a cluster is founded and after a restart.
//!
//! Nodes compare their time when they renew their leases: a request contains the node's clocks, the
//! answer the cluster's time. A leader without a known time adopts the time of most nodes. If no
//! majority agrees, it takes the earliest, since expiring late loses nothing. The time never goes
//! back.
//!
//! For example, a node whose wall clock is set a day ahead expires no session early. It only logs a
//! warning.
//!
//! Clocks are stored and compared as *bases*: a reading minus this node's monotonic time
//! (`steady_ms`). A base stays constant while its clock runs normally.

mod dates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use cluster_proto::{Downtime, Lease, MemberClock, NodeId, RenewLease};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::info;

use super::clock::{Clock, SinceBoot};
use super::record::{ClockRecord, RECORD_INTERVAL};

/// Clocks agree if they differ by at most this. It covers the duration of a call between nodes.
pub(crate) const TOLERANCE_MS: i64 = 2_000;
/// A node's report of its clocks is used for this long.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);
/// A node that needs the time to stamp entries waits this long for the leader. Then it uses its own
/// clock.
const LEADER_TIME_TIMEOUT: Duration = Duration::from_secs(10);
/// A leader without a known time waits this long for a majority of the members.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(5);
/// A clock must be wrong for this long before it is logged.
const SKEW_LOG_DELAY: Duration = Duration::from_secs(3);
/// Interval at which a wrong clock is logged again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(300);
/// The record on disk is renewed this long before it reaches its maximum age.
const RECORD_MARGIN_MS: u64 = 30_000;
/// If the wall clock is set by at least this much, a new record is written at once.
const RECORD_MOVED_MS: i64 = 1_000;

/// The cluster's clock, based on a node's own clock.
pub struct ClusterClock {
    own: Arc<dyn Clock>,
    started: Instant,
    time_base: ArcSwap<TimeBase>,
    /// The time resumed after a restart, as a base; see [`TimeBase`].
    resumed_ms: Mutex<Option<i64>>,
    /// Whether the time may be used to stamp entries.
    is_known: AtomicBool,
    /// Whether the time was agreed with the cluster. Otherwise it is this node's own estimate.
    is_agreed: AtomicBool,
    /// When the time was first needed while it was unknown.
    needed_since: Mutex<Option<Instant>>,
    /// The latest time that `now_ms` has returned.
    latest_ms: AtomicU64,
    /// The last record written for the next start.
    recorded: Mutex<Option<ClockRecord>>,
    /// The nodes' clocks, as reported to this leader of the meta group.
    heard: Mutex<Reports>,
    /// Each node's deviation from most other clocks, as reported by the leader.
    ahead: Mutex<BTreeMap<NodeId, Deviation>>,
    /// The last period in which all nodes were off. Until the time is agreed, this is the period in
    /// which this node was off.
    downtime: Mutex<Option<Downtime>>,
    dates: dates::Dates,
}

/// The time as a function of the monotonic clock.
#[derive(Clone, Copy, Default, Debug)]
struct TimeBase {
    /// Milliseconds since the Unix epoch at which the monotonic clock started.
    base_ms: i64,
    /// The time was ahead of `base_ms` by this much at `since_ms` of the monotonic clock. It runs
    /// at half speed until the excess is gone, so that it never goes back.
    excess_ms: i64,
    since_ms: i64,
}

impl TimeBase {
    fn at(&self, steady_ms: i64) -> i64 {
        let made_up_ms = (steady_ms - self.since_ms) / 2;
        self.base_ms + steady_ms + (self.excess_ms - made_up_ms).max(0)
    }
}

#[derive(Default)]
struct Reports {
    /// When this leader first lacked a majority for the time.
    unknown_since: Option<Instant>,
    nodes: BTreeMap<NodeId, ReportedClocks>,
}

/// A node's clocks as it reported them, as bases; see [`TimeBase`]. A clock that the node has not
/// reported is `None`.
#[derive(Clone, Copy)]
struct ReportedClocks {
    wall_ms: Option<i64>,
    /// The cluster's time as the node knows it or resumed it.
    time_ms: Option<i64>,
    downtime: Option<Downtime>,
    at: Instant,
}

#[derive(Default)]
struct Deviation {
    ahead_ms: i64,
    since: Option<Instant>,
    logged_at: Option<Instant>,
}

/// A change that is worth logging about a node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockChange {
    IsOff { ahead_ms: i64 },
    IsRight,
}

impl ClusterClock {
    /// A clock that does not know the cluster's time yet.
    pub fn new(own: Arc<dyn Clock>) -> Self {
        Self {
            own,
            started: Instant::now(),
            time_base: ArcSwap::default(),
            resumed_ms: Mutex::default(),
            is_known: AtomicBool::new(false),
            is_agreed: AtomicBool::new(false),
            needed_since: Mutex::default(),
            latest_ms: AtomicU64::new(0),
            recorded: Mutex::default(),
            heard: Mutex::default(),
            ahead: Mutex::default(),
            downtime: Mutex::default(),
            dates: dates::Dates::default(),
        }
    }

    /// Resumes the time of the node's last run.
    pub(crate) fn resume(&self, record: &ClockRecord) {
        let now_ms = record.resume_ms(&*self.own);
        *self.downtime.lock() = Some(record.downtime_until(now_ms));
        self.dates
            .resumed_from_ms
            .store(record.time_ms, Ordering::Relaxed);
        let resumed_ms = now_ms as i64 - self.steady_ms();
        *self.resumed_ms.lock() = Some(resumed_ms);
        self.latest_ms.fetch_max(record.time_ms, Ordering::Relaxed);
    }

    /// The last period in which all nodes were off. Returns `None` if there was none, or it is not
    /// known yet.
    pub(crate) fn downtime(&self) -> Option<Downtime> {
        if !self.is_known.load(Ordering::Acquire) {
            return None;
        }
        self.downtime
            .lock()
            .filter(|downtime| downtime.from_ms < downtime.until_ms)
    }

    /// Whether the time may be used to stamp entries.
    pub(crate) fn is_known(&self) -> bool {
        if self.is_known.load(Ordering::Acquire) {
            return true;
        }
        // Do not wait for ever: a node without a connection to the meta group's leader may still
        // lead a shard with a quorum.
        let needed_since = *self.needed_since.lock().get_or_insert_with(Instant::now);
        let gives_up = needed_since.elapsed() >= LEADER_TIME_TIMEOUT;
        if gives_up {
            self.use_own_clock();
        }
        gives_up
    }

    /// Uses this node's own clock, because there is no other node to compare it with.
    pub(crate) fn use_own_clock(&self) {
        if !self.is_known.load(Ordering::Acquire) {
            self.set_base(self.own_base_ms());
        }
    }

    /// Fault injection: follows the node's wall clock, even backwards.
    pub(crate) fn follow_wall(&self) {
        let base_ms = self.own.wall_ms() as i64 - self.steady_ms();
        self.latest_ms.store(0, Ordering::Relaxed);
        self.set_base(base_ms);
    }

    /// This node's wall clock.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.own.wall_ms()
    }

    /// The wall clock of this node, corrected if it is known to differ from most others.
    pub fn agreed_wall_ms(&self, this_node: NodeId) -> u64 {
        self.follow_own_wall();
        let wall_ms = self.own.wall_ms();
        let ahead_ms = match self.dates.offset_ms() {
            Some(offset_ms) => wall_ms as i64 - self.now_ms() as i64 - offset_ms,
            // The cluster has no dates yet, for example because no majority has reported its clocks.
            None => self.ahead.lock().get(&this_node).map_or(0, |own| own.ahead_ms),
        };
        if ahead_ms.abs() > TOLERANCE_MS {
            wall_ms.saturating_add_signed(-ahead_ms)
        } else {
            wall_ms
        }
    }

    /// The clocks as they are now. Returns `None` if the time is not known.
    pub(crate) fn record(&self) -> Option<ClockRecord> {
        self.is_known.load(Ordering::Acquire).then(|| ClockRecord {
            time_ms: self.now_ms(),
            wall_ms: self.own.wall_ms(),
            since_boot: self.own.since_boot(),
            is_last: false,
            downtime: self.downtime(),
        })
    }

    /// The record to write for the next start, if one is due. It counts as written.
    pub(crate) fn record_due(&self) -> Option<ClockRecord> {
        let now = self.record()?;
        let mut recorded = self.recorded.lock();
        if let Some(last) = &*recorded {
            let moved_ms = now.wall_ahead_ms() - last.wall_ahead_ms();
            let age_ms = now.time_ms.saturating_sub(last.time_ms);
            let is_fresh = age_ms + RECORD_MARGIN_MS < RECORD_INTERVAL.as_millis() as u64;
            if moved_ms.abs() < RECORD_MOVED_MS && is_fresh {
                return None;
            }
            if moved_ms.abs() > TOLERANCE_MS {
                let by_s = moved_ms as f64 / 1000.0;
                info!(
                    by_s,
                    "the clock of this machine was set: session and message expiry are not affected"
                );
            }
        }
        *recorded = Some(now.clone());
        Some(now)
    }

    fn steady_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64
    }

    /// This node's own estimate: the time resumed after a restart, or its wall clock.
    fn own_base_ms(&self) -> i64 {
        let resumed_ms = *self.resumed_ms.lock();
        resumed_ms.unwrap_or_else(|| self.own.wall_ms() as i64 - self.steady_ms())
    }

    /// The present time, as a base.
    fn base_ms(&self) -> i64 {
        let steady_ms = self.steady_ms();
        self.time_base.load().at(steady_ms) - steady_ms
    }

    fn set_base(&self, base_ms: i64) {
        let since_ms = self.steady_ms();
        let latest_ms = self.latest_ms.load(Ordering::Relaxed) as i64;
        self.time_base.store(Arc::new(TimeBase {
            base_ms,
            excess_ms: (latest_ms - base_ms - since_ms).max(0),
            since_ms,
        }));
        self.is_known.store(true, Ordering::Release);
    }

    fn agree_on(&self, base_ms: i64) {
        self.set_base(base_ms);
        self.is_agreed.store(true, Ordering::Release);
    }

    /// Adds this node's clocks to a request for its lease.
    pub(crate) fn add_own_clocks(&self, request: &mut RenewLease) {
        request.wall_ms = Some(self.wall_ms());
        let is_known = self.is_known.load(Ordering::Acquire) || self.resumed_ms.lock().is_some();
        request.time_ms = is_known.then(|| self.now_ms());
        request.downtime = *self.downtime.lock();
    }

    /// Records the clocks of a node that renews its lease. Called on the leader of the meta group.
    pub(crate) fn note_clocks(&self, request: &RenewLease) {
        let steady_ms = self.steady_ms();
        let base_ms = |ms: u64| ms as i64 - steady_ms;
        let told = ReportedClocks {
            wall_ms: request.wall_ms.map(base_ms),
            time_ms: request.time_ms.map(base_ms),
            downtime: request.downtime,
            at: Instant::now(),
        };
        self.heard.lock().nodes.insert(request.node_id(), told);
    }

    /// Adds the cluster's time and the members' clock deviations to an answer. Called on the leader
    /// of the meta group.
    pub(crate) fn add_time(&self, live: &BTreeSet<NodeId>, lease: &mut Lease) {
        let told: BTreeMap<NodeId, ReportedClocks> = {
            let mut heard = self.heard.lock();
            heard.nodes.retain(|_, told| told.at.elapsed() < REPORT_AGE_MAX);
            let live = live.iter();
            live.filter_map(|node| Some((*node, *heard.nodes.get(node)?)))
                .collect()
        };
        if !self.is_agreed.load(Ordering::Acquire) {
            let times = told.values().map(|told| told.time_ms.or(told.wall_ms));
            if let Some(base_ms) = self.find_time(times.collect(), live.len()) {
                *self.downtime.lock() = common_downtime(told.values());
                self.agree_on(base_ms);
            }
        }
        if !self.is_agreed.load(Ordering::Acquire) {
            lease.time_ms = Some(0);
            return;
        }
        lease.time_ms = Some(self.now_ms().max(1));
        lease.downtime = self.downtime();
        lease.date_offset_ms = self.agreed_offset(told.values(), live.len());
        let walls = told.values().map(|told| told.wall_ms).collect();
        let right_ms = majority(walls, live.len()).unwrap_or_else(|| self.base_ms());
        let clocks = told.into_iter().filter_map(|(node, told)| {
            let ahead_ms = told.wall_ms? - right_ms;
            Some(MemberClock {
                node: node.0,
                ahead_ms,
            })
        });
        lease.clocks = clocks.collect();
    }

    /// The wall clock of a majority of `of` nodes, minus the cluster's time. A node reads both
    /// clocks at once, so the delay of its report does not matter. A report with another time
    /// may be old, so it counts only at the start.
    fn agreed_offset<'a>(&self, told: impl Iterator<Item = &'a ReportedClocks>, of: usize) -> Option<i64> {
        let base_ms = self.base_ms();
        let known_ms = self.dates.offset_ms();
        let offsets = told.filter_map(|told| match told.time_ms.unwrap_or(base_ms) {
            time_ms if (time_ms - base_ms).abs() <= TOLERANCE_MS => Some(told.wall_ms? - time_ms),
            _ => known_ms.is_none().then_some(told.wall_ms? - base_ms),
        });
        let mut offsets: Vec<i64> = offsets.collect();
        offsets.sort_unstable();
        majority(offsets.iter().copied().map(Some).collect(), of).or_else(|| {
            // The clocks disagree. Dates move only as far as a majority is ahead, or behind.
            let highest_ms = *offsets.get(of / 2)?;
            let lowest_ms = offsets[offsets.len() - 1 - of / 2];
            let now_ms = self.now_ms();
            let present_ms = self.date_of(now_ms).unix_ms() as i64 - now_ms as i64;
            Some(present_ms.max(lowest_ms).min(highest_ms))
        })
    }

    /// The time that a majority of `of` nodes reports. After `MAJORITY_TIMEOUT` without a majority,
    /// it is the earliest one.
    fn find_time(&self, times: Vec<Option<i64>>, of: usize) -> Option<i64> {
        let earliest_ms = times.iter().flatten().min().copied();
        if let Some(base_ms) = majority(times, of) {
            self.heard.lock().unknown_since = None;
            return Some(base_ms);
        }
        let since = *self.heard.lock().unknown_since.get_or_insert_with(Instant::now);
        if since.elapsed() < MAJORITY_TIMEOUT {
            return None;
        }
        earliest_ms
    }

    /// Takes the cluster's time from the leader's answer to a request sent at `asked`.
    pub(crate) fn follow(&self, lease: &Lease, asked: Instant) {
        let time_ms = lease.time_ms();
        if time_ms == 0 {
            return;
        }
        *self.downtime.lock() = lease.downtime;
        let took_ms = asked.elapsed().as_millis() as i64;
        let base_ms = time_ms as i64 + took_ms / 2 - self.steady_ms();
        let differs_ms = (base_ms - self.base_ms()).abs();
        // The answer is only as exact as the duration of the call.
        if !self.is_agreed.load(Ordering::Acquire) || differs_ms > took_ms {
            self.agree_on(base_ms);
        }
        if let Some(offset_ms) = lease.date_offset_ms
            && !self.dates.is_alone.load(Ordering::Relaxed)
        {
            self.follow_offset(offset_ms);
        }
        let mut ahead = self.ahead.lock();
        ahead.retain(|node, _| lease.clocks.iter().any(|clock| clock.node_id() == *node));
        for clock in &lease.clocks {
            ahead.entry(clock.node_id()).or_default().ahead_ms = clock.ahead_ms;
        }
    }

    /// Deviation of each node's clock from most others in milliseconds, where it is known.
    pub(crate) fn ahead_ms(&self) -> BTreeMap<NodeId, i64> {
        let ahead = self.ahead.lock();
        ahead
            .iter()
            .map(|(node, deviation)| (*node, deviation.ahead_ms))
            .collect()
    }

    /// Changes to log now, for the nodes selected by `concerns`. They count as logged.
    pub(crate) fn changes_to_log(&self, concerns: impl Fn(NodeId) -> bool) -> Vec<(NodeId, ClockChange)> {
        let mut ahead = self.ahead.lock();
        let concerned = ahead.iter_mut().filter(|(node, _)| concerns(**node));
        concerned
            .filter_map(|(node, deviation)| Some((*node, deviation.change_to_log()?)))
            .collect()
    }
}

impl Clock for ClusterClock {
    fn now_ms(&self) -> u64 {
        if !self.is_known.load(Ordering::Acquire) {
            return (self.own_base_ms() + self.steady_ms()).max(0) as u64;
        }
        let now_ms = self.time_base.load().at(self.steady_ms()).max(0) as u64;
        // Another thread may have returned a later time meanwhile.
        match self.latest_ms.load(Ordering::Relaxed) {
            // Most calls write nothing, so the cores keep their copies.
            latest_ms if latest_ms >= now_ms => latest_ms,
            _ => self.latest_ms.fetch_max(now_ms, Ordering::Relaxed).max(now_ms),
        }
    }

    fn wall_ms(&self) -> u64 {
        self.own.wall_ms()
    }

    fn since_boot(&self) -> Option<SinceBoot> {
        self.own.since_boot()
    }

    fn cpu_time(&self) -> Duration {
        self.own.cpu_time()
    }

    fn of_cluster(self: Arc<Self>) -> Option<Arc<ClusterClock>> {
        Some(self)
    }
}

impl Deviation {
    fn change_to_log(&mut self) -> Option<ClockChange> {
        if self.ahead_ms.abs() <= TOLERANCE_MS {
            self.since = None;
            return self.logged_at.take().map(|_| ClockChange::IsRight);
        }
        let since = *self.since.get_or_insert_with(Instant::now);
        let is_new = self
            .logged_at
            .is_none_or(|at| at.elapsed() >= LOG_REPEAT_INTERVAL);
        if since.elapsed() < SKEW_LOG_DELAY || !is_new {
            return None;
        }
        self.logged_at = Some(Instant::now());
        Some(ClockChange::IsOff {
            ahead_ms: self.ahead_ms,
        })
    }
}

/// The period in which all these nodes were off. A node with a new disk is left out.
fn common_downtime<'a>(told: impl Iterator<Item = &'a ReportedClocks>) -> Option<Downtime> {
    let known = told.filter(|told| told.time_ms.is_some());
    known
        .map(|told| told.downtime.unwrap_or_default())
        .reduce(|one, other| Downtime {
            from_ms: one.from_ms.max(other.from_ms),
            until_ms: one.until_ms.min(other.until_ms),
            ..one
        })
}

/// The value that more than half of `of` nodes report, within the tolerance. Nodes that report
/// `None` are not counted.
fn majority(told: Vec<Option<i64>>, of: usize) -> Option<i64> {
    let of = of - told.iter().filter(|base| base.is_none()).count();
    let mut bases: Vec<i64> = told.into_iter().flatten().collect();
    bases.sort_unstable();
    // If a majority agrees, the median belongs to it.
    let middle = *bases.get(bases.len().saturating_sub(1) / 2)?;
    let agree = bases
        .iter()
        .filter(|base| (*base - middle).abs() <= TOLERANCE_MS)
        .count();
    (agree * 2 > of).then_some(middle)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;
    const DAY_MS: i64 = 24 * HOUR_MS;
    const SECOND: Duration = Duration::from_secs(1);

    /// A wall clock that the test sets.
    struct Hand(AtomicU64);

    impl Hand {
        fn set(&self, wall_ms: i64) {
            self.0.store(wall_ms as u64, Ordering::Relaxed);
        }
    }

    impl Clock for Hand {
        fn now_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn at(wall_ms: i64) -> (Arc<Hand>, ClusterClock) {
        let hand = Arc::new(Hand(AtomicU64::new(wall_ms as u64)));
        (hand.clone(), ClusterClock::new(hand))
    }

    /// The request of a new node with this wall clock.
    fn request(node: u64, wall_ms: i64) -> RenewLease {
        RenewLease {
            node,
            wall_ms: Some(wall_ms as u64),
            ..RenewLease::default()
        }
    }

    /// The request of the node with this clock.
    fn asks(node: u64, clock: &ClusterClock) -> RenewLease {
        let mut request = request(node, 0);
        clock.add_own_clocks(&mut request);
        request
    }

    /// The answer of the leader, node 1, after it has heard itself and the others.
    fn answered(leader: &ClusterClock, others: &[RenewLease], live: &[u64]) -> Lease {
        leader.note_clocks(&asks(1, leader));
        others.iter().for_each(|request| leader.note_clocks(request));
        let mut lease = Lease::default();
        leader.add_time(&NodeId::decode_all(live), &mut lease);
        lease
    }

    fn told(leader: &ClusterClock, others: &[(u64, i64)], live: &[u64]) -> Lease {
        let others = others.iter().map(|(node, wall_ms)| request(*node, *wall_ms));
        answered(leader, &others.collect::<Vec<_>>(), live)
    }

    fn is_near(time_ms: u64, expected_ms: i64) -> bool {
        (time_ms as i64 - expected_ms).abs() < 100
    }

    #[test]
    fn a_majority_of_clocks_outvotes_a_wrong_one() {
        let majority = |bases: &[i64], of| majority(bases.iter().copied().map(Some).collect(), of);
        for off in [-HOUR_MS, HOUR_MS] {
            assert_eq!(majority(&[10, off, 0], 3).map(|base| base < 100), Some(true));
        }
        assert_eq!(majority(&[0, HOUR_MS], 2), None, "one clock against one");
        assert_eq!(majority(&[0, HOUR_MS, -HOUR_MS], 3), None);
        assert_eq!(
            majority(&[0], 3),
            None,
            "the others have not reported their clocks"
        );
        assert_eq!(majority(&[0, 1], 3), Some(0));
        assert_eq!(majority(&[5], 1), Some(5), "a cluster of one node");
        assert_eq!(majority(&[], 0), None);
        assert_eq!(
            super::majority(vec![Some(5), None, None], 3),
            Some(5),
            "no other node reports its clock"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_with_a_wrong_clock_uses_the_time_of_the_majority() {
        let (_, leader) = at(5 * HOUR_MS);
        let (_, late) = at(6 * HOUR_MS);
        let others = [(2, 6 * HOUR_MS), (3, 5 * HOUR_MS + 20)];
        let lease = told(&leader, &others, &[1, 2, 3]);
        late.follow(&lease, Instant::now());

        assert!(is_near(leader.now_ms(), 5 * HOUR_MS));
        assert!(is_near(late.now_ms(), 5 * HOUR_MS));
        assert!(
            is_near(late.ahead_ms()[&NodeId(2)] as u64, HOUR_MS),
            "{:?}",
            late.ahead_ms()
        );
        assert!(late.ahead_ms()[&NodeId(3)].abs() < 100);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_wrong_wall_clock_is_corrected() {
        for (ahead_ms, left_ms) in [(HOUR_MS, 0), (-HOUR_MS, 0), (500, 500)] {
            let (_, leader) = at(DAY_MS);
            let (_, clock) = at(DAY_MS + ahead_ms);
            let lease = told(&leader, &[(2, DAY_MS + ahead_ms), (3, DAY_MS)], &[1, 2, 3]);
            clock.follow(&lease, Instant::now());
            assert_eq!(clock.agreed_wall_ms(NodeId(2)) as i64, DAY_MS + left_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_with_a_wrong_clock_uses_the_time_of_the_majority() {
        let (_, leader) = at(6 * HOUR_MS);
        let lease = told(&leader, &[], &[1, 2, 3]);
        assert_eq!(
            lease.time_ms,
            Some(0),
            "the others have not reported their clocks yet"
        );
        assert!(!leader.is_known());

        let lease = told(&leader, &[(2, 5 * HOUR_MS), (3, 5 * HOUR_MS)], &[1, 2, 3]);
        assert!(leader.is_known());
        assert_eq!(leader.now_ms() as i64, 5 * HOUR_MS);
        assert_eq!(lease.clocks[0].ahead_ms, HOUR_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn setting_wall_clocks_does_not_change_the_time() {
        for (jump_ms, others_jump_ms) in [
            (2 * HOUR_MS, 0),
            (100 * DAY_MS, 100 * DAY_MS),
            (-100 * DAY_MS, -100 * DAY_MS),
        ] {
            let began_ms = 200 * DAY_MS;
            let (hand, leader) = at(began_ms);
            told(&leader, &[(2, began_ms), (3, began_ms)], &[1, 2, 3]);
            tokio::time::advance(SECOND).await;
            hand.set(began_ms + jump_ms);
            let others_ms = began_ms + 1000 + others_jump_ms;
            let lease = told(&leader, &[(2, others_ms), (3, others_ms)], &[1, 2, 3]);

            assert_eq!(leader.now_ms() as i64, began_ms + 1000, "{jump_ms}");
            assert_eq!(lease.time_ms, Some(leader.now_ms()));
            let is_off = lease.clocks[0].ahead_ms.abs() > TOLERANCE_MS;
            assert_eq!(
                is_off,
                jump_ms != others_jump_ms,
                "a clock is compared with most others"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn setting_the_wall_clock_of_a_single_node_does_not_change_its_time() {
        for jump_ms in [-100 * DAY_MS, 100 * DAY_MS] {
            let (hand, alone) = at(200 * DAY_MS);
            alone.use_own_clock();
            hand.set(200 * DAY_MS + jump_ms);
            let lease = told(&alone, &[], &[1]);
            alone.follow(&lease, Instant::now());
            tokio::time::advance(SECOND).await;

            assert_eq!(alone.now_ms() as i64, 200 * DAY_MS + 1000, "{jump_ms}");
            assert_eq!(alone.wall_ms() as i64, 200 * DAY_MS + jump_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_restarted_leader_adopts_the_known_time_not_the_wall_clocks() {
        let time_ms = 200 * DAY_MS;
        let (_, knows) = at(time_ms);
        knows.use_own_clock();
        let (_, leader) = at(time_ms + 100 * DAY_MS);
        let others = [2, 3].map(|node| RenewLease {
            wall_ms: Some((time_ms + 100 * DAY_MS) as u64),
            ..asks(node, &knows)
        });
        let lease = answered(&leader, &others, &[1, 2, 3]);
        assert_eq!(lease.time_ms, Some(time_ms as u64));
    }

    #[tokio::test(start_paused = true)]
    async fn time_runs_at_half_speed_instead_of_going_back() {
        let (_, clock) = at(DAY_MS);
        clock.use_own_clock();
        assert_eq!(clock.now_ms() as i64, DAY_MS);
        let behind = Lease {
            time_ms: Some((DAY_MS - 10_000) as u64),
            ..Lease::default()
        };
        clock.follow(&behind, Instant::now());
        let mut passed = Vec::new();
        for _ in 0..4 {
            passed.push(clock.now_ms() as i64 - DAY_MS);
            tokio::time::advance(8 * SECOND).await;
        }
        assert_eq!(passed, [0, 4_000, 8_000, 14_000], "half as fast for 20 s");
    }

    #[tokio::test(start_paused = true)]
    async fn a_restart_resumes_the_recorded_time() {
        let began_ms = 20_500 * DAY_MS;
        let (hand, before) = at(began_ms);
        before.use_own_clock();
        hand.set(began_ms + 10 * DAY_MS);
        let record = before.record_due().unwrap();
        assert_eq!(before.record_due(), None, "the record is new");

        let (_, after) = at(began_ms + 10 * DAY_MS + HOUR_MS);
        after.resume(&record);
        after.use_own_clock();
        assert_eq!(after.now_ms() as i64, began_ms + HOUR_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_record_is_due_before_it_is_old_and_when_the_wall_clock_is_set() {
        let (hand, clock) = at(DAY_MS);
        assert_eq!(clock.record_due(), None, "the time is not known");
        clock.use_own_clock();
        assert!(clock.record_due().is_some());
        for seconds in [100, 100, 100] {
            tokio::time::advance(seconds * SECOND).await;
            hand.set(clock.now_ms() as i64);
            let age = clock.record_due().is_some();
            assert_eq!(age, clock.now_ms() as i64 >= DAY_MS + 300_000);
        }
        hand.set(2 * DAY_MS);
        assert_eq!(
            clock.record_due().map(|record| record.wall_ms as i64),
            Some(2 * DAY_MS)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn two_nodes_with_different_clocks_keep_the_known_time() {
        let (hand, leader) = at(HOUR_MS);
        told(&leader, &[(2, HOUR_MS)], &[1, 2]);
        hand.set(3 * HOUR_MS);
        let lease = told(&leader, &[(2, HOUR_MS)], &[1, 2]);

        assert_eq!(leader.now_ms() as i64, HOUR_MS);
        assert_eq!(lease.clocks[0].ahead_ms, 2 * HOUR_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_without_a_majority_takes_the_earliest_time_after_a_while() {
        let (_, leader) = at(HOUR_MS);
        told(&leader, &[(2, HOUR_MS / 2)], &[1, 2]);
        assert!(!leader.is_known());
        tokio::time::advance(MAJORITY_TIMEOUT).await;
        let lease = told(&leader, &[(2, HOUR_MS / 2)], &[1, 2]);

        assert_eq!(lease.time_ms, Some(HOUR_MS as u64 / 2), "the earliest");
        assert_eq!(leader.now_ms() as i64, HOUR_MS / 2);
    }

    #[test]
    fn a_leader_uses_its_own_clock_if_no_node_reports_one() {
        let (_, leader) = at(HOUR_MS);
        let silent = [2, 3].map(|node| RenewLease {
            node,
            ..RenewLease::default()
        });
        answered(&leader, &silent, &[1, 2, 3]);
        assert!(leader.is_known(), "no other node reports its clock");
    }

    #[tokio::test(start_paused = true)]
    async fn a_wrong_clock_is_logged_every_five_minutes_and_when_it_is_correct_again() {
        let (_, leader) = at(HOUR_MS);
        let hear = |ahead_ms: i64| {
            let now = leader.now_ms() as i64;
            let lease = told(&leader, &[(2, now + ahead_ms), (3, now), (4, now)], &[1, 2, 3, 4]);
            leader.follow(&lease, Instant::now());
            let mut news = leader.changes_to_log(|_| true);
            // The leader's own clock stands still in this test.
            news.retain(|(node, _)| *node == NodeId(2));
            news
        };
        assert_eq!(hear(HOUR_MS), [], "the deviation may be short");
        tokio::time::advance(SKEW_LOG_DELAY).await;
        assert_eq!(
            hear(HOUR_MS),
            [(NodeId(2), ClockChange::IsOff { ahead_ms: HOUR_MS })]
        );
        tokio::time::advance(60 * SECOND).await;
        assert_eq!(hear(HOUR_MS), []);
        tokio::time::advance(LOG_REPEAT_INTERVAL).await;
        assert_eq!(
            hear(HOUR_MS),
            [(NodeId(2), ClockChange::IsOff { ahead_ms: HOUR_MS })]
        );
        assert_eq!(hear(0), [(NodeId(2), ClockChange::IsRight)]);
        assert_eq!(hear(0), []);
    }
}
