//! The times of elections, leases, takeovers, calls and health, and the relations between them. A value
//! that follows from others is derived here. Every other relation is asserted at compile time.
//!
//! A node serves clients only while it holds a *lease* from the leader of the meta group, the Raft
//! group that stores the members. While the lease has lapsed, connections *pause*. A *barrier*
//! waits until all nodes have applied a change. A *full line* is a saturated network link.

use std::time::Duration;

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

const fn is_shorter(one: Duration, other: Duration) -> bool {
    one.as_nanos() < other.as_nanos()
}

// Elections

/// The interval of heartbeats. Other periods are multiples of it, so their timers expire together.
pub const BEAT: Duration = ms(250);
/// A follower gets no heartbeat if it has acknowledged a request that is this recent. Heartbeats of
/// busy groups cannot share a call, and would all delay the entries at the same moment.
pub(crate) const RECENT_REQUEST: Duration = ms(100);
/// Time for which the answer to a heartbeat waits for the disk.
pub(crate) const HEARTBEAT_WAIT: Duration = ms(100);
/// The longest time between two answers of a healthy follower, without the network.
const ANSWER_GAP: Duration = BEAT.saturating_add(RECENT_REQUEST).saturating_add(HEARTBEAT_WAIT);
/// The bounds of the random election timeout.
pub(crate) const ELECTION_MIN: Duration = BEAT.saturating_mul(2);
pub(crate) const ELECTION_MAX: Duration = ms(800);
/// A follower elects no other leader for this long after a heartbeat. openraft fixes this value.
pub(crate) const LEADER_LEASE: Duration = ELECTION_MAX;
/// Time limit for heartbeats and votes. Later answers are useless.
pub(crate) const SIGNAL_TIMEOUT: Duration = LEADER_LEASE;
/// The longest time from a leader's death to the campaign of a follower.
const FAILOVER: Duration = LEADER_LEASE.saturating_add(ELECTION_MAX);

const _: () = assert!(is_shorter(ELECTION_MIN, ELECTION_MAX));
// A healthy leader keeps its lease.
const _: () = assert!(is_shorter(ANSWER_GAP, LEADER_LEASE));

// Leases of nodes

/// A leader has a quorum if one has answered it within this time. Only then does it grant leases.
pub(crate) const QUORUM_AGE_MAX: Duration = BEAT.saturating_mul(4);
/// Time for a node to stop serving after the end of its lease.
const STOP_MARGIN: Duration = ms(200);
/// A new leader waits for a lease plus this time before it takes a silent node's lease for over.
/// The old leader's last quorum is at least `LEADER_LEASE` older than the election, and it grants
/// leases until that quorum is too old. After it has begun a transfer, it grants none.
pub const OVERLAP: Duration = QUORUM_AGE_MAX
    .saturating_sub(LEADER_LEASE)
    .saturating_add(STOP_MARGIN);
pub(crate) const RENEW_INTERVAL: Duration = BEAT.saturating_mul(2);
pub(crate) const RENEW_TIMEOUT: Duration = RENEW_INTERVAL.saturating_mul(2);
/// Pause after a failed renewal. Short, so that a new leader is found before the lease expires.
pub(crate) const RENEW_RETRY_DELAY: Duration = ms(100);
/// A leader hears every running member within this time, even if one renewal is lost.
pub(crate) const RENEWAL_GAP: Duration = RENEW_INTERVAL.saturating_add(RENEW_TIMEOUT);
/// The shortest lease that outlasts the death of the meta group's leader.
pub const LEASE_MIN: Duration = RENEW_INTERVAL
    .saturating_add(FAILOVER)
    .saturating_add(RENEW_RETRY_DELAY);
pub(crate) const DEFAULT_LEASE: Duration = ms(3000);
pub(crate) const DEFAULT_DOWN_AFTER: Duration = ms(5000);
/// The longest pause of connections. Clients usually wait longer than this for a PINGRESP.
pub(crate) const PAUSE_MAX: Duration = ms(20_000);
/// The longest pause while other nodes serve. After an election, leases return one by one.
pub(crate) const LONE_PAUSE_MAX: Duration = RENEWAL_GAP.saturating_add(RENEW_INTERVAL);

// A healthy leader always grants leases.
const _: () = assert!(is_shorter(ANSWER_GAP, QUORUM_AGE_MAX));
// Neither a lost renewal nor an election lets the default lease lapse.
const _: () = assert!(is_shorter(RENEWAL_GAP, LEASE_MIN) && is_shorter(LEASE_MIN, DEFAULT_LEASE));
// A lease is over before its node is declared down.
const _: () = assert!(is_shorter(
    DEFAULT_LEASE.saturating_add(OVERLAP),
    DEFAULT_DOWN_AFTER
));

// Takeovers and subscriptions

/// Time for a client's previous connection to end. Its last messages may wait for a slow disk.
pub const TAKEOVER_WAIT: Duration = ms(5000);

// Those messages may also wait for an election, even if its first ballot fails.
const _: () = assert!(is_shorter(FAILOVER.saturating_mul(2), TAKEOVER_WAIT));

/// Time limit for a takeover from a silent node. A new leader counts its silence anew.
pub(crate) fn takeover_timeout(down_after: Duration) -> Duration {
    (2 * down_after).max(TAKEOVER_WAIT)
}

/// Time limit for a barrier, which waits for a silent node until that is declared down.
pub(crate) fn barrier_timeout(down_after: Duration) -> Duration {
    down_after + ms(10_000)
}

/// Time limit for announcing a subscription. The client's later packets wait behind its SUBSCRIBE,
/// so it must not take longer than a pause.
pub const ANNOUNCE_TIMEOUT: Duration = PAUSE_MAX;
/// The longest `down_after` with which a SUBSCRIBE outlasts the death of another node.
pub const DOWN_AFTER_MAX: Duration = ANNOUNCE_TIMEOUT.saturating_sub(FAILOVER).saturating_sub(OVERLAP);

const _: () = assert!(is_shorter(DEFAULT_DOWN_AFTER, DOWN_AFTER_MAX));

// Locks on retained topics

pub(crate) const TOPIC_LOCK_RENEWAL: Duration = ms(1000);
/// A lock ends this long after its last renewal. Its node has lost its lease by then.
pub(crate) const TOPIC_LOCK_TIME: Duration = DEFAULT_DOWN_AFTER;

// Time limits of calls, by what the peer has to do. `calls.rs` gives each request one of them.

/// The peer answers from its memory.
pub(crate) const PROMPT_CALL: Duration = ms(1000);
/// The peer may first wait for up to two seconds: for messages, its log, or silent nodes.
pub(crate) const POLLING_CALL: Duration = ms(2500);
/// The peer needs its disk, which may be slow.
pub(crate) const DISK_CALL: Duration = ms(3000);
/// The peer waits for a commit.
pub(crate) const COMMIT_CALL: Duration = ms(5000);
/// The peer reads a page of stored data.
pub(crate) const READ_CALL: Duration = ms(10_000);
/// The peer waits until messages have reached all their destinations.
pub(crate) const ROUTING_CALL: Duration = ms(20_000);
/// The peer writes a chunk of a snapshot, which may have to wait for a checkpoint.
pub(crate) const CHUNK_CALL: Duration = ms(30_000);

// A commit may wait for an election, and a message until a silent node is declared down.
const _: () = assert!(is_shorter(FAILOVER, COMMIT_CALL) && is_shorter(DOWN_AFTER_MAX, ROUTING_CALL));

// Health

/// Interval between two observations of disk, replicas and peers. Each renewal reports a new one.
pub(crate) const WATCH_INTERVAL: Duration = RENEW_INTERVAL;
/// Work is late once it has waited this long.
pub(crate) const LATE_AFTER: Duration = WATCH_INTERVAL.saturating_mul(2);
/// Time for which a delay is remembered. Nodes observe and report its end at different times.
pub(crate) const LATE_RECENTLY: Duration = WATCH_INTERVAL.saturating_add(RENEWAL_GAP);
/// Time limit for one probe. The peer is late until one is answered.
pub(crate) const PROBE_TIMEOUT: Duration = LATE_AFTER.saturating_mul(2);
/// Time that a node waits for calls before it founds a cluster or serves alone. A cluster probes
/// its missing members.
pub(crate) const CALLER_WAIT: Duration = WATCH_INTERVAL.saturating_mul(4);
/// A replica whose entries wait this long for a full line makes its node count as busy. The other
/// follower has them, so this node's line is the thinner one.
pub(crate) const THIN_LINE_AFTER: Duration = ms(10_000);
/// Time for entries to be stored once they have passed a full line.
pub(crate) const AFTER_FULL_LINE: Duration = ms(10_000);
/// A timer that fires this late shows a stall of the process.
pub(crate) const STALL_MIN: Duration = WATCH_INTERVAL;
/// A single stall counts for at most this long, so that it makes no node sick.
pub(crate) const STALL_MAX: Duration = LATE_AFTER;
/// The first probation of a sick node. It doubles with each relapse, up to the maximum.
pub(crate) const PROBATION_FIRST: Duration = ms(10_000);
pub(crate) const PROBATION_MAX: Duration = PROBATION_FIRST.saturating_mul(32);
/// After this long without a symptom, the next probation is the first one again.
pub(crate) const PROBATION_RESET_AFTER: Duration = ms(900_000);

// Work counts as stuck after a lease. One lost probe must not take that long.
const _: () = assert!(is_shorter(PROBE_TIMEOUT, LEASE_MIN));
// A symptom right after the longest probation counts as a relapse.
const _: () = assert!(is_shorter(PROBATION_MAX, PROBATION_RESET_AFTER));
